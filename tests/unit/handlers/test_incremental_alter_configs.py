"""IncrementalAlterConfigs (key 44)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import incremental_alter_configs as incremental
from tests.unit.handlers.configs import build_request
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(2))
async def test_operations_are_passed_to_the_controller(world: World, version: int) -> None:
    changes = [("retention.ms", "5", 0), ("segment.ms", None, 1), ("cleanup.policy", "compact", 2), ("x", "y", 3)]
    request = build_request(*(incremental.AlterableConfig(name=n, value=v, config_operation=o) for n, v, o in changes))
    request.validate_only = True
    response = await world.client().acall(request, incremental.IncrementalAlterConfigsResponse, version)
    assert [(one.error_code, one.error_message, one.resource_type, one.resource_name) for one in response.responses] == [(0, None, 2, "events")]
    assert world.broker.controller.calls == [("configs", 2, "events", changes, True, False)]


async def test_each_resource_has_its_own_error(world: World) -> None:
    def resource(kind: int, name: str, *configs: tuple[str, str | None]) -> incremental.AlterConfigsResource:
        return incremental.AlterConfigsResource(
            resource_type=kind,
            resource_name=name,
            configs=[incremental.AlterableConfig(name=k, value=v, config_operation=0) for k, v in configs],
        )

    resources = [
        resource(2, "events", ("retention.ms", "wrong")),
        resource(2, "nope", ("retention.ms", "1")),
        resource(2, "bad name", ("retention.ms", "1")),
        resource(4, "1", ("a", "1"), ("a", "2")),
        resource(4, "2", ("a", None)),
        resource(8, "2", ("root", "DEBUG")),
        resource(16, "m", ("x", None)),
        resource(99, "x", ("x", "1")),
        resource(4, "", ("message.max.bytes", "5")),
    ]
    request = incremental.IncrementalAlterConfigsRequest(resources=resources)
    response = await world.client().acall(request, incremental.IncrementalAlterConfigsResponse, 1)
    assert [one.error_code for one in response.responses] == [
        ErrorCode.INVALID_CONFIG,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.INVALID_TOPIC_EXCEPTION,
        *[ErrorCode.INVALID_REQUEST] * 5,
        ErrorCode.NONE,
    ]
    assert all(bool(one.error_message) == bool(one.error_code) for one in response.responses)


async def test_a_resource_named_twice_is_refused(world: World) -> None:
    request = build_request(incremental.AlterableConfig(name="retention.ms", value="5"))
    request.resources = request.resources * 2
    response = await world.client().acall(request, incremental.IncrementalAlterConfigsResponse, 1)
    assert [one.error_code for one in response.responses] == [ErrorCode.INVALID_REQUEST] * 2
    assert world.broker.controller.calls == []
