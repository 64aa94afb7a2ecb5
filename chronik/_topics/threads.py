"""The threads of one handler, which end while it is idle. Those of a plain `ThreadPoolExecutor` would stay for ever."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import Context
from functools import partial
from typing import TypeVar

IDLE_S = 5.0

Result = TypeVar("Result")


class Threads:
    """An executor that is replaced after one to two times `IDLE_S` without a new call. Calls that run go on. Use it on the event loop."""

    def __init__(self, count_max: int) -> None:
        self._make = partial(ThreadPoolExecutor, count_max, "chronik-handler")
        self._executor = self._make()
        self._was_used = False
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, function: Callable[..., Result], *arguments: object) -> Future[Result]:
        future = self._executor.submit(function, *arguments)
        self._was_used = True
        if self._timer is None:
            self._maybe_rest()
        return future

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._executor.shutdown(wait=False)

    def _maybe_rest(self) -> None:
        if self._was_used:
            self._was_used = False
            self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._maybe_rest, context=Context())
            return
        self._timer = None
        self._executor.shutdown(wait=False)
        self._executor = self._make()
