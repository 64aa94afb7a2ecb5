"""Background tasks of a node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from chronik._base.errors import WalError


class Tasks:
    """Keeps a reference to each running task. `fatal(error)` ends the node."""

    __slots__ = ("_fatal", "_running")

    def __init__(self, fatal: Callable[[BaseException], None]) -> None:
        self._fatal = fatal
        self._running: set[asyncio.Task[None]] = set()

    def spawn(self, work: Coroutine[Any, Any, None], essential: bool = False) -> None:
        """An exception of `work` is logged and counted. It ends the node if it comes from the log, or if the task is `essential`: it changes
        replicas, or guards the node's identity."""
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
