"""Requests whose clients have disconnected take a limited amount of memory."""

from __future__ import annotations

import asyncio
import threading

from broker.network.request import NEVER_FLEXIBLE, Request, Route
from broker.serving.codec_thread import INLINE_BYTES
from broker.serving.turns import RankedLock
from tests.support.clock import LOOP_TURNS
from tests.unit.handlers.fakes import World

KEY = 999


async def test_only_the_newest_abandoned_tasks_go_on() -> None:
    world, event = World(), asyncio.Event()
    completed: list[int] = []

    async def handle(request: Request) -> None:
        await event.wait()
        completed.append(request.correlation_id)
        request.reply(b"")

    world.dispatcher.register([Route(KEY, "Slow", (0, 0), NEVER_FLEXIBLE, handle)])
    for number in range(500):
        client = world.client()
        client.feed(client.frame(KEY, 0, bytes(30_000), number))
        world.clock.turn()
        await asyncio.sleep(0)
        if number:
            client.connection.connection_lost(None)
    event.set()
    await asyncio.sleep(0)
    assert completed[0] == 0 and completed[-10:] == list(range(490, 500))
    assert len(completed) < 50


async def test_cancelled_tasks_leave_a_lock_that_is_never_free() -> None:
    lock = RankedLock()

    async def use(rank: int) -> None:
        async with lock.hold(rank):
            pass

    async with lock.hold(0):
        first, *others = (asyncio.create_task(use(rank)) for rank in range(100))
        await asyncio.sleep(0)
        for task in others:
            task.cancel()
        await asyncio.wait(others)
        assert len(lock._waiting) == 1
    await first


async def test_a_cancelled_request_keeps_the_thread_until_its_work_has_ended() -> None:
    world, gate = World(), threading.Event()
    thread = world.services.long_responses.thread
    request = Request(world.client().connection, world.dispatcher.routes[3], 0, 0, b"")
    task = asyncio.create_task(thread.compute(request, INLINE_BYTES + 1, gate.wait))
    await asyncio.sleep(0)
    task.cancel()
    for _ in range(LOOP_TURNS):
        await asyncio.sleep(0)
    counted = thread.memory.used_bytes
    gate.set()
    await asyncio.wait([task])
    assert counted and task.cancelled() and not thread.memory.used_bytes
