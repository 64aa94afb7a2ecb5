"""DescribeQuorum (key 55)."""

from __future__ import annotations

import pytest

from broker.serving.broker import QuorumMember, QuorumStatus
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumRequestPartitionData,
    DescribeQuorumRequestTopicData,
    DescribeQuorumResponse,
)
from tests.unit.handlers.fakes import World


def build_request(name: str, *partitions: int) -> DescribeQuorumRequest:
    asked = [DescribeQuorumRequestPartitionData(partition_index=index) for index in partitions]
    return DescribeQuorumRequest(topics=[DescribeQuorumRequestTopicData(topic_name=name, partitions=asked)])


@pytest.mark.parametrize("version", range(3))
async def test_returns_leader_voters_and_observers(world: World, version: int) -> None:
    member = QuorumMember(1, "ab" * 16, 11, 5, 6)
    world.broker.administration.status = QuorumStatus(1, 4, 10, (member, QuorumMember(2, "odd", 9, -1, -1)), (QuorumMember(3, "", 0, -1, -1),))
    response = await world.client().acall(build_request("__cluster_metadata", 0, 1), DescribeQuorumResponse, version)
    known, unknown = response.topics[0].partitions
    assert (known.error_code, known.leader_id, known.leader_epoch, known.high_watermark) == (0, 1, 4, 10)
    assert [(one.replica_id, one.log_end_offset) for one in known.current_voters] == [(1, 11), (2, 9)]
    assert [one.replica_id for one in known.observers] == [3]
    assert unknown.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if version >= 2:
        assert known.current_voters[0].replica_directory_id == b"\xab" * 16
        assert [(node.node_id, [(one.host, one.port) for one in node.listeners]) for node in response.nodes][:2] == [
            (1, [("n1", 9093)]),
            (2, [("n2", 9093)]),
        ]


async def test_other_topics_are_unknown_and_a_missing_leader_is_an_error(world: World) -> None:
    response = await world.client().acall(build_request("__meta", 0), DescribeQuorumResponse, 2)
    assert response.topics[0].partitions[0].error_code == ErrorCode.LEADER_NOT_AVAILABLE
    response = await world.client().acall(build_request("events", 0), DescribeQuorumResponse, 2)
    assert response.topics[0].partitions[0].error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
