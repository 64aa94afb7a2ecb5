"""What a case of the benchmark returns. A case is a module `case_<name>.py` with a function `run(directory, scale)` that yields `Row`s."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import NamedTuple


class Row(NamedTuple):
    """The cost of one operation on a young log, and on an aged one with the same live data."""

    operation: str
    young: float
    aged: float
    unit: str = "CPU ms"


def cpu_ms(work: Callable[[], object], repeats: int = 5) -> float:
    """The least CPU time of `repeats` runs of `work` in this process."""
    found = []
    for _ in range(repeats):
        started = time.process_time()
        work()
        found.append(time.process_time() - started)
    return 1000 * min(found)
