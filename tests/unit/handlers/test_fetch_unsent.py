"""Fetch responses shrink while unread ones pile up."""

import sys

import pytest

from broker.partition.api import ReadResult
from broker.serving.fetch_pass import GRANTED_BYTES, UNSENT_BYTES
from chronik._kafka.errors import ErrorCode
from tests.unit.handlers.fetching import log, put, request

MIB = 1 << 20


def ask(client, **fields):
    """Returns the size of the response, which is dropped."""
    sizes = []
    client.transport.writelines = lambda parts: sizes.extend(map(len, parts))
    client.send(1, 8, request(("events", 0, 0), max_bytes=50 * MIB, partition_max_bytes=50 * MIB, **fields).encode(8))
    return sum(sizes)


@pytest.mark.parametrize("end", ["closed", "read"])
def test_stalled_consumers_hold_little(world, end):
    put(log(world), *[bytes(500_000)] * 20)
    clients = [world.client() for _ in range(20)]
    sizes = []
    for client in clients:
        client.transport.unread_bytes = 1
        sizes.append(ask(client))
        world.clock.advance(2)
    assert sizes[0] > 10_000_000 and GRANTED_BYTES // 2 < sizes[-1] <= GRANTED_BYTES
    assert world.stats.unsent_bytes == sum(sizes) < UNSENT_BYTES + len(clients) * GRANTED_BYTES
    for client in clients:
        client.transport.unread_bytes = 0
        if end == "closed":
            client.connection.connection_lost(None)
        else:
            client.connection.sweep(0, -1)
    assert world.stats.unsent_bytes == 0 and ask(world.client()) == sizes[0]


def test_min_bytes_is_still_reached_without_waiting(world):
    put(log(world), *[bytes(MIB)] * 5)
    world.stats.unsent_bytes = UNSENT_BYTES
    assert ask(world.client(), min_bytes=4 * MIB, max_wait_ms=500) >= 4 * MIB


def test_min_bytes_raises_the_limit_only_as_far_as_it_needs(world):
    put(log(world), bytes(500), bytes(3 * MIB), *[bytes(MIB)] * 20)
    world.stats.unsent_bytes = UNSENT_BYTES
    assert 3 * MIB < ask(world.client(), min_bytes=1024, max_wait_ms=500) <= 2 * GRANTED_BYTES


def test_a_large_batch_is_still_served(world):
    put(log(world), bytes(2 * GRANTED_BYTES))
    world.stats.unsent_bytes = UNSENT_BYTES
    assert ask(world.client()) > 2 * GRANTED_BYTES


@pytest.mark.parametrize("unsent_bytes", [0, UNSENT_BYTES])
def test_a_small_part_of_an_entry_is_copied_only_then(world, monkeypatch, unsent_bytes):
    entry, kept, client = bytes(8 * MIB), [], world.client()
    monkeypatch.setattr(type(log(world)), "_read", lambda *_: ReadResult(ErrorCode.NONE, [memoryview(entry)[:MIB]], MIB))
    world.stats.unsent_bytes = unsent_bytes
    client.transport.writelines = kept.extend
    references = sys.getrefcount(entry)
    client.send(1, 8, request(("events", 0, 0)).encode(8))
    assert kept and (sys.getrefcount(entry) == references) == bool(unsent_bytes)
