"""Memory budget of the node: one limit for the memory that clients, peers and the log use.

Every user has an account and reports the memory that it holds. Nothing is refused here: while `short` is true, users hold less by themselves.
Connections are not read, and fetches return little. The node's own caches and queues get fixed parts, which leave room for clients. Loop thread only.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

UNBOUNDED_BYTES: Final = 1 << 62
SHORT_SHARE: Final = 4
"""The budget is short when only a quarter of it is left."""
PART_SHARE: Final = 8
OTHER: Final = "other"
"""The account of resident memory that no user has reported."""


def text_bytes(text: str | None) -> int:
    """Upper bound of the size of `text`, in memory and as UTF-8. One emoji makes Python use four bytes for each character."""
    if text is None:
        return 0
    return len(text) if text.isascii() else 4 * len(text)


def waiting_request_bytes(size_bytes: int) -> int:
    """Approximate memory of a decoded request with its callbacks. Large ones are split, or consist mostly of plain bytes."""
    return 3_000 + size_bytes + 8 * min(size_bytes, 64 * 1024)


class MemoryAccount:
    """Memory held by one user of the budget. Invariant: used_bytes ≥ 0."""

    __slots__ = ("_budget", "name", "used_bytes")

    def __init__(self, budget: MemoryBudget, name: str) -> None:
        self._budget = budget
        self.name = name
        self.used_bytes = 0

    def add(self, delta_bytes: int) -> None:
        """Add `delta_bytes`, which may be negative."""
        self.used_bytes += delta_bytes
        budget = self._budget
        budget.used_bytes += delta_bytes
        if (budget.used_bytes > budget.mark_bytes) != budget.short:
            budget.crossed()

    def set(self, used_bytes: int) -> None:
        """Set the total, for users that count by themselves."""
        self.add(used_bytes - self.used_bytes)


class MemoryBudget:
    """Use: `account = budget.account("catch-up windows")`, then `account.add(size)` and `account.add(-size)`.

    Invariants: used_bytes = sum over all accounts. `short` becomes true above short_bytes (3/4 of the limit) and false a sixteenth of the limit below
    it, so that it does not flap. mark_bytes = the threshold at which `short` changes next.
    """

    __slots__ = ("_listeners", "accounts", "lasting", "limit_bytes", "mark_bytes", "short", "short_bytes", "times_short", "used_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self.accounts: dict[str, MemoryAccount] = {}
        self.limit_bytes = limit_bytes
        self.short_bytes = limit_bytes - limit_bytes // SHORT_SHARE
        self.mark_bytes = self.short_bytes
        self.short = False
        self.lasting = False  # short for more than a second, which is logged and reported by health; set by `MemoryLimiter`
        self.times_short = 0
        self.used_bytes = 0
        self._listeners: list[Callable[[bool], None]] = []

    @property
    def free_bytes(self) -> int:
        return max(self.limit_bytes - self.used_bytes, 0)

    @property
    def nearly_used_up(self) -> bool:
        """Less than an eighth is left: work that can wait must not start."""
        return self.limit_bytes - self.used_bytes < self.limit_bytes // 8

    def is_nearly_used_up_without(self, account: MemoryAccount) -> bool:
        """The same for work that frees what `account` holds, and so must not wait for it."""
        return self.limit_bytes - self.used_bytes + account.used_bytes < self.limit_bytes // 8

    def part(self, wanted_bytes: int) -> int:
        """The limit of a cache or queue: `wanted_bytes`, or less if the budget is small."""
        return min(wanted_bytes, self.limit_bytes // PART_SHARE)

    def account(self, name: str) -> MemoryAccount:
        """The account `name`, created at first use. Metrics use the same name."""
        found = self.accounts.get(name)
        if found is None:
            found = self.accounts[name] = MemoryAccount(self, name)
        return found

    def subscribe(self, listener: Callable[[bool], None]) -> None:
        """Call `listener(short)` at each change of `short`. It runs inside `MemoryAccount.add`, so it must neither raise nor block."""
        self._listeners.append(listener)

    def crossed(self) -> None:
        """Called by accounts when used_bytes crosses mark_bytes, in either direction."""
        self.short = self.used_bytes > self.mark_bytes
        self.mark_bytes = self.short_bytes - (self.limit_bytes // 16 if self.short else 0)
        self.times_short += self.short
        for listener in self._listeners:
            listener(self.short)
