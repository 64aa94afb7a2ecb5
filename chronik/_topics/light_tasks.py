"""Runs the call of a plain function without an `asyncio.Task`, which would cost a third of an empty job."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextvars import Context
from typing import Any

from chronik._topics.threads import Work


class LightTask:
    """A light task steps a coroutine from the callbacks of the work and the futures that it awaits.

    The coroutine has no `asyncio.current_task`, so it must not await code of the application. It moves to a real task when it is cancelled,
    or when it awaits `asyncio.sleep(0)`. The methods beside `step` are those of `asyncio.Task`.
    """

    __slots__ = ("_context", "_coroutine", "_is_done", "_task")

    def __init__(self, coroutine: Coroutine[Any, Any, None], context: Context) -> None:
        self._coroutine = coroutine
        self._context = context
        self._is_done = False
        self._task: asyncio.Task[None] | None = None

    def step(self, _awaited: object = None) -> None:
        """Run the coroutine until it waits. Call this once to start it, outside any task. Raises what the coroutine raises."""
        if self._task is not None:
            return
        self._is_done = True
        try:
            awaited = self._context.run(self._coroutine.send, None)
        except StopIteration:
            return
        self._is_done = False
        if isinstance(awaited, Work):
            awaited.wake = self.step
        elif awaited is None:
            self._real_task()
        else:
            awaited.add_done_callback(self.step)

    def cancel(self) -> None:
        if not self._is_done:
            self._real_task().cancel()

    def cancelling(self) -> int:
        return 0 if self._task is None else self._task.cancelling()

    def done(self) -> bool:
        return self._is_done if self._task is None else self._task.done()

    def get_coro(self) -> Coroutine[Any, Any, None]:
        return self._coroutine

    def _real_task(self) -> asyncio.Task[None]:
        """It is not made by the loop's factory, whose tasks may start before they can be cancelled."""
        if self._task is None:
            self._task = asyncio.Task(self._coroutine, context=self._context)
        return self._task
