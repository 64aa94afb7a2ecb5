"""The activity of a share group, for the console's lists."""

import pytest

from broker.shares.delivery.counts import JobCounts
from broker.shares.reports.activity import RECENT_MS, Activity, activity_of
from broker.shares.reports.position import Position
from broker.shares.reports.trend import Point, Trend


def test_partitions_are_added_up_by_topic():
    partitions = [("orders", JobCounts(due=2, retrying=1, failed=3)), ("orders", JobCounts(locked=1, failed=1)), ("mails", JobCounts(dying=1))]
    assert activity_of(partitions, ()).topics == {
        "orders": {"unfinished": 3, "running": 1, "retrying": 1, "dying": 0, "failed_attempts": 4},
        "mails": {"unfinished": 1, "running": 0, "retrying": 0, "dying": 1, "failed_attempts": 0},
    }


def test_failures_before_the_last_minute_are_not_recent():
    history = [Point(0, 0, 0, 0), Point(5_000, 1, 7, 0), Point(30_000, 3, 7, 0), Point(5_000 + RECENT_MS, 4, 7, 0)]
    assert activity_of((), history) == Activity({}, recent_done=3, recent_failed=0)


def test_a_history_of_less_than_a_minute_counts_in_full():
    assert activity_of((), [Point(0, 0, 0, 0), Point(5_000, 1, 7, 0)]) == Activity({}, recent_done=1, recent_failed=7)


@pytest.mark.parametrize(("done", "failed", "expected"), [(100, 2, True), (101, 2, False), (100, 1, False)])
def test_failures_without_a_success_show_at_the_next_observation(done, failed, expected):
    history = [Point(0, 0, 0, 0), Point(5_000, 100, 1, 0), Point(10_000, done, failed, 0), Point(15_000, done, failed, 0)]
    assert activity_of((), history).has_only_failures is expected


@pytest.mark.parametrize(
    ("observations", "charted"),
    [
        pytest.param([(0, 0, 0), (0, 2, 2), (2, 2, 0)], [0, 0, 0], id="repeated, and then finished"),
        pytest.param([(0, 0, 0), (2, 0, 0), (2, 2, 0)], [0, 0, 0], id="finished, and then repeated"),
        pytest.param([(0, 0, 0), (5, 0, 0), (5, 1, 1), (7, 1, 0)], [0, 5, 5, 6], id="among successes"),
        pytest.param([(0, 0, 0), (0, 3, 0), (2, 3, 0)], [0, 0, 2], id="finished before the chart began"),
    ],
)
def test_a_retry_of_celery_is_no_success_when_an_observation_divides_it(observations, charted):
    trend = Trend()
    for number, (done, repeated, locked) in enumerate(observations):
        position = Position(lag=1, jobs=JobCounts(done=done, locked=locked), repeated=repeated)
        trend.observe({("tasks", 0): position}, 5_000 * number, 5_000 * number)
    assert [point.done for point in trend.points()] == charted
