"""Decides when a JVM is warm."""

from __future__ import annotations

import os
import statistics
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from benchmarks.workloads.base import Values

WINDOW_MIN = 3
FALL_MAX = 0.03
COMPILING_PERCENT_MAX = 5.0


def is_warm(steps: Sequence[Values]) -> bool:
    """Whether the CPU time for the same requests has stopped falling. Each step has `cpu_s_per_gb` and `compiling_percent`.

    Compares the medians of the last two thirds of the steps: single steps do not decide, and a slow fall shows in a long warm-up. Noise can still
    hide a fall, and the cost is also level while the JIT compilers have a backlog. So they must be nearly idle, too.
    """
    window = max(WINDOW_MIN, len(steps) // 3)
    if len(steps) < 2 * window:
        return False
    costs = [step["cpu_s_per_gb"] for step in steps]
    earlier, recent = statistics.median(costs[-2 * window : -window]), statistics.median(costs[-window:])
    compiling = statistics.median(step["compiling_percent"] for step in steps[-WINDOW_MIN:])
    return recent >= earlier * (1 - FALL_MAX) and compiling <= COMPILING_PERCENT_MAX


def compiler_cpu_s(pids: Iterable[int]) -> float:
    """CPU time of the JIT compilers' threads in these processes."""
    ticks = 0
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
                name, _, rest = (thread / "stat").read_text().rpartition(")")
                if "CompilerThre" in name:
                    user, system = rest.split()[11:13]
                    ticks += int(user) + int(system)
    return ticks / os.sysconf("SC_CLK_TCK")
