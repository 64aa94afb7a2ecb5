"""ListConfigResources (key 74)."""

from __future__ import annotations

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.list_config_resources import ListConfigResourcesRequest, ListConfigResourcesResponse
from tests.unit.handlers.fakes import World


def test_lists_topics_brokers_and_loggers_by_type(world: World) -> None:
    def listed(version: int, *types: int) -> set[tuple[int, str]]:
        response = world.client().call(ListConfigResourcesRequest(resource_types=list(types)), ListConfigResourcesResponse, version)
        assert response.error_code == 0
        return {(one.resource_type if version else 16, one.resource_name) for one in response.config_resources}

    assert listed(0) == set()
    assert listed(1) == {(2, "events"), (4, "1"), (4, "2"), (8, "1"), (8, "2")}
    assert listed(1, 2, 16) == {(2, "events")}
    wrong = world.client().call(ListConfigResourcesRequest(resource_types=[3]), ListConfigResourcesResponse, 1)
    assert wrong.error_code == ErrorCode.UNSUPPORTED_VERSION
