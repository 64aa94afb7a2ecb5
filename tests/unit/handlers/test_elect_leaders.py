"""ElectLeaders (key 43)."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from broker.handlers import elect_leaders
from broker.io.steps import LOOK
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.elect_leaders import ElectLeadersRequest, ElectLeadersResponse, PartitionResult, TopicPartitions
from tests.unit.handlers.fakes import World, decode_answer


async def call_with_time(world: World, request: Any, response: Any, version: int) -> Any:
    """Send a request whose handler waits for the clock, and advance the clock until there is a response."""
    client = world.client()
    correlation = client.send(request.api_key, version, request.encode(version))
    for _ in range(500):
        await asyncio.sleep(0)
        if answers := client.answers():
            return decode_answer(answers[0], correlation, response, version)
        world.clock.advance(10)
    raise AssertionError("no answer")


async def elect(world: World, partitions: list[TopicPartitions] | None, kind: int = 0, version: int = 2) -> dict[tuple[str, int], int]:
    request = ElectLeadersRequest(election_type=kind, topic_partitions=partitions, timeout_ms=500)
    response = await call_with_time(world, request, ElectLeadersResponse, version)
    assert response.error_code == 0
    return {(topic.topic, one.partition_id): one.error_code for topic in response.replica_election_results for one in topic.partition_result}


@pytest.mark.parametrize("version", range(3))
async def test_the_preferred_replica_becomes_leader(world: World, version: int) -> None:
    asked = [TopicPartitions(topic="events", partitions=[0, 2, 5]), TopicPartitions(topic="nope", partitions=[0])]
    assert await elect(world, asked, version=version) == {
        ("events", 0): ErrorCode.ELECTION_NOT_NEEDED,
        ("events", 2): 0,
        ("events", 5): ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ("nope", 0): ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    }
    group = world.broker.image.topics["events"].partitions[2].group_id
    assert world.broker.administration.transfers == [(group, 2, 1)]


async def test_for_all_partitions_only_elections_that_were_needed_are_returned(world: World) -> None:
    assert await elect(world, None) == {("events", 2): 0}


async def test_preferred_replica_that_is_down_is_not_available(world: World) -> None:
    world.broker.administration.running = frozenset({2})
    assert await elect(world, [TopicPartitions(topic="events", partitions=[2])]) == {("events", 2): ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE}


async def test_a_transfer_that_takes_too_long_times_out(world: World) -> None:
    world.broker.administration.stuck = True
    assert await elect(world, [TopicPartitions(topic="events", partitions=[2])]) == {("events", 2): ErrorCode.REQUEST_TIMED_OUT}


async def test_unclean_election_is_refused(world: World) -> None:
    group = world.broker.image.topics["events"].partitions[0].group_id
    world.broker.leaders.known[group] = (-1, 3)
    assert await elect(world, [TopicPartitions(topic="events", partitions=[0, 1])], kind=1) == {
        ("events", 0): ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE,
        ("events", 1): ErrorCode.ELECTION_NOT_NEEDED,
    }


async def test_unknown_election_type_is_refused(world: World) -> None:
    response = await world.client().acall(ElectLeadersRequest(election_type=7, topic_partitions=None), ElectLeadersResponse, 2)
    assert response.error_code == ErrorCode.INVALID_REQUEST


async def test_a_long_response_is_built_in_several_turns(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    events: list[str] = []

    def result(**fields: Any) -> PartitionResult:
        events.append("result")
        asyncio.get_running_loop().call_soon(events.append, "other work")
        return PartitionResult(**fields)

    monkeypatch.setattr(elect_leaders, "PartitionResult", result)
    monkeypatch.setattr("broker.io.steps.TURN", 4 * LOOK)
    assert len(await elect(world, [TopicPartitions(topic="nope", partitions=list(range(10)))])) == 10
    assert events.index("other work") <= 4


async def test_partitions_have_no_tasks_of_their_own(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """They took 10 MB for 10,000 partitions, in each request."""
    world.broker.add_topic("wide", 300)
    world.broker.leaders.known.update({one.group_id: (2, 3) for one in world.broker.image.topics["wide"].partitions})
    tasks: list[int] = []
    monkeypatch.setattr(world.broker.administration, "transfer_leader", lambda *_: tasks.append(len(asyncio.all_tasks())))
    assert set((await elect(world, None)).values()) == {ErrorCode.REQUEST_TIMED_OUT}
    assert len(tasks) >= 300 and max(tasks) < 5
