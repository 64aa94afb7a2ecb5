"""Back-pressure on producers by the memory of the log and of pending batches."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from broker.io.allocator import MIB, other_bytes_max
from broker.memory import OTHER, MemoryBudget
from broker.network.pressure import Pressure
from broker.partition.read_cache import ReadCache
from broker.replicas.memory import INTERVAL_MS, LOG, PENDING_LIMIT_BYTES, READ_CACHE, CacheShrinker, MemoryWatch
from tests.support.clock import ManualClock
from wal.entry import Entry, EntryKind, GroupId
from wal.logs.log_cache import LogCache


class Store:
    def __init__(self) -> None:
        self.memory_bytes, self.memory_limit_bytes, self.cache = 0, 100, LogCache(1 << 30)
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


def test_a_starved_node_pauses_producers_and_then_follows_its_memory_again(store: Store) -> None:
    clock, pressure = ManualClock(), Pressure()
    watch = MemoryWatch(store, pressure, clock, MemoryBudget(1 << 40).account("log"))  # type: ignore[arg-type]
    watch.set_starved(True)
    assert pressure.paused and clock.pending_timers == 0
    store.memory_bytes = 101
    watch.set_starved(False)
    assert pressure.paused
    store.memory_bytes = 0
    clock.advance(INTERVAL_MS)
    assert not pressure.paused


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
    store.memory_bytes, store.cache.size_bytes, store.overhead = 10, 20, 40
    MemoryWatch(store, Pressure(), ManualClock(), budget.account("log")).check()  # type: ignore[arg-type]
    assert budget.used_bytes == 70


def test_memory_that_is_freed_after_the_last_flush_leaves_the_budget(store: Store) -> None:
    budget, clock = MemoryBudget(1 << 40), ManualClock()
    store.memory_bytes = 99
    MemoryWatch(store, Pressure(), clock, budget.account("log")).check()  # type: ignore[arg-type]
    store.memory_bytes = 10
    clock.advance(INTERVAL_MS)
    assert budget.used_bytes == 10 and not clock.pending_timers


@pytest.mark.interpreted("caches a stand-in for a log")
@pytest.mark.parametrize(("budget_mib", "keeps_caches"), [(128, False), (256, False), (1_024, True)])
def test_memory_that_an_idle_node_keeps_does_not_leave_the_budget_short(store: Store, budget_mib: int, keeps_caches: bool) -> None:
    """Consumers would get no records."""
    budget, clock = MemoryBudget(budget_mib * MIB), ManualClock()
    watch = MemoryWatch(store, Pressure(), clock, budget.account(LOG))  # type: ignore[arg-type]
    read_cache = ReadCache(1 << 30, budget.account(READ_CACHE).add)
    budget.subscribe(CacheShrinker(budget, (store.cache, read_cache), watch.check, clock).changed)
    budget.account(OTHER).set(other_bytes_max(budget))
    store.overhead = 48 * MIB + budget.limit_bytes // 16  # the most that is not written to segments
    cached = budget.part(32 * MIB)
    store.cache.add(Mock(), 1, cached)
    read_cache.put(GroupId(bytes(20)), [Entry(1, 1, EntryKind.DATA, (bytes(cached),), cached, 0, 0, 1)])
    watch.check()
    assert not budget.nearly_used_up
    budget.account("clients").set(budget.free_bytes)
    clock.advance(1_000)
    budget.account("clients").set(MIB)
    clock.advance(1_000)
    assert not budget.short and not clock.pending_timers
    assert bool(store.cache.size_bytes) == bool(read_cache.size_bytes) == keeps_caches
