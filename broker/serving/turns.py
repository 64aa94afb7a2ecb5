"""Makes the coroutines of requests wait for their turn."""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncIterator, Coroutine, Iterable
from contextlib import asynccontextmanager
from typing import Any, TypeVar

from broker.io.steps import SEND, Steps, await_steps
from broker.network.request import Request

Result = TypeVar("Result")


async def in_turns(steps: Steps[Result]) -> Result:
    """Do long work of a handler, and let other requests run in between."""
    return await await_steps(steps, lambda: asyncio.sleep(0))


async def gathered(work: Iterable[Coroutine[Any, Any, Result]]) -> list[Result]:
    """Run coroutines concurrently and return their results in order, like asyncio.gather. They are started in steps.

    If one raises, the others are cancelled.
    """
    tasks: list[asyncio.Task[Result]] = []

    def start() -> Steps[None]:
        for one in work:
            tasks.append(asyncio.get_running_loop().create_task(one))
            yield SEND

    try:
        await in_turns(start())
        return [await task for task in tasks]
    finally:
        for task in tasks:
            task.cancel()


async def turn_of(request: Request) -> None:
    """Wait until the connection is the next. One part of all large requests begins in a turn of the event loop."""
    turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    share = request.connection.administrative if request.route.administrative_steps else request.connection.steady

    def begin() -> None:
        if not turn.done():
            share.turns.end()
            turn.set_result(None)

    share.turns.wait(share, begin)
    await turn


async def wait_if_full(request: Request) -> None:
    """Like `turn_of`, but returns at once if this turn of the event loop has time left. Call it after an event that may wake many requests."""
    if request.connection.administrative.turns.full:
        await turn_of(request)


class RankedLock:
    """A lock that goes to the waiting task with the lowest rank. Invariant: `_held` while tasks wait."""

    def __init__(self) -> None:
        self._held = False
        self._number = self._cancelled = 0
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []

    @asynccontextmanager
    async def hold(self, rank: int) -> AsyncIterator[None]:
        if self._held:
            turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._number += 1
            heapq.heappush(self._waiting, (rank, self._number, turn))
            try:
                await turn
            except asyncio.CancelledError:
                if turn.done() and not turn.cancelled():
                    self._pass_on()
                else:
                    self._drop_cancelled()
                raise
        self._held = True
        try:
            yield
        finally:
            self._pass_on()

    def _drop_cancelled(self) -> None:
        """Called for each cancelled task. One with a high rank might never reach the front."""
        self._cancelled += 1
        if 2 * self._cancelled > len(self._waiting):
            self._cancelled = 0
            self._waiting = sorted(one for one in self._waiting if not one[2].done())

    def _pass_on(self) -> None:
        while self._waiting:
            _, _, turn = heapq.heappop(self._waiting)
            if not turn.done():
                turn.set_result(None)
                return
        self._held = False
