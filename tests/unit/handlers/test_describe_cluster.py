"""DescribeCluster (key 60)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(3))
def test_returns_brokers_and_controller(world: World, version: int) -> None:
    response = world.client().call(DescribeClusterRequest(), DescribeClusterResponse, version)
    assert (response.cluster_id, response.controller_id) == ("test-cluster", 1)
    assert [(one.broker_id, one.host, one.port, one.rack) for one in response.brokers] == [(1, "10.0.0.1", 9092, None), (2, "two.example", 9092, "b")]


def test_controller_endpoints_are_refused(world: World) -> None:
    response = world.client().call(DescribeClusterRequest(endpoint_type=2), DescribeClusterResponse, 1)
    assert response.error_code == ErrorCode.MISMATCHED_ENDPOINT_TYPE
