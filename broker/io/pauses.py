"""Lets threads that run Python code for long give way to the event loop while the node writes records.

Threads share one interpreter. After each of its system calls, the loop waits until a computing thread is interrupted. With two threads that read
thousands of small entries, an acknowledgement took 100 ms instead of 4. A thread that sleeps most of the time is seldom in the way.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final, TypeVar

from wal.pauses import THIS_THREAD

WORK_S, REST_S = 0.0003, 0.001
WRITING_S = 0.25
"""The node counts as writing for so long after a flush."""

Result = TypeVar("Result")


class Pauses:
    """Use: a thread calls `run(work)`, and the work calls `wal.pauses.give_way()` in its loops. Other threads never sleep there."""

    __slots__ = ("_now_s", "_sleep", "_writing_until_s")

    def __init__(self, now_s: Callable[[], float], sleep: Callable[[float], None]) -> None:
        self._now_s = now_s
        self._sleep = sleep
        self._writing_until_s = 0.0

    def on_flush(self) -> None:
        self._writing_until_s = self._now_s() + WRITING_S

    def run(self, work: Callable[..., Result], *arguments: Any) -> Result:
        """Return `work(*arguments)`. While the node writes, it sleeps each time it has worked for WORK_S."""
        rest_at_s = self._now_s() + WORK_S

        def pause() -> None:
            nonlocal rest_at_s
            if rest_at_s <= self._now_s() < self._writing_until_s:
                self._sleep(REST_S)
                rest_at_s = self._now_s() + WORK_S

        THIS_THREAD.pause = pause
        try:
            return work(*arguments)
        finally:
            THIS_THREAD.pause = None


PAUSES: Final = Pauses(time.perf_counter, time.sleep)
"""One per process, like the interpreter."""
