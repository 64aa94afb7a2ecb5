"""DescribeTopicPartitions (key 75)."""

from __future__ import annotations

import asyncio

import pytest

from broker.serving.leaders_wait import NEWS_WAIT_MS_MAX, STEP_MS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    TopicRequest,
)
from tests.unit.handlers.fakes import World, decode_answer


def pages(world: World, limit: int, *names: str) -> list[list[tuple[str, list[int]]]]:
    found, cursor = [], None
    while True:
        request = DescribeTopicPartitionsRequest(topics=[TopicRequest(name=name) for name in names], response_partition_limit=limit, cursor=cursor)
        response = world.client().call(request, DescribeTopicPartitionsResponse, 0)
        found.append([(topic.name, [one.partition_index for one in topic.partitions]) for topic in response.topics])
        if response.next_cursor is None:
            return found
        cursor = Cursor(topic_name=response.next_cursor.topic_name, partition_index=response.next_cursor.partition_index)


def test_large_results_are_split_into_pages(world: World) -> None:
    world.broker.add_topic("alpha", 2)
    world.broker.add_topic("zeta", 1)
    everything = [("alpha", [0, 1]), ("events", [0, 1, 2]), ("zeta", [0])]
    assert pages(world, 100) == [everything]
    assert pages(world, 2) == [[("alpha", [0, 1])], [("events", [0, 1])], [("events", [2]), ("zeta", [0])]]
    assert pages(world, 0, "zeta", "alpha", "zeta") == [[("alpha", [0])], [("alpha", [1])], [("zeta", [0])]]


def test_returns_leader_replicas_and_errors(world: World) -> None:
    request = DescribeTopicPartitionsRequest(topics=[TopicRequest(name=name) for name in ("events", "nope", "bad name")], response_partition_limit=9)
    response = world.client().call(request, DescribeTopicPartitionsResponse, 0)
    codes = {topic.name: topic.error_code for topic in response.topics}
    assert codes == {"events": 0, "nope": ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "bad name": ErrorCode.INVALID_TOPIC_EXCEPTION}
    first, _, elsewhere = next(topic for topic in response.topics if topic.name == "events").partitions
    assert (first.leader_id, first.replica_nodes, first.eligible_leader_replicas) == (1, [1, 2], [])
    assert elsewhere.leader_id == 2


@pytest.mark.parametrize("names", [("new",), ()])
@pytest.mark.parametrize(("heard_after_ms", "answered_after_ms", "leader"), [(50, 50, 2), (1_000, NEWS_WAIT_MS_MAX, -1)])
async def test_waits_briefly_for_the_leader_of_a_new_partition(
    world: World, names: tuple[str, ...], heard_after_ms: int, answered_after_ms: int, leader: int
) -> None:
    broker = world.broker
    group = broker.add_topic("new").partitions[0].group_id
    broker.leaders.known.pop(group, None)
    broker.leaders.silent.add(group)
    client = world.client()
    request = DescribeTopicPartitionsRequest(topics=[TopicRequest(name=name) for name in names], response_partition_limit=9)
    correlation = client.send(75, 0, request.encode(0))
    await asyncio.sleep(0)
    for waited_ms in range(STEP_MS, answered_after_ms + 1, STEP_MS):
        assert not client.answers()
        if waited_ms == heard_after_ms:
            broker.leaders.silent.clear()
            broker.leaders.known[group] = (2, 1)
        broker.clock.advance(STEP_MS)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    (answer,) = client.answers()
    topics = decode_answer(answer, correlation, DescribeTopicPartitionsResponse, 0).topics
    assert [topic.partitions[0].leader_id for topic in topics if topic.name == "new"] == [leader]


def test_does_not_wait_for_a_leader_of_a_later_page(world: World) -> None:
    group = world.broker.add_topic("new").partitions[0].group_id
    world.broker.leaders.known.pop(group, None)
    world.broker.leaders.silent.add(group)
    response = world.client().call(DescribeTopicPartitionsRequest(topics=[], response_partition_limit=3), DescribeTopicPartitionsResponse, 0)
    assert [topic.name for topic in response.topics] == ["events"]
