"""Pauses producers while entries and waiting batches take too much memory, and shrinks caches that leave clients too little."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from broker.memory import OTHER, MemoryAccount, MemoryBudget
from broker.network.pressure import Pressure
from raft.api import Clock
from wal.api import Cache, WalStore

PENDING_LIMIT_BYTES: Final = 64 << 20
INTERVAL_MS: Final = 10
"""Interval of the checks while producers are paused, or the log's memory is short. There is no event when memory becomes free."""
LOG, READ_CACHE = "log", "read cache"
"""Accounts of the memory budget."""
RESTING_SHARE: Final = 7 / 16
SHRINK_EVERY_MS, SHRINK_BYTES = 250, 32 << 20


class MemoryWatch:
    """One per node. Called at each flush and whenever partitions take or propose batches."""

    __slots__ = ("_account", "_clock", "_drained", "_pressure", "_store", "_waiting", "pending_bytes", "pending_bytes_max")

    def __init__(
        self, store: WalStore, pressure: Pressure, clock: Clock, account: MemoryAccount, pending_bytes_max: int = PENDING_LIMIT_BYTES
    ) -> None:
        """`account`: account of the log in the node's memory budget."""
        self._store = store
        self._pressure = pressure
        self._clock = clock
        self._account = account
        self._waiting = False
        self._drained = False
        self.pending_bytes = 0
        self.pending_bytes_max = pending_bytes_max

    def pending_bytes_changed(self, delta: int) -> None:
        """Count batches that are not proposed yet. Producers pause above the limit and resume below half of it."""
        self.pending_bytes += delta
        if (delta > 0) != self._pressure.paused:
            self.check()

    def set_drained(self, drained: bool) -> None:
        """A node that has handed over all leaderships pauses nobody: producers must get the error that sends them to the new leaders."""
        if drained != self._drained:
            self._drained = drained
            self.check()

    def set_starved(self, starved: bool) -> None:
        """A node that may be starved of CPU pauses producers, so that it can spend its time on finding out and handing over."""
        if starved != self._pressure.starved:
            self._pressure.starved = starved
            self.check()

    def disconnect_producers(self) -> None:
        self._pressure.disconnect_producers()

    def check(self) -> None:
        store, pressure = self._store, self._pressure
        self._account.set(store.memory_bytes + store.overhead_bytes() + store.cache.size_bytes + self.pending_bytes)
        if self._drained:
            pressure.set(False)
        elif pressure.starved:
            pressure.set(True)
        elif pressure.paused:
            if not store.memory_is_short() and self.pending_bytes < self.pending_bytes_max // 2:
                pressure.set(False)
        elif store.memory_bytes > store.memory_limit_bytes or self.pending_bytes > self.pending_bytes_max:
            pressure.set(True)
        if not self._waiting and not pressure.starved and (pressure.paused or store.memory_is_short()):
            self._waiting = True
            self._clock.call_later(INTERVAL_MS, self._check_again)

    def _check_again(self) -> None:
        self._waiting = False
        self.check()


class CacheShrinker:
    """While the budget is short, shrinks `caches` until the memory that an idle node keeps is at most RESTING_SHARE of it.

    To slow clients down frees none of that memory, so the budget could stay short for ever. `recount` updates the account of the log.
    """

    __slots__ = ("_budget", "_caches", "_clock", "_recount", "_waiting")

    def __init__(self, budget: MemoryBudget, caches: Sequence[Cache], recount: Callable[[], None], clock: Clock) -> None:
        self._budget = budget
        self._caches = caches
        self._recount = recount
        self._clock = clock
        self._waiting = False

    def changed(self, short: bool) -> None:
        """The budget became short or recovered."""
        if short and not self._waiting:
            self._waiting = True
            self._clock.call_later(SHRINK_EVERY_MS, self._shrink)

    def _shrink(self) -> None:
        self._waiting = False
        budget = self._budget
        self._recount()
        for cache in self._caches:
            resting = sum(account.used_bytes for name, account in budget.accounts.items() if name in (LOG, READ_CACHE, OTHER))
            excess = resting - int(budget.limit_bytes * RESTING_SHARE)
            if budget.short and excess > 0:
                cache.shrink(cache.size_bytes - min(excess, SHRINK_BYTES))
                self._recount()
        self.changed(budget.short)
