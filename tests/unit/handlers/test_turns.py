"""Running much work without blocking the event loop."""

from __future__ import annotations

import asyncio

import pytest

from broker.io.steps import SEND, TURN
from broker.serving.turns import gathered


async def test_other_callbacks_run_while_many_tasks_are_started() -> None:
    started = turns = 0

    async def work(number: int) -> int:
        nonlocal started
        started += 1
        return number

    async def others() -> None:
        nonlocal turns
        while started < 10 * TURN // SEND:
            turns += 1
            await asyncio.sleep(0)

    other = asyncio.create_task(others())
    assert await gathered(work(number) for number in range(10 * TURN // SEND)) == list(range(10 * TURN // SEND))
    await other
    assert turns >= 10


async def test_an_error_cancels_the_remaining_tasks() -> None:
    ended = asyncio.Event()

    async def fail() -> None:
        raise ValueError

    async def wait() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    with pytest.raises(ValueError):
        await gathered([fail(), wait()])
    await ended.wait()
