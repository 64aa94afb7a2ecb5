"""FindCoordinator (key 10)."""

from __future__ import annotations

import asyncio

import pytest

from broker.coordinator.runtime.internal_topics import InternalTopics
from broker.handlers.find_coordinator import FORGET_MS, OUTAGE_MS
from broker.metadata.image import BrokerImage
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from tests.unit.handlers.fakes import Client, World, decode_answer
from tests.unit.handlers.group_world import SETTINGS, TOPIC, GroupWorld


@pytest.mark.parametrize("version", range(7))
async def test_returns_the_leader_of_the_coordinating_partition(groups: GroupWorld, client: Client, version: int) -> None:
    request = FindCoordinatorRequest(key="g", coordinator_keys=["g", "h"] if version >= 4 else [])
    answer = await client.acall(request, FindCoordinatorResponse, version)
    found = answer.coordinators if version >= 4 else [answer]
    assert [(one.error_code, one.node_id, one.host, one.port) for one in found] == [(0, 1, "10.0.0.1", 9092)] * len(found)
    if version >= 1:
        request.key_type = 2
        answer = await client.acall(request, FindCoordinatorResponse, version)
        found = answer.coordinators if version >= 4 else [answer]
        assert {one.error_code for one in found} == {ErrorCode.INVALID_REQUEST}


async def test_the_first_request_creates_the_offsets_topic() -> None:
    groups = World(SETTINGS)
    answer = await groups.client().acall(FindCoordinatorRequest(key="g"), FindCoordinatorResponse, 3)
    assert answer.node_id == 1
    _, (topic,), _, _ = groups.broker.controller.calls[0]
    assert (topic.name, topic.partitions, topic.replication_factor) == (TOPIC, 1, 2)
    assert topic.configs["cleanup.policy"] == "compact"


@pytest.mark.parametrize(
    ("event", "keys", "node", "after_ms"),
    [("elected", ["g"], 2, 500), ("cut off", ["g"], -1, 500), ("nothing", ["g"], -1, 1_500), ("nothing", ["g", "h"], -1, 0)],
)
async def test_a_request_for_one_key_waits_for_an_election(groups: GroupWorld, event: str, keys: list[str], node: int, after_ms: int) -> None:
    """After three quick errors, `send_offsets_to_transaction` of librdkafka never returned."""
    broker, client = groups.broker, groups.client()
    broker.change_image(brokers={**broker.image.brokers, 3: BrokerImage(3, "three.example", 9092, "n3:9093")})
    partition = broker.image.topics[TOPIC].partitions[0].group_id
    broker.leaders.known[partition] = (-1, 3)
    correlation = client.send(10, 4, FindCoordinatorRequest(coordinator_keys=keys).encode(4))
    for waited_ms in range(0, after_ms + 1, 100):
        assert client.answers() == []
        if waited_ms == 500 and event == "elected":
            broker.leaders.known[partition] = (2, 4)
        if waited_ms == 500 and event == "cut off":
            broker.controller.controller_id, broker.administration.running = -1, frozenset({1})
        groups.clock.advance(100 if waited_ms else 0)
        for _ in range(5):
            await asyncio.sleep(0)
    (answer,) = client.answers()
    found = decode_answer(answer, correlation, FindCoordinatorResponse, 4).coordinators[0]
    assert (found.node_id, found.error_code) == (node, ErrorCode.NONE if node > 0 else ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert client.transport.closing == (event == "cut off")


async def is_answered_at_once(client: Client, keys: list[str]) -> bool:
    client.send(10, 4, FindCoordinatorRequest(coordinator_keys=keys).encode(4))
    for _ in range(5):
        await asyncio.sleep(0)
    return bool(client.answers())


async def test_nobody_waits_during_a_long_outage(groups: GroupWorld) -> None:
    partition = groups.broker.image.topics[TOPIC].partitions[0].group_id
    groups.broker.leaders.known[partition] = (-1, 3)
    assert not await is_answered_at_once(groups.client(), ["g"])
    groups.clock.advance(OUTAGE_MS)
    assert await is_answered_at_once(groups.client(), ["g"])
    groups.broker.leaders.known[partition] = (-1, 4)
    assert not await is_answered_at_once(groups.client(), ["g"])


@pytest.mark.parametrize(("leader", "later_ms"), [(2, OUTAGE_MS), (-1, FORGET_MS)])
async def test_requests_wait_again_in_a_later_outage_of_the_same_term(groups: GroupWorld, leader: int, later_ms: int) -> None:
    """A leader was silent, and returned while a request waited or when nobody asked."""
    known, partition = groups.broker.leaders.known, groups.broker.image.topics[TOPIC].partitions[0].group_id
    known[partition] = (-1, 3)
    assert not await is_answered_at_once(groups.client(), ["g"])
    known[partition] = (leader, 3)
    groups.clock.advance(later_ms)
    for _ in range(5):
        await asyncio.sleep(0)
    known[partition] = (-1, 3)
    assert not await is_answered_at_once(groups.client(), ["g"])


async def test_a_cut_off_broker_that_cannot_create_the_topic_closes_the_connection(groups: GroupWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    async def ensure(*_: object) -> None:
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)

    monkeypatch.setattr(InternalTopics, "ensure", ensure)
    broker, client = groups.broker, groups.client()
    broker.change_image(brokers={**broker.image.brokers, 3: BrokerImage(3, "three.example", 9092, "n3:9093")})
    broker.controller.controller_id, broker.administration.running = -1, frozenset({1})
    assert await is_answered_at_once(client, ["g"])
    assert client.transport.closing
