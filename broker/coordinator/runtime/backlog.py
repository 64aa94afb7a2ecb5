"""Limits the memory of operations that wait in the coordinators of a node. They stay when their client disconnects. Loop thread only."""

from __future__ import annotations

from broker.memory import UNBOUNDED_BYTES, MemoryBudget

BACKLOG_BYTES = 512 * 1024 * 1024
SMALL_BYTES = 16 * 1024
FEW = 16


class Backlog:
    """One for all coordinators of a kind. `memory`: operations that wait for their key, or for the commit of their records."""

    __slots__ = ("limit_bytes", "memory")

    def __init__(self) -> None:
        self.limit_bytes = BACKLOG_BYTES
        self.memory = MemoryBudget(UNBOUNDED_BYTES).account("")

    def count_against(self, budget: MemoryBudget, account: str) -> None:
        """Call it before the first operation."""
        self.limit_bytes = budget.part(BACKLOG_BYTES)
        self.memory = budget.account(account)

    @property
    def crowded(self) -> bool:
        """Whether background work should wait."""
        return self.memory.used_bytes > self.limit_bytes // 2

    def admits(self, size_bytes: int, ahead: int) -> bool:
        """The last quarter is for small operations with few others of their key `ahead`, so that a flood for one group does not stop the rest."""
        return self.memory.used_bytes < self.limit_bytes * (3 if ahead > FEW or size_bytes > SMALL_BYTES else 4) // 4
