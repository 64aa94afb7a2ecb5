"""Back-pressure on producers by the memory of the log and of pending batches."""

from __future__ import annotations

import pytest

from broker.memory import MemoryBudget
from broker.network.pressure import Pressure
from broker.replicas.memory import INTERVAL_MS, PENDING_LIMIT_BYTES, MemoryWatch
from tests.clock import ManualClock


class Store:
    def __init__(self) -> None:
        self.memory_bytes, self.memory_limit_bytes, self.cached_bytes = 0, 100, 0
        self.overhead = 0

    def overhead_bytes(self) -> int:
        return self.overhead

    def memory_is_short(self) -> bool:
        return self.memory_bytes >= 75


@pytest.fixture
def store() -> Store:
    return Store()


def test_producers_pause_while_log_memory_is_short(store: Store) -> None:
    clock, pressure = ManualClock(), Pressure()
    watch = MemoryWatch(store, pressure, clock, MemoryBudget(1 << 40).account("log"))  # type: ignore[arg-type]
    store.memory_bytes = 101
    watch.check()
    watch.check()
    assert pressure.paused and clock.pending_timers == 1
    store.memory_bytes = 75
    clock.advance(INTERVAL_MS)
    assert pressure.paused, "memory is still short"
    store.memory_bytes = 74
    clock.advance(INTERVAL_MS)
    assert not pressure.paused and clock.pending_timers == 0
    assert pressure.times_paused == 1


def test_producers_pause_while_too_many_batches_are_pending(store: Store) -> None:
    pressure = Pressure()
    watch = MemoryWatch(store, pressure, ManualClock(), MemoryBudget(1 << 40).account("log"))  # type: ignore[arg-type]
    watch.pending_bytes_changed(PENDING_LIMIT_BYTES + 1)
    assert pressure.paused
    watch.pending_bytes_changed(-PENDING_LIMIT_BYTES // 2)
    assert pressure.paused
    watch.pending_bytes_changed(-PENDING_LIMIT_BYTES // 2)
    assert not pressure.paused


def test_the_log_cache_and_the_overhead_of_entries_count_against_the_budget(store: Store) -> None:
    budget = MemoryBudget(1 << 40)
    store.memory_bytes, store.cached_bytes, store.overhead = 10, 20, 40
    MemoryWatch(store, Pressure(), ManualClock(), budget.account("log")).check()  # type: ignore[arg-type]
    assert budget.used_bytes == 70


def test_memory_that_is_freed_after_the_last_flush_leaves_the_budget(store: Store) -> None:
    budget, clock = MemoryBudget(1 << 40), ManualClock()
    store.memory_bytes = 99
    MemoryWatch(store, Pressure(), clock, budget.account("log")).check()  # type: ignore[arg-type]
    store.memory_bytes = 10
    clock.advance(INTERVAL_MS)
    assert budget.used_bytes == 10 and not clock.pending_timers
