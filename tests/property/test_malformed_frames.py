"""Arbitrary bytes sent to all real handlers: no crash, no hang, and memory in proportion to what was sent."""

from __future__ import annotations

import asyncio
import logging
import pkgutil
import struct
import tracemalloc
from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import broker.handlers
from chronik._kafka.protocol._generated.api_versions import ApiVersionsResponse
from tests.property.frames import SYNC, example, module_of, request_type
from tests.support.examples import examples
from tests.unit.handlers.fakes import Client, World, decode_answer


@pytest.fixture(autouse=True, scope="module")
def quiet() -> Iterator[None]:
    """Silence the thousands of log lines about malformed requests."""
    logger = logging.getLogger("chronik_server")
    before = logger.level
    logger.setLevel(logging.CRITICAL)
    yield
    logger.setLevel(before)


def make_world() -> World:
    world = World({"auto.create.topics.enable": "false"})
    world.broker.add_topic("events", 2)
    return world


def settle(world: World, client: Client) -> None:
    """Wait until every accepted frame is answered, waits for a timeout, or the connection is closed."""
    world.clock.advance(1)
    for _ in range(3):
        if client.transport.closing or not client.connection.slots:
            break
        for partition in world.broker.partitions.by_name.values():
            while partition.disk:
                partition.disk.pop()()
        world.clock.advance(2**31)
    assert client.transport.closing or not client.connection.slots
    client.connection.connection_lost(None)
    assert world.stats.requests_in_flight == 0
    fresh = world.client()
    sent = fresh.send(18, 0, b"")
    assert decode_answer(fresh.answers()[0], sent, ApiVersionsResponse, 0).error_code == 0
    fresh.connection.connection_lost(None)


@given(st.binary(max_size=400))
def test_random_bytes(data: bytes) -> None:
    world = make_world()
    client = world.client()
    client.feed(data)
    settle(world, client)


@given(st.sampled_from(SYNC), st.integers(-1, 20), st.binary(max_size=200), st.booleans())
def test_random_bodies(key: int, version: int, body: bytes, null_client: bool) -> None:
    world = make_world()
    client = world.client()
    client.feed(client.frame(key, version, body, client_id=None if null_client else b"x"))
    settle(world, client)


@pytest.mark.parametrize("key", SYNC)
def test_truncated_at_each_byte(key: int) -> None:
    """With a matching length, so that the body ends early, and with a wrong one, so that the frame never ends."""
    world = make_world()
    low, high = world.dispatcher.routes[key].versions
    for version in range(low, high + 1):
        whole = world.client().frame(key, version, example(key, version))
        for size in range(8, len(whole) - 4):
            client = world.client()
            client.feed(struct.pack(">i", size) + whole[4 : 4 + size])
            settle(world, client)
        for size in range(0, len(whole), 3):
            client = world.client()
            client.feed(whole[:size])
            assert client.transport.written == b""
            client.connection.connection_lost(None)
        client = world.client()
        client.feed(whole)
        assert len(client.answers()) == 1


@given(st.sampled_from(SYNC), st.data())
def test_huge_number_at_every_position(key: int, data: st.DataObject) -> None:
    world = make_world()
    low, high = world.dispatcher.routes[key].versions
    version = data.draw(st.integers(low, high))
    body = example(key, version)
    huge = data.draw(
        st.sampled_from([b"\x7f\xff\xff\xff", b"\xff\xff\xff\xff", b"\x80\0\0\0", b"\xff\xff\xff\xff\x0f", b"\x7f\xff", b"\xff\xff\xff\xff\xff\xff"])
    )
    place = data.draw(st.integers(0, max(len(body) - 1, 0)))
    client = world.client()
    client.feed(client.frame(key, version, body[:place] + huge + body[place + len(huge) :]))
    settle(world, client)


@settings(max_examples=examples(30))
@given(st.sampled_from(SYNC), st.data())
async def test_memory_is_in_proportion_to_the_frame(key: int, data: st.DataObject) -> None:
    world = make_world()
    low, high = world.dispatcher.routes[key].versions
    version = data.draw(st.integers(low, high))
    body = example(key, version)
    place = data.draw(st.integers(0, max(len(body) - 1, 0)))
    changed = body[:place] + b"\x7f\xff\xff\xff" + body[place + 4 :] + bytes(data.draw(st.integers(0, 2000)))
    client = world.client()
    frame = client.frame(key, version, changed)
    tracemalloc.start()
    try:
        client.feed(frame)
        while world.dispatcher._tasks:  # a large request is split by a task
            world.clock.advance(1_000)
            await asyncio.sleep(0.001)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    # Python's own objects and the text of an error cost a little however short the request is; DescribeConfigs answers with its documentation.
    assert peak < 4 * len(frame) + 400_000
    settle(world, client)


def test_announced_frame_size_allocates_nothing() -> None:
    world = make_world()
    tracemalloc.start()
    try:
        clients = [world.client() for _ in range(50)]
        for client in clients:
            client.feed(struct.pack(">ihh", 100 * 1024 * 1024, 0, 9))
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used < 50 * 32 * 1024


@pytest.mark.parametrize("key", sorted(set(make_world().dispatcher.routes) - set(SYNC)))
async def test_apis_that_run_as_tasks(key: int) -> None:
    world = make_world()
    low, high = world.dispatcher.routes[key].versions
    kind = request_type(key)
    for version in range(low, high + 1):
        whole = kind().encode(version)
        for size in range(len(whole)):
            client = world.client()
            client.feed(client.frame(key, version, whole[:size]))
            for _ in range(5):
                await asyncio.sleep(0)
            world.clock.turn()
            assert client.transport.closing or not client.connection.slots


def test_all_served_keys_are_covered() -> None:
    """The tests above take their keys from the stand-in, so it must route every API that has a handler."""
    handlers = {module.name for module in pkgutil.iter_modules(broker.handlers.__path__)}
    assert {module_of(key) for key in make_world().dispatcher.routes} == handlers
