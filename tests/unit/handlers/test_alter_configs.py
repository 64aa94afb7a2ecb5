"""AlterConfigs (key 33)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import alter_configs as legacy
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(3))
async def test_settings_that_are_not_named_return_to_their_defaults(world: World, version: int) -> None:
    resource = legacy.AlterConfigsResource(resource_type=2, resource_name="events", configs=[legacy.AlterableConfig(name="retention.ms", value="7")])
    response = await world.client().acall(legacy.AlterConfigsRequest(resources=[resource]), legacy.AlterConfigsResponse, version)
    assert response.responses[0].error_code == 0
    assert world.broker.controller.calls == [("configs", 2, "events", [("retention.ms", "7", 0)], False, True)]
    resource.configs[0].value = None
    response = await world.client().acall(legacy.AlterConfigsRequest(resources=[resource]), legacy.AlterConfigsResponse, version)
    assert response.responses[0].error_code == ErrorCode.INVALID_REQUEST
