"""Fetch requests share the turns of the event loop: those that search many batches, and thousands that wait for the same event."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from broker.handlers.fetch import NO_ROOM_MS
from broker.network.connection import AROUND_NS
from broker.network.turns import TURN_NS
from broker.partition.api import CHUNKS_MAX, ReadResult
from broker.serving.fetch_pass import COPIED_BYTES, PARTITIONS_PER_TURN, READING_NS_MAX
from broker.serving.fetch_sessions import PARTITION_BYTES
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchResponse
from tests.unit.handlers.fakes import Client, World, decode_answer
from tests.unit.handlers.fetching import flat, log, put, request


def test_a_turn_ends_after_a_long_search(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    partition = log(world)
    put(partition, b"a")
    monkeypatch.setattr(world.dispatcher.routes[1], "now_ns", lambda: partition.reads * READING_NS_MAX * 2 // 3)
    client = world.client()
    sent = client.send(1, 8, request(*[("events", 0, 0)] * 20).encode(8))
    assert partition.reads == 2
    assert len(flat(decode_answer(*client.answers(), sent, FetchResponse, 8))) == 20


@pytest.mark.slow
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
        world.clock.advance(2)
    sizes = [len(answer) for client in clients for answer in client.answers()]
    assert len(sizes) == len(clients) and sum(sizes) < 2 * budget.limit_bytes
    assert budget.limit_bytes // 2 < most < 1.1 * budget.limit_bytes and not budget.used_bytes


def test_a_later_turn_reads_nothing_if_the_budget_is_used_up_by_then(world: World) -> None:
    put(log(world), b"a")
    client = world.client()
    sent = client.send(1, 8, request(*[("events", 1, 0)] * PARTITIONS_PER_TURN, ("events", 0, 0)).encode(8))
    world.services.budget.account("others").add(world.services.budget.limit_bytes)
    assert flat(decode_answer(*client.answers(), sent, FetchResponse, 8))[-1] == ("events", 0, 0, b"")


@pytest.mark.parametrize("size", [100, 2 * COPIED_BYTES])
def test_a_part_of_a_large_entry_is_copied_or_counted_in_full(world: World, monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    """A response of 9 KB took 500 MB."""
    partition, entry = log(world), bytes(7 << 20)
    partition.from_disk = True
    monkeypatch.setattr(type(partition), "_read", lambda *_: ReadResult(ErrorCode.NONE, [b"a", b"b", memoryview(entry)[:size]], size + 2))
    references = sys.getrefcount(entry)
    world.client().send(1, 8, request(*[("events", 0, 0)] * 2).encode(8))
    partition.disk.pop(0)()
    partition.disk.clear()
    assert world.services.reading.used_bytes >= len(entry) if size > COPIED_BYTES else sys.getrefcount(entry) == references


@pytest.mark.interpreted("replaces the authorizer")
def test_an_error_in_a_later_turn_releases_what_was_gathered(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    put(log(world), bytes(10_000))
    client = world.client()
    client.send(1, 8, request(*[("events", 0, 0)] * 2 * PARTITIONS_PER_TURN).encode(8))
    monkeypatch.setattr(world.services, "authorizer", SimpleNamespace(active=True))
    assert client.answers() and not world.services.reading.used_bytes and not world.services.budget.account("open fetches").used_bytes


def ask_for(world: World, partitions: int, index: int = 1) -> tuple[Client, int]:
    client = world.client()
    return client, client.send(1, 8, request(*[("events", index, 0)] * partitions, max_wait_ms=2**31 - 1).encode(8))


def partitions_in_responses(asked: list[tuple[Client, int]]) -> list[int]:
    return [len(flat(decode_answer(answer, sent, FetchResponse, 8))) for client, sent in asked for answer in client.answers()]


@pytest.mark.slow
def test_requests_that_wait_leave_room_for_the_state_of_those_that_find_records(world: World) -> None:
    """900 waiting requests of 24 KB took 300 MB."""
    world.services.budget.limit_bytes = 8 * 10 * 1_000 * PARTITION_BYTES
    idle = []
    for _ in range(30):
        idle.append(ask_for(world, 1_000))
        world.clock.turn()
    assert world.services.budget.account("open fetches").used_bytes == 5 * 1_000 * PARTITION_BYTES and not partitions_in_responses(idle)
    put(log(world), b"a")
    assert partitions_in_responses([ask_for(world, 1_000, 0)]) == [1_000]
    world.clock.advance(NO_ROOM_MS + 10)
    assert partitions_in_responses(idle) == [1_000] * 25
    for client, _ in idle:
        client.connection.connection_lost(None)
    assert not world.services.budget.account("open fetches").used_bytes


@pytest.mark.slow
def test_the_state_of_requests_that_read_is_limited_and_excludes_no_smaller_ones(world: World) -> None:
    world.services.budget.limit_bytes = 8 * 10 * 1_000 * PARTITION_BYTES
    put(log(world), b"a")
    log(world).from_disk = True
    asked = [ask_for(world, partitions, 0) for partitions in (*[1_000] * 30, 100)]
    assert world.services.budget.account("open fetches").used_bytes == 10_100 * PARTITION_BYTES
    world.clock.advance(NO_ROOM_MS + 10)
    assert partitions_in_responses(asked) == [0] * 20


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
    world.clock.jump(1_000)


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
