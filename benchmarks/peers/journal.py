"""The times at which jobs were sent and begun, in memory that all processes of a run share. Noting one costs no system call."""

from __future__ import annotations

import mmap
import os
import time
from functools import cache
from pathlib import Path

VARIABLE = "BENCH_JOURNAL"
JOBS_MAX = 4_000_000
_TIME_BYTES = 8


class Journal:
    """`sent` and `begun`: by the number of a job, the time in seconds, or 0."""

    def __init__(self, path: Path) -> None:
        with path.open("a+b") as file:
            file.truncate(2 * JOBS_MAX * _TIME_BYTES)
            times = memoryview(mmap.mmap(file.fileno(), 0)).cast("d")
        self.sent = times[:JOBS_MAX]
        self.begun = times[JOBS_MAX:]

    def count_begun(self, numbers: range) -> int:
        return len(numbers) - self.begun[numbers.start : numbers.stop].tolist().count(0)


@cache
def shared() -> Journal:
    return Journal(Path(os.environ[VARIABLE]))


def note_begin(number: int) -> None:
    shared().begun[number] = time.time()
