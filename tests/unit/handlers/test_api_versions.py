"""ApiVersions (key 18)."""

from __future__ import annotations

import struct

import pytest

from broker.node.apis import SERVED_APIS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(6))
def test_returns_all_served_versions(world: World, version: int) -> None:
    world.broker.change_image(client_metrics={"all": {"metrics": "*"}})
    response = world.client().call(ApiVersionsRequest(client_software_name="test", client_software_version="1.0"), ApiVersionsResponse, version)
    listed = {one.api_key: (one.min_version, one.max_version) for one in response.api_keys}
    assert response.error_code == 0
    assert listed[0] == (0, 13)  # KAFKA-18659
    assert listed[1] == (4, 18)
    assert listed[18] == (0, 5)
    assert listed == {api.key: api.versions for api in SERVED_APIS.values() if api.key != 93 or version >= 5} | {0: (0, 13)}
    if version >= 3:
        assert [(one.name, one.max_version_level) for one in response.finalized_features] == [
            ("metadata.version", 33),
            ("transaction.version", 2),
            ("group.version", 1),
            ("share.version", 2),
            ("streams.version", 1),
            ("kraft.version", 1),
            ("eligible.leader.replicas.version", 1),
        ]


def test_unsupported_version_gets_a_version_0_response(world: World) -> None:
    client = world.client()
    correlation = client.send(18, 99, b"whatever the future brings")
    (answer,) = client.answers()
    got, error, count = struct.unpack_from(">ihi", answer)
    assert (got, error, count) == (correlation, ErrorCode.UNSUPPORTED_VERSION, len(SERVED_APIS))
    assert len(answer) == 10 + 6 * count
    assert not client.transport.closing


def test_an_invalid_client_software_name_is_refused(world: World) -> None:
    response = world.client().call(ApiVersionsRequest(client_software_name="-bad-", client_software_version="1"), ApiVersionsResponse, 3)
    assert response.error_code == ErrorCode.INVALID_REQUEST


@pytest.mark.parametrize(
    ("cluster_id", "node_id", "code"),
    [
        ("test-cluster", 1, "NONE"),
        ("test-cluster", 2, "REBOOTSTRAP_REQUIRED"),
        ("other", 1, "REBOOTSTRAP_REQUIRED"),
        (None, 1, "INVALID_REQUEST"),
        ("test-cluster", -1, "INVALID_REQUEST"),
    ],
)
def test_a_client_learns_that_it_has_reached_another_node(world, cluster_id, node_id, code):
    request = ApiVersionsRequest(client_software_name="test", client_software_version="1", cluster_id=cluster_id, node_id=node_id)
    assert world.client().call(request, ApiVersionsResponse, 5).error_code == ErrorCode[code]


def test_telemetry_is_not_advertised_without_a_subscription(world):
    response = world.client().call(ApiVersionsRequest(client_software_name="test", client_software_version="1"), ApiVersionsResponse, 5)
    assert SERVED_APIS.keys() - {one.api_key for one in response.api_keys} == {71, 72}
