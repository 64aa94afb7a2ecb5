"""Tunes glibc's malloc to reuse freed memory instead of returning it to the system at once, which saves page faults for large buffers.

malloc returns only memory at the end of its heap, above a quarter of the memory budget or TRIM_THRESHOLD_BYTES. Free blocks between used ones would
stay forever: after each peak, such as a follower that catches up, a node would keep some MiB more. `Surplus` returns them when they stay unused,
`Ceiling` when the process is about to exceed its memory budget.
CHRONIK_ALLOCATOR=default switches all of this off; without glibc it has no effect.
"""

from __future__ import annotations

import ctypes
import mmap
import os
from collections.abc import Callable, Mapping
from typing import Any

from broker.memory import OTHER, MemoryBudget
from wal import system

MIB = 1024 * 1024
MMAP_THRESHOLD_BYTES = 32 * MIB
TRIM_THRESHOLD_BYTES = 256 * MIB
TOP_PAD_BYTES = 16 * MIB
ARENAS_MAX = 2
SMALL_BUDGET_BYTES = 1024 * MIB
"""Below it there is one arena. A second one keeps up to 64 MiB at its end, which `malloc_trim` does not return."""

CHECK_INTERVAL_S = 30.0
CHECKS = 4
"""Memory is surplus if it was unused at this many checks in a row. To use it again costs page faults."""
SURPLUS_BYTES = 64 * MIB
"""Less than this is not worth the pause: malloc is locked for some 10 ms while it returns memory."""

CEILING_ABOVE_BUDGET_BYTES = 48 * MIB
"""Of the 100 MiB that a node may take beyond its budget. The rest is for growth between two checks."""
PROGRAM_BYTES = 80 * MIB
"""Memory that the budget never counts: about that of a node that has just started."""
OTHER_SHARE = 4
LOG_BYTES = 64 * MIB
"""Entries that are in no segment take up to this, whatever the budget is."""
BELOW_CEILING_EVERY_S = 5.0
"""Least time between two returns of memory while the process is below its ceiling."""
REGROWTH_BYTES = 8 * MIB
GROWTH_BYTES_PER_S = 1024 * MIB
CEILING_INTERVAL_S_MIN = 0.01

_M_TRIM_THRESHOLD, _M_TOP_PAD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -2, -3, -8
_FRUGAL = ((_M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES), (_M_TRIM_THRESHOLD, 16 * MIB), (_M_TOP_PAD, MIB), (_M_ARENA_MAX, 1))
FRUGAL_INTERVAL_S = 5.0


def _libc(env: Mapping[str, str], function: str) -> Any:
    """A function of glibc; None when the tuning is switched off, or if there is none."""
    if env.get("CHRONIK_ALLOCATOR", "") == "default" or "CS_GNU_LIBC_VERSION" not in getattr(os, "confstr_names", ()):
        return None
    return getattr(ctypes.CDLL(None), function, None)


def tune(env: Mapping[str, str], budget_bytes: int, is_frugal: bool = False) -> bool:
    """Set malloc's limits for this process; call it before the first large allocation. False when switched off or impossible.

    `is_frugal`: keep little freed memory for later.
    """
    if (mallopt := _libc(env, "mallopt")) is None:
        return False
    # 32 MiB is the largest mmap threshold that glibc accepts on 64 bits.
    wanted = (
        (_M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES),
        (_M_TRIM_THRESHOLD, min(budget_bytes // 4, TRIM_THRESHOLD_BYTES)),
        (_M_TOP_PAD, TOP_PAD_BYTES),
        (_M_ARENA_MAX, ARENAS_MAX if budget_bytes >= SMALL_BUDGET_BYTES else 1),
    )
    results = [mallopt(option, value) == 1 for option, value in (_FRUGAL if is_frugal else wanted)]  # a list: set all options even if one is refused
    return all(results)


class Surplus:
    """Returns unused memory of malloc to the system, once it was more than SURPLUS_BYTES at CHECKS checks in a row."""

    __slots__ = ("_checks", "_free_bytes", "_trim")

    def __init__(self, free_bytes: Callable[[], int], trim: Callable[[], object]) -> None:
        self._free_bytes = free_bytes
        self._trim = trim
        self._checks = 0

    def check(self) -> None:
        self._checks = self._checks + 1 if self._free_bytes() > SURPLUS_BYTES else 0
        if self._checks == CHECKS:
            self._checks = 0
            self._trim()


def other_bytes_max(budget: MemoryBudget) -> int:
    """Together with the log, it must not keep the smallest budget short."""
    return min(budget.limit_bytes // OTHER_SHARE, (budget.limit_bytes - LOG_BYTES) // (OTHER_SHARE - 1))


class Ceiling:
    """Returns unused memory of malloc to the system when resident memory is well above the budget.

    Memory that responses have freed is of no use to large requests, which are mapped, or to threads with another arena. Both would add up.
    What is left then, and is in no account, becomes the account "other": stored state, replicas, and gaps between Python's objects. It is at most a
    quarter of the budget, because to slow clients down does not free it.
    `_lowest_bytes`: least resident memory since the last return. A process that needs more than the limit is left alone until it grows again.
    """

    __slots__ = ("_budget", "_limit_bytes", "_lowest_bytes", "_other", "_other_max", "_pause_s", "_resident_bytes", "_trim")

    def __init__(self, budget: MemoryBudget, resident_bytes: Callable[[], int], trim: Callable[[], object]) -> None:
        self._budget = budget
        self._other = budget.account(OTHER)
        self._limit_bytes = budget.limit_bytes + CEILING_ABOVE_BUDGET_BYTES
        self._resident_bytes = resident_bytes
        self._trim = trim
        self._lowest_bytes = 0
        self._other_max = 0  # measured after a return, because freed memory must not count
        self._pause_s = 0.0

    def check(self) -> float:
        """Returns the seconds until the next check, in which the process cannot grow much beyond the limit."""
        resident = self._resident_bytes()
        explained = PROGRAM_BYTES + self._budget.used_bytes - self._other.used_bytes
        if resident > max(self._limit_bytes, self._lowest_bytes + REGROWTH_BYTES) or self._much_is_unexplained(resident):
            self._trim()
            self._lowest_bytes = resident = self._resident_bytes()
            self._other_max = min(resident - explained, other_bytes_max(self._budget))
            self._pause_s = BELOW_CEILING_EVERY_S
        self._other.set(max(min(resident - explained, self._other_max), 0))
        self._lowest_bytes = min(self._lowest_bytes, resident)
        interval_s = max((self._limit_bytes - resident) / GROWTH_BYTES_PER_S, CEILING_INTERVAL_S_MIN)
        self._pause_s -= interval_s
        return interval_s

    def _much_is_unexplained(self, resident: int) -> bool:
        """Typical after a peak. "other" must be known before the next one: what fetches were granted cannot be taken back."""
        budget = self._budget
        share = other_bytes_max(budget)
        return self._pause_s <= 0 and self._other_max < share and resident > max(budget.limit_bytes, PROGRAM_BYTES + budget.used_bytes + share)


class _Mallinfo2(ctypes.Structure):
    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in ("arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks", "fordblks", "keepcost")
    )


def surplus(env: Mapping[str, str]) -> Surplus | None:
    """None when the tuning is switched off, or without glibc 2.33."""
    mallinfo, trim = _libc(env, "mallinfo2"), _libc(env, "malloc_trim")
    if mallinfo is None:
        return None
    mallinfo.restype = _Mallinfo2
    return Surplus(lambda: int(mallinfo().fordblks), lambda: trim(0))


def return_unused(env: Mapping[str, str]) -> None:
    """Return all unused memory to the system, once."""
    trim = _libc(env, "malloc_trim")
    if trim is not None:
        trim(0)


def keep_returning_unused(env: Mapping[str, str], later: Callable[[float, Callable[[], None]], object]) -> None:
    """Return all unused memory every few seconds, in place of `return_surplus`."""
    return_unused(env)
    later(FRUGAL_INTERVAL_S, lambda: keep_returning_unused(env, later))


def return_surplus(env: Mapping[str, str], later: Callable[[float, Callable[[], None]], object]) -> None:
    """Check for surplus memory from now on. `later(seconds, call)` is the loop's `call_later`."""
    found = surplus(env)

    def check() -> None:
        if found is not None:
            found.check()
            later(CHECK_INTERVAL_S, check)

    check()


def keep_within_budget(env: Mapping[str, str], budget: MemoryBudget, later: Callable[[float, Callable[[], None]], object]) -> None:
    """Watch resident memory from now on, see `Ceiling`. Does nothing when switched off, or without glibc and /proc."""
    if (trim := _libc(env, "malloc_trim")) is None:
        return
    try:
        statm = os.open("/proc/self/statm", os.O_RDONLY)  # stays open, because descriptors may run out
    except OSError:
        return
    ceiling = Ceiling(budget, lambda: int(system.pread(statm, 100, 0).split()[1]) * mmap.PAGESIZE, lambda: trim(0))

    def check() -> None:
        later(ceiling.check(), check)

    check()
