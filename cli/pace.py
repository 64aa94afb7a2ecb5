"""Slows down a process with background work on a machine that has no core to spare.

A low priority is not enough there: a thread that wakes up still waits for the end of the time slice, and each request wakes many threads.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import psutil

WORK_S, REST_S = 0.0003, 0.002
CHECK_INTERVAL_S = 0.5
BUSY_CORES_MIN = 0.35
SPARE_CORES = 2
"""One for the work, and one for threads that wake up."""


def foreground_seconds() -> float:
    """CPU time of all other processes of the machine, without what they compute with a low priority."""
    used = psutil.cpu_times()
    return float(used.user + used.system - os.times().system)


class Pace:
    """Decides when to rest. Never before `allow` is called."""

    def __init__(self, cores: int, foreground: Callable[[], float], now_s: float) -> None:
        self._busy_cores = max(cores - SPARE_CORES, BUSY_CORES_MIN)
        self._foreground = foreground
        self._used_s = foreground()
        self._began_s = self._until_s = self._checked_s = now_s
        self._busy = False

    def allow(self, seconds: float) -> None:
        """Allow rests in the first `seconds` of the work."""
        self._until_s = self._began_s + seconds

    def next(self, now_s: float) -> tuple[float, float]:
        """Return the seconds to rest now, and to work after that."""
        if now_s - self._checked_s >= CHECK_INTERVAL_S:
            used_s = self._foreground()
            self._busy = used_s - self._used_s > self._busy_cores * (now_s - self._checked_s)
            self._used_s, self._checked_s = used_s, now_s
        return (REST_S, WORK_S) if self._busy and now_s < self._until_s else (0.0, CHECK_INTERVAL_S)


@contextmanager
def paced() -> Iterator[Pace]:
    """Interrupt the main thread of a process with a low priority for rests. A timer does this, because steps of work can have any length."""
    pace = Pace(os.cpu_count() or 1, foreground_seconds, time.monotonic())

    def rest(_number: int, _frame: object) -> None:
        rest_s, work_s = pace.next(time.monotonic())
        time.sleep(rest_s)
        signal.setitimer(signal.ITIMER_REAL, work_s)

    signal.signal(signal.SIGALRM, rest)
    signal.setitimer(signal.ITIMER_REAL, WORK_S)
    try:
        yield pace
    finally:
        signal.signal(signal.SIGALRM, signal.SIG_IGN)
