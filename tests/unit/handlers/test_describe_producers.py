"""DescribeProducers (key 61)."""

from __future__ import annotations

from typing import Any

from broker.partition.producers import ProducerDescription
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_producers import DescribeProducersRequest, DescribeProducersResponse, TopicRequest
from tests.unit.handlers.fakes import World


async def test_returns_active_producers_of_a_partition(world: World) -> None:
    partition: Any = world.broker.partitions.get("events", 0)
    partition.describe_producers = lambda: [ProducerDescription(5, 1, 9, 1_000, 3, 40)]
    request = DescribeProducersRequest(
        topics=[TopicRequest(name="events", partition_indexes=[0]), TopicRequest(name="nowhere", partition_indexes=[0])]
    )
    answer = await world.client().acall(request, DescribeProducersResponse, 0)
    (one,) = answer.topics[0].partitions[0].active_producers
    assert (one.producer_id, one.producer_epoch, one.last_sequence, one.current_txn_start_offset, one.coordinator_epoch) == (5, 1, 9, 40, 3)
    assert answer.topics[1].partitions[0].error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    partition.describe_producers = lambda: ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert (await world.client().acall(request, DescribeProducersResponse, 0)).topics[0].partitions[0].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
