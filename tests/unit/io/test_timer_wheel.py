"""Timer wheel: entries are never early and at most one tick late; cancelled ones are released."""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.io.timer_wheel import TimerWheel
from broker.network.stats import LATENCY_BUCKETS, ApiStats
from tests.support.clock import ManualClock

TICK_MS = 10


@given(st.lists(st.tuples(st.integers(0, 500) | st.integers(0, 20_000), st.integers(0, 300), st.booleans()), max_size=40))
def test_entries_run_once_and_at_most_one_tick_late(steps: list[tuple[int, int, bool]]) -> None:
    """Entries are added while time passes; some are cancelled at once."""
    clock = ManualClock()
    wheel = TimerWheel(clock, TICK_MS)
    due: dict[int, int] = {}
    came: dict[int, int] = {}

    def entry(number: int) -> Callable[[], None]:
        def run() -> None:
            assert number not in came
            came[number] = clock.now_ms()

        return run

    for number, (delay_ms, pause_ms, cancel) in enumerate(steps):
        one = entry(number)
        slot = wheel.add(delay_ms, one)
        if cancel:
            slot.pop(one, None)
        else:
            due[number] = clock.now_ms() + delay_ms
        clock.advance(pause_ms)
    clock.advance(21_000)
    assert came.keys() == due.keys()
    for number, time_ms in due.items():
        assert time_ms <= came[number] <= time_ms + TICK_MS
    assert len(wheel) == 0


def test_an_entry_may_cancel_others_and_add_new_ones() -> None:
    clock = ManualClock()
    wheel = TimerWheel(clock, TICK_MS)
    ran: list[str] = []

    class Entry:
        def __init__(self, name: str) -> None:
            self.name = name

        def __call__(self) -> None:
            ran.append(self.name)
            for other in entries:
                slot.pop(other, None)
            if len(ran) < 3:
                wheel.add(5, Entry("again"))

    entries = [Entry("a"), Entry("b")]
    slot = wheel.add(5, entries[0])
    wheel.add(5, entries[1])
    clock.advance(100)
    assert len(ran) == 3
    assert ran[1:] == ["again", "again"]


def test_an_empty_wheel_sets_no_timer() -> None:
    clock = ManualClock()
    wheel = TimerWheel(clock, TICK_MS)
    wheel.add(5, lambda: None)
    clock.advance(100)
    assert clock.pending_timers == 0


def test_latency_buckets_are_powers_of_two() -> None:
    api = ApiStats("x")
    for us in (0, 1, 2, 3, 4, 1 << 40):
        api.observe(us * 1000)
    assert api.latency_buckets[:4] == [1, 1, 2, 1]
    assert api.latency_buckets[LATENCY_BUCKETS - 1] == 1


def test_an_exception_in_one_entry_does_not_stop_the_others(caplog: pytest.LogCaptureFixture) -> None:
    clock = ManualClock()
    wheel = TimerWheel(clock)
    called: list[int] = []

    def fail() -> None:
        raise ZeroDivisionError

    wheel.add(100, fail)
    for number in range(20):
        wheel.add(100, partial(called.append, number))
    clock.advance(200)
    assert sorted(called) == list(range(20))
    assert len([record for record in caplog.records if record.exc_info and record.exc_info[0] is ZeroDivisionError]) == 1


def test_short_timeouts_before_a_long_one_leave_no_wake_ups_behind() -> None:
    clock = ManualClock()
    wheel = TimerWheel(clock)
    wheel.add(2**31 - 1, lambda: None)
    for _ in range(1_000):
        wheel.add(20, lambda: None)
        clock.advance(100)
    assert clock.pending_timers == 1


@pytest.mark.slow
def test_cancelled_entries_leave_no_memory_behind() -> None:
    clock = ManualClock()
    wheel = TimerWheel(clock)
    called: list[int] = []
    wheel.add(60_000, partial(called.append, 1))
    tracemalloc.start()
    for number in range(20_000):
        wheel.add(2**31 - TICK_MS * number, print).pop(print)
    kept_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert kept_bytes < 500_000
    clock.advance(60_000 + TICK_MS)
    assert called == [1] and clock.pending_timers == 0
