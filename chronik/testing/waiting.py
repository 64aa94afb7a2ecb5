"""Waits for conditions in the test process.

Reads no clock and does not call `time.sleep`, because tests replace both (freezegun, mocks). Time limits are those of a thread's lock.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections.abc import Callable
from typing import Generic, Self, TypeVar

from chronik.testing.helper import ClusterError, UnknownTopicError

POLL_S = 0.02
__tracebackhide__ = True  # as in `cluster`
Result = TypeVar("Result")
_ASYNC_CODE = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class Waiting(Generic[Result]):
    """Repeated evaluation of a condition; a context manager. `result`: that of the last attempt.

    `goal` and `found` describe a failure: what has not happened, and what was there instead.
    """

    result: Result

    def __init__(self, condition: Callable[[], Result], timeout: float, goal: str = "", found: Callable[[], str] | None = None) -> None:
        self._condition = condition
        self._timeout = timeout
        self._goal = goal or "the condition was not met"
        self._found = found or (lambda: f"it returned {self.result!r}")
        self._missing_topic = ""
        self._over = threading.Event()
        self._timer = threading.Timer(min(timeout, threading.TIMEOUT_MAX), self._over.set)
        self._timer.daemon = True

    def __enter__(self) -> Self:
        self._timer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()
        self._timer.join()

    def block(self, method: str) -> Result:
        """Return the first true result. Raises AssertionError after the timeout."""
        with self:
            while not self._attempt():
                check_not_in_coroutine(method)
                self._check_time("; tasks of this thread's event loop cannot run meanwhile, but with async_wait_for" if has_loop() else "")
                self._over.wait(POLL_S)
        return self.result

    async def wait(self) -> Result:
        """`block` for coroutines."""
        with self:
            while not self._attempt():
                self._check_time()
                await in_thread(lambda: self._over.wait(POLL_S))
        return self.result

    def _attempt(self) -> bool:
        try:
            self.result = self._condition()
        except UnknownTopicError as error:
            self._missing_topic = str(error)
            return False
        self._missing_topic = ""
        return bool(self.result)

    def _check_time(self, hint: str = "") -> None:
        if self._over.is_set():
            raise AssertionError(f"{self._goal} within {self._timeout:g} s; {self._missing_topic or self._found()}{hint}")


async def in_thread(function: Callable[[], object]) -> None:
    """Call a function that blocks, under asyncio or trio."""
    if not has_loop() and "trio" in sys.modules:
        await sys.modules["trio"].to_thread.run_sync(function)
    else:
        await asyncio.to_thread(function)


def check_not_in_coroutine(method: str) -> None:
    """Raise ClusterError in a coroutine: waiting would block the event loop on which the condition depends."""
    if has_loop() and _is_called_by_coroutine():
        raise ClusterError(f"{method} would block the running event loop; use `await kafka.async_wait_for(lambda: …)`")


def has_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _is_called_by_coroutine() -> bool:
    """The cell of a notebook does not count, although its kernel runs it in a coroutine: blocking is normal there."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        if frame.f_code.co_flags & _ASYNC_CODE:
            return True
        frame = frame.f_back
    return False
