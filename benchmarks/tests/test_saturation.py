"""Latencies beyond saturation are detected, and never shown as times."""

from __future__ import annotations

import pytest

from benchmarks.comparison import report
from benchmarks.results import Figure
from benchmarks.saturation import SATURATED, is_saturated, reported
from benchmarks.tests.support import results, rounds

WORKLOAD = "latency"


@pytest.mark.parametrize(
    ("taken", "sending_s", "saturated"),
    [
        pytest.param([0.3] * 600, 6, False, id="slow but steady"),
        pytest.param([0.002] * 200 + [1.5] * 150 + [0.002] * 250, 6, False, id="a stall"),
        pytest.param([0.002] * 450 + [1.5] * 150, 6, False, id="a stall at the end"),
        pytest.param([number / 1000 for number in range(600)], 6, True, id="growing backlog"),
        pytest.param([2.0] * 600, 6, True, id="full buffer"),
        pytest.param([0.002] * 600, 7, True, id="client misses the rate"),
        pytest.param([], 6, True, id="no acknowledgement"),
    ],
)
def test_saturation(taken, sending_s, saturated):
    assert is_saturated(taken, 6, sending_s) == saturated


def test_a_result_without_the_flag_is_judged_by_its_median():
    values = {"p50_ms": 4000, "p99_ms": 9000, "cpu_percent": 180}
    assert [reported(values, metric) for metric in values] == [SATURATED, SATURATED, 180]


def test_one_saturated_round_shows_in_the_range():
    found = results(*rounds("chronik", WORKLOAD, "p99_ms", 3, 5), Figure("chronik", WORKLOAD, 2, {"p99_ms": 900, "saturated": True}))
    assert "5.00 (3.00–saturated)" in report.text(found)


def test_a_saturated_system_has_no_time_and_no_ratio():
    found = results(*rounds("chronik", WORKLOAD, "p99_ms", 3), Figure("other", WORKLOAD, 0, {"p99_ms": 900, "saturated": True}))
    assert "900" not in report.text(found)
    assert "0.00" not in report.text(found)
