"""Pauses producers while the log's entries in memory, or the batches that are not proposed yet, take too much memory."""

from __future__ import annotations

from broker.memory import MemoryAccount
from broker.network.pressure import Pressure
from raft.api import Clock
from wal.api import WalStore

PENDING_LIMIT_BYTES = 64 << 20
INTERVAL_MS = 10
"""Interval of the checks while producers are paused, or the log's memory is short. There is no event when memory becomes free."""


class MemoryWatch:
    """One per node. Called at each flush and whenever partitions take or propose batches."""

    __slots__ = ("_account", "_clock", "_pressure", "_store", "_waiting", "pending_bytes", "pending_bytes_max")

    def __init__(
        self, store: WalStore, pressure: Pressure, clock: Clock, account: MemoryAccount, pending_bytes_max: int = PENDING_LIMIT_BYTES
    ) -> None:
        """`account`: account of the log in the node's memory budget."""
        self._store = store
        self._pressure = pressure
        self._clock = clock
        self._account = account
        self._waiting = False
        self.pending_bytes = 0
        self.pending_bytes_max = pending_bytes_max

    def pending_bytes_changed(self, delta: int) -> None:
        """Count batches that are not proposed yet. Producers pause above the limit and resume below half of it."""
        self.pending_bytes += delta
        if (delta > 0) != self._pressure.paused:
            self.check()

    def check(self) -> None:
        store, pressure = self._store, self._pressure
        self._account.set(store.memory_bytes + store.overhead_bytes() + store.cached_bytes + self.pending_bytes)
        if pressure.paused:
            if not store.memory_is_short() and self.pending_bytes < self.pending_bytes_max // 2:
                pressure.set(False)
        elif store.memory_bytes > store.memory_limit_bytes or self.pending_bytes > self.pending_bytes_max:
            pressure.set(True)
        if not self._waiting and (pressure.paused or store.memory_is_short()):
            self._waiting = True
            self._clock.call_later(INTERVAL_MS, self._check_again)

    def _check_again(self) -> None:
        self._waiting = False
        self.check()
