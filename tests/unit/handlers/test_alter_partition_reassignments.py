"""AlterPartitionReassignments (key 45)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize("version", range(2))
async def test_reassignments_are_passed_to_the_controller(world: World, version: int) -> None:
    partitions = [ReassignablePartition(partition_index=0, replicas=[2, 1]), ReassignablePartition(partition_index=1, replicas=None)]
    topics = [
        ReassignableTopic(name="events", partitions=partitions),
        ReassignableTopic(name="__meta", partitions=[ReassignablePartition(partition_index=0, replicas=[1])]),
    ]
    request = AlterPartitionReassignmentsRequest(topics=topics, timeout_ms=77, allow_replication_factor_change=True)
    response = await world.client().acall(request, AlterPartitionReassignmentsResponse, version)
    assert response.error_code == 0
    told = [(topic.name, one.partition_index, one.error_code) for topic in response.responses for one in topic.partitions]
    assert told == [("events", 0, 0), ("events", 1, 0), ("__meta", 0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)]
    assert world.broker.controller.calls == [("reassign", [("events", 0, (2, 1)), ("events", 1, None), ("", 0, (1,))], 77, True)]


@pytest.mark.parametrize("version", range(2))
async def test_an_error_of_the_whole_request_names_each_partition(version: int) -> None:
    """Java's admin client reports an unknown error for partitions that are not in the response."""
    world = World()
    world.enforce()
    topics = [ReassignableTopic(name="events", partitions=[ReassignablePartition(partition_index=number, replicas=None) for number in range(2)])]
    response = await world.client("ann").acall(AlterPartitionReassignmentsRequest(topics=topics), AlterPartitionReassignmentsResponse, version)
    refused = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    assert response.error_code == refused
    assert [(topic.name, one.partition_index, one.error_code) for topic in response.responses for one in topic.partitions] == [
        ("events", 0, refused),
        ("events", 1, refused),
    ]
