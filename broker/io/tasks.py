"""Background tasks of a node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from functools import partial
from typing import Any

from chronik._base.correlation import correlated
from chronik._base.errors import WalError

Spawn = Callable[[Coroutine[Any, Any, None]], None]


class Tasks:
    """Keeps a reference to each running task. `fatal(error)` ends the node."""

    __slots__ = ("_fatal", "_running")

    def __init__(self, fatal: Callable[[BaseException], None]) -> None:
        self._fatal = fatal
        self._running: set[asyncio.Task[None]] = set()

    def spawn(self, work: Coroutine[Any, Any, None], essential: bool = False) -> None:
        """An exception of `work` is logged and counted. It ends the node if it comes from the log, or if the task is `essential`: it changes
        replicas, or guards the node's identity."""
        with correlated(""):  # background work belongs to no request
            task = asyncio.ensure_future(work)
        self._running.add(task)
        task.add_done_callback(partial(self._ended, essential))

    def stop(self) -> None:
        """Cancel all running tasks."""
        for task in self._running:
            task.cancel()

    def _ended(self, essential: bool, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        error = None if task.cancelled() else task.exception()
        if error is None:
            return
        if essential or isinstance(error, WalError):
            self._fatal(error)
        else:
            task.get_loop().call_exception_handler({"message": "a background task has failed", "exception": error})


class OneAtATime:
    """Starts a background job unless it is still running: one job, or one for each key.

        self._report = OneAtATime(tasks.spawn)
        self._report.maybe_start(partial(self._confirm, topic_ids))

        self._repairs = OneAtATime(partial(tasks.spawn, essential=True))
        self._repairs.maybe_start(partial(self._refill, group), key=group.group_id)

    A job runs from `maybe_start` until its coroutine returns or raises. Nothing else runs between its last line and its end, so a job that
    empties a queue misses no item. Its errors go to `spawn`. Pauses between jobs are up to the caller.
    """

    __slots__ = ("_keys", "_spawn")

    def __init__(self, spawn: Spawn) -> None:
        self._spawn = spawn
        self._keys: set[Hashable] = set()

    @property
    def running_count(self) -> int:
        return len(self._keys)

    def is_running(self, key: Hashable = None) -> bool:
        return key in self._keys

    def maybe_start(self, job: Callable[[], Awaitable[None]], key: Hashable = None) -> bool:
        """Run `job()` in a task, unless a job with this key is running. Returns whether it was started."""
        if key in self._keys:
            return False
        self._keys.add(key)
        self._spawn(self._run(job, key))
        return True

    async def _run(self, job: Callable[[], Awaitable[None]], key: Hashable) -> None:
        try:
            await job()
        finally:
            self._keys.remove(key)
