"""Slows down a process with background work on a machine that has no core to spare.

A low priority is not enough there: a thread that wakes up still waits for the end of the time slice, and each request wakes many threads.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import psutil

from wal.filesystem import RealFile, RealFileSystem

WORK_S, REST_S = 0.0003, 0.002
READ_BYTES = 128 * 1024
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
        self._busy = self.slow = False

    def allow(self, seconds: float) -> None:
        """Allow rests in the first `seconds` of the work."""
        self._until_s = self._began_s + seconds

    def next(self, now_s: float) -> tuple[float, float]:
        """Return the seconds to rest now, and to work after that."""
        if now_s - self._checked_s >= CHECK_INTERVAL_S:
            used_s = self._foreground()
            self._busy = used_s - self._used_s > self._busy_cores * (now_s - self._checked_s)
            self._used_s, self._checked_s = used_s, now_s
        self.slow = self._busy and now_s < self._until_s
        return (REST_S, WORK_S) if self.slow else (0.0, CHECK_INTERVAL_S)


class PacedFile(RealFile):
    """Reads in small pieces and not ahead while the work is slowed down: an fsync waits for the reads that the disk has begun."""

    __slots__ = ("_pace",)

    def __init__(self, file: RealFile, pace: Pace) -> None:
        super().__init__(file.fd, file.path, file.direct)
        self._pace = pace

    def pread(self, length: int, position: int) -> bytes:
        slow, read, end = self._pace.slow, super().pread, position + length
        if sys.platform == "linux":
            with suppress(AttributeError, OSError):
                os.posix_fadvise(self.fd, 0, 0, os.POSIX_FADV_RANDOM if slow else os.POSIX_FADV_NORMAL)
        if not slow:
            return read(length, position)
        return b"".join([read(min(READ_BYTES, end - start), start) for start in range(position, end, READ_BYTES)])


class PacedFileSystem(RealFileSystem):
    """Opens files for reading as `PacedFile`, and the others with `writing`."""

    def __init__(self, writing: RealFileSystem, pace: Pace) -> None:
        self._writing = writing
        self._pace = pace

    def open(self, path: str, *, write: bool = False, create: bool = False, direct: bool = False) -> RealFile:
        file = self._writing.open(path, write=write, create=create, direct=direct)
        return file if write else PacedFile(file, self._pace)

    def free_bytes(self, path: str) -> int:
        return self._writing.free_bytes(path)


@contextmanager
def paced() -> Iterator[Pace]:
    """Interrupt the main thread of a process with a low priority for rests. A timer does this, because steps of work can have any length."""
    pace = Pace(os.cpu_count() or 1, foreground_seconds, time.monotonic())
    if sys.platform == "win32":  # it has no such timer; the low priority has to do
        yield pace
        return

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
