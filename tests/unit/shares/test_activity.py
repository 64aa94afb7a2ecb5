"""The activity of a share group, for the console's lists."""

from broker.shares.delivery.counts import JobCounts
from broker.shares.reports.activity import RECENT_MS, Activity, activity_of
from broker.shares.reports.trend import Point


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
