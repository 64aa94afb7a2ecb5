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
    or when it awaits `asyncio.sleep(0)`. `tasks[key]` is the light task until then, and the real one afterwards. So ask only that entry.
    """

    __slots__ = ("_context", "_coroutine", "_is_waiting", "_key", "_tasks")

    def __init__(self, coroutine: Coroutine[Any, Any, None], context: Context, tasks: dict[Any, Any], key: object) -> None:
        self._coroutine = coroutine
        self._context = context
        self._tasks = tasks
        self._key = key
        self._is_waiting = True
        """The coroutine waits for its next step. It does not while it runs, nor after it has ended or moved."""
        tasks[key] = self

    def step(self, _awaited: object = None) -> None:
        """Run the coroutine until it waits. Call this once to start it, outside any task. Raises what the coroutine raises."""
        if not self._is_waiting:
            return
        self._is_waiting = False
        try:
            awaited = self._context.run(self._coroutine.send, None)
        except StopIteration:
            return
        self._is_waiting = True
        if isinstance(awaited, Work):
            awaited.wake = self
        elif awaited is None:
            self._move()
        else:
            awaited.add_done_callback(self)

    __call__ = step
    """It is its own callback, so that no bound method waits with it."""

    def cancel(self) -> None:
        if self._is_waiting:
            self._move().cancel()

    def cancelling(self) -> int:
        return 0

    def done(self) -> bool:
        return not self._is_waiting

    def _move(self) -> asyncio.Task[None]:
        """The task is not made by the loop's factory, whose tasks may start before they can be cancelled."""
        self._is_waiting = False
        task = asyncio.Task(self._coroutine, context=self._context)
        self._tasks[self._key] = task
        return task
