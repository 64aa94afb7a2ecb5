"""Scaling by load, and memory that looks like a leak."""

from __future__ import annotations

import pytest

from broker.config import WorkersConfig
from supervisor.load import PERIOD_S, PERIODS, Growth, Load, Meter, Report, Scaling

RULES = WorkersConfig(min=1, max=4, scale_up_percent=80, scale_down_percent=30, scale_checks=3, scale_pause_ms=100_000)


def cpu(shares: list[float]) -> list[Load]:
    return [Load(share) for share in shares]


def decisions(scaling: Scaling, shares: list[float], times: range) -> list[int]:
    """Times at which the number of workers should change."""
    return [now for now in times if scaling.decide(now, cpu(shares)) is not None]


def test_load_adds_a_worker_after_some_checks_and_the_next_one_after_a_pause() -> None:
    scaling = Scaling(RULES)
    assert decisions(scaling, [0.9, 0.9], range(0, 160, 10)) == [20, 120]
    decision = scaling.decide(230.0, cpu([0.9, 0.9]))
    assert decision is not None and decision.workers == 3
    assert "they used 90% of a core on average, more than 80%" in decision.reason


def test_one_quiet_check_begins_the_count_again() -> None:
    scaling = Scaling(RULES)
    assert [scaling.decide(now, cpu([share])) for now, share in enumerate((0.9, 0.9, 0.5, 0.9, 0.9))] == [None] * 5


@pytest.mark.parametrize(
    ("shares", "wanted"),
    [
        ([0.1, 0.2], 1),
        ([0.1], None),  # the minimum
        ([0.9] * 4, None),  # the maximum
        ([0.5, 0.5], None),
    ],
)
def test_limits(shares: list[float], wanted: int | None) -> None:
    scaling = Scaling(RULES)
    found = [scaling.decide(now, cpu(shares)) for now in range(3)][-1]
    assert (found.workers if found is not None else None) == wanted


def test_no_worker_is_removed_whose_load_would_be_too_much_for_the_others() -> None:
    scaling = Scaling(WorkersConfig(max=4, scale_up_percent=60, scale_down_percent=50, scale_down_checks=1))
    assert scaling.decide(0, cpu([0.45, 0.45])) is None and scaling.decide(1, cpu([0.2, 0.2])) is not None


def test_a_refused_removal_is_not_repeated_for_an_hour() -> None:
    scaling = Scaling(RULES)
    scaling.refused(0, 3)
    assert decisions(scaling, [0.1] * 3, range(0, 500, 10)) == []
    assert decisions(scaling, [0.1] * 4, range(500, 540, 10)) != []
    assert decisions(scaling, [0.1] * 3, range(3600, 3640, 10)) != []


@pytest.mark.parametrize(("load", "reason"), [(Load(0.1, response_s=1.2), "response time was 1200 ms"), (Load(0.1, queue=60), "queue length was 60")])
def test_response_time_and_queue_length_add_a_worker(load: Load, reason: str) -> None:
    decision = Scaling(WorkersConfig(max=4, scale_checks=1)).decide(0, [load, load])
    assert decision is not None and decision.workers == 3 and reason in decision.reason
    assert Scaling(WorkersConfig(max=4, scale_checks=1, scale_up_response_ms=0, scale_up_queue_length=0)).decide(0, [load]) is None


def test_no_worker_is_added_when_all_cores_are_busy() -> None:
    assert Scaling(WorkersConfig(max=4, scale_checks=1), cores=2).decide(0, cpu([0.95, 0.95])) is None


def test_without_a_maximum_no_worker_is_removed() -> None:
    assert decisions(Scaling(WorkersConfig()), [0.0, 0.0], range(10)) == []


def test_the_load_is_the_difference_of_two_reports_of_one_process() -> None:
    meter = Meter()
    meter.add(0, Report(True, 1, 10, 5.0, 10, 1.0))
    meter.add(10, Report(True, 1, 110, 10.0, 110, 21.0))
    assert meter.measure() == Load(cpu=0.5, response_s=0.2, queue=2.0)
    meter.add(20, Report(True, 2, 5, 1.0, 1, 0.1))
    assert (meter.measure(), meter.requests) == (Load(), 115)


def grow(growth: Growth, memory: list[int]) -> list[str]:
    """One value for each half of a period."""
    return [text for number, used in enumerate(memory) if (text := growth.add(number * PERIOD_S / 2, used << 20))]


def test_memory_that_only_grows_is_reported() -> None:
    growing = [100 + 20 * number for number in range(2 * PERIODS + 1)]
    assert grow(Growth(1 << 30), growing) == ["its memory has grown all the time for 60 minutes, from 100 to 300 MB"]


def test_a_cache_that_has_filled_up_is_no_leak() -> None:
    assert grow(Growth(1 << 30), [*range(100, 900, 100), *[900] * 30]) == []
    assert grow(Growth(1 << 30), list(range(100, 140))) == []  # hardly grows
