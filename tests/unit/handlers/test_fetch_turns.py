"""Fetch requests share the turns of the event loop: those that search many batches, and thousands that wait for the same event."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from broker.handlers.fetch import PARTITIONS_PER_TURN, READING_NS_MAX
from broker.network.connection import AROUND_NS
from broker.network.turns import TURN_NS
from broker.partition.api import CHUNKS_MAX
from broker.protocol._generated.fetch import FetchResponse
from tests.unit.handlers.fakes import World, decode_answer
from tests.unit.handlers.test_fetch import flat, log, put, request


def test_a_turn_ends_after_a_long_search(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    partition = log(world)
    put(partition, b"a")
    monkeypatch.setattr(world.dispatcher.routes[1], "now_ns", lambda: partition.reads * READING_NS_MAX * 2 // 3)
    client = world.client()
    sent = client.send(1, 8, request(*[("events", 0, 0)] * 20).encode(8))
    assert partition.reads == 2
    assert len(flat(decode_answer(*client.answers(), sent, FetchResponse, 8))) == 20


@pytest.mark.parametrize("source", ["memory", "disk", "disk, more than expected"])
def test_requests_of_several_turns_together_stay_within_the_memory_budget(world: World, monkeypatch: pytest.MonkeyPatch, source: str) -> None:
    partition, budget = log(world), world.services.budget
    put(partition, bytes(10_000))
    partition.from_disk = source != "memory"
    if source == "disk, more than expected":
        monkeypatch.setattr(type(partition), "available_bytes", lambda *_: 1)
    budget.limit_bytes = 16 << 20
    clients = [world.client() for _ in range(10)]
    for client in clients:
        client.send(1, 8, request(*[("events", 0, 0)] * 4 * PARTITIONS_PER_TURN, max_bytes=50 << 20).encode(8))
    most = 0
    for _ in range(200):
        reads, partition.disk = partition.disk, []
        for read in reads:
            read()
        most = max(most, budget.used_bytes)
        world.clock.turn()
    sizes = [len(answer) for client in clients for answer in client.answers()]
    assert len(sizes) == len(clients) and sum(sizes) < 2 * budget.limit_bytes
    assert budget.limit_bytes // 2 < most < 1.1 * budget.limit_bytes and not budget.used_bytes


def test_a_record_that_arrives_between_two_turns_is_returned_at_the_timeout_if_it_is_too_small(world: World) -> None:
    client = world.client()
    sent = client.send(1, 8, request(("events", 0, 0), *[("events", 1, 0)] * PARTITIONS_PER_TURN, max_wait_ms=500, min_bytes=10_000).encode(8))
    stored = put(log(world), b"a")
    assert not client.answers()
    world.clock.advance(600)
    assert flat(decode_answer(*client.answers(), sent, FetchResponse, 8))[0] == ("events", 0, 0, stored[0])


def test_a_record_that_arrives_between_two_turns_of_a_request_ends_its_wait(world: World) -> None:
    client = world.client()
    sent = client.send(1, 8, request(("events", 0, 0), *[("events", 1, 0)] * PARTITIONS_PER_TURN, max_wait_ms=60_000).encode(8))
    assert log(world).reads == 1
    stored = put(log(world), b"a")
    assert flat(decode_answer(*client.answers(), sent, FetchResponse, 8))[0] == ("events", 0, 0, stored[0])


def test_a_read_that_was_cut_short_does_not_wait_for_more(world: World) -> None:
    """The log counts entries, of which one was a no-op."""
    put(log(world), b"a")
    log(world).batches *= CHUNKS_MAX - 1
    log(world).high_watermark = CHUNKS_MAX - 1
    assert world.client().call(request(("events", 0, 0), min_bytes=1 << 24, max_wait_ms=60_000), FetchResponse, 8).responses


def a_record_arrives(world: World) -> None:
    put(log(world), b"a")


def time_is_over(world: World) -> None:
    world.clock.now += 1_000
    world.clock.call_soon(world.services.wheel._wake)


@pytest.mark.parametrize("event", [a_record_arrives, time_is_over])
def test_many_waiting_requests_get_their_responses_in_several_turns(world: World, event: Callable[[World], None]) -> None:
    clients = [world.client() for _ in range(10 * TURN_NS // AROUND_NS)]
    for client in clients:
        client.send(1, 8, request(("events", 0, 0), max_wait_ms=500).encode(8))
    world.clock.turn()
    event(world)
    for _ in range(3):
        world.clock.one_turn()
    assert 0 < sum(bool(client.transport.written) for client in clients) < len(clients) // 2
    assert all(len(client.answers()) == 1 for client in clients)
