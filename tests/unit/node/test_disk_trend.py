"""Health warns by the time that a disk has left."""

from collections.abc import Callable

import pytest

from broker.node.health.disk_forecast import DiskTrend
from broker.node.health.problems import MIB


def warnings(left_mib: Callable[[int], int], seconds: int) -> dict[int, str]:
    """By second."""
    trend = DiskTrend()
    found = {}
    for second in range(seconds):
        trend.note(1000 * second, left_mib(second) * MIB)
        for problem in trend.problems(1):
            found[second] = problem.reason
    return found


def test_slow_growth_is_reported_an_hour_ahead() -> None:
    found = warnings(lambda second: 5_000 - second, 5_000)
    assert found[min(found)] == "the disk is full in about 60 minutes: 3600 MiB are left, at 1.00 MiB/s"
    assert sorted(found) == list(range(1_400, 5_000))


def test_a_runaway_sender_is_reported_within_seconds_and_only_while_it_sends() -> None:
    found = warnings(lambda second: 5_000 - 100 * min(second, 20), 700)
    assert (min(found), max(found)) == (12, 23)


def test_the_warning_ends_when_space_is_freed() -> None:
    found = warnings(lambda second: 5_000 - second + (4_000 if second >= 2_000 else 0), 2_500)
    assert max(found) == 1_999


@pytest.mark.parametrize(
    "left_mib",
    [lambda second: 2_000 if second > 700 else 9_000, lambda second: 9_000 - 10 * (second % 300), lambda _: 10, lambda second: -second],
    ids=["one large file", "retention keeps up", "no growth", "full already"],
)
def test_no_warning_without_a_trend(left_mib: Callable[[int], int]) -> None:
    assert warnings(left_mib, 2_000) == {}
