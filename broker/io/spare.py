"""Measures the memory that is left for helper processes and bulk work (docs/adr/0131-spare-memory.md).

The broker has its budget, and comes first. All else shares what is spare: the limit of the container, less what all its processes hold now, less a
reserve. So workers, the nodes of `dev` and their helpers need not know of each other. The page cache counts as free, because the kernel gives it up.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path

from broker.io.machine import MIB, memory_bytes, memory_limits, text_of

RESERVE_SHARE = 10
RESERVE_BYTES_MAX = 256 * MIB
"""The reserve is for growth between two measurements, and for the code of the programs."""
PORTION_SHARE = 4
PORTION_BYTES_MIN = 16 * MIB

_HELD_V1 = ("total_rss", "total_shmem")
_HELD_V2 = ("anon", "shmem", "sock", "kernel_stack", "pagetables", "slab_unreclaimable")


class Memory:
    """That of this process's container or machine. The limits are read once. Any thread may use it.

    `root`: where /proc and /sys are. `is_limited`: by a cgroup.
    """

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self._limits = memory_limits(root)
        self.is_limited = bool(self._limits)
        self.limit_bytes = memory_bytes(root)
        self.reserve_bytes = min(self.limit_bytes // RESERVE_SHARE, RESERVE_BYTES_MAX)

    def spare_bytes(self) -> int:
        """Negative while the reserve is in use."""
        return min(self.below_limit_bytes(), self._available_bytes()) - self.reserve_bytes

    def portion(self, wanted_bytes: int) -> int:
        """The size of a buffer for work that can do with less: `wanted_bytes`, or a quarter of what is spare."""
        return min(wanted_bytes, max(self.spare_bytes() // PORTION_SHARE, PORTION_BYTES_MIN))

    def below_limit_bytes(self) -> int:
        """The distance to the nearest limit of a cgroup, at which the kernel kills."""
        return min((limit - _held_bytes(group) for group, limit in self._limits.items()), default=self.limit_bytes)

    def _available_bytes(self) -> int:
        """Of the whole machine. Only Linux kills processes for lack of memory."""
        kib = _numbers(self._root / "proc/meminfo")
        if "MemAvailable:" not in kib:
            return self.limit_bytes
        return 1024 * (kib["MemAvailable:"] + kib.get("SwapFree:", 0))


@cache
def this_memory() -> Memory:
    return Memory()


def _held_bytes(group: Path) -> int:
    """The memory of a cgroup that the kernel cannot take back."""
    numbers = _numbers(group / "memory.stat")
    return sum(numbers.get(name, 0) for name in (_HELD_V2 if "anon" in numbers else _HELD_V1))


def _numbers(path: Path) -> dict[str, int]:
    """Of a file whose lines begin with a name and a number."""
    lines = map(str.split, text_of(path).splitlines())
    return {words[0]: int(words[1]) for words in lines if len(words) > 1 and words[1].isdecimal()}
