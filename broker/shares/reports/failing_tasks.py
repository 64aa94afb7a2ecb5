"""Finds the tasks of a group that always fail, from the streaks that the leaders of its partitions report. Pure.

Only jobs that have failed for good count, so a task that retries and then succeeds is never among them. A success in any partition of a topic
ends the task's streaks in all of them.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from broker.partition.share_failures import Streak
from broker.shares.base.problems import GroupProblem
from broker.shares.reports.position import Position
from broker.shares.reports.trend import FAILING_MS

JOBS_MIN = 5
"""A task always fails when so many jobs in a row have failed, and none has succeeded for `FAILING_MS`."""
QUIET_MS_MIN = 3_600_000
"""It has stopped failing after this time without a failure, or after twice the mean time between its failures if that is longer."""
TASKS_MAX = 20
"""A group reports the tasks with the most failures."""


class FailingTask(msgspec.Struct, frozen=True):
    """A task whose last `jobs` have all failed, since `since_ms`. `exception` is that of the last one."""

    topic: str
    task: str
    exception: str
    jobs: int
    since_ms: int

    def problem(self, group: str) -> GroupProblem:
        reason = f"task {self.task} in {self.topic} has failed {self.jobs:,} times in a row, the last time with {self.exception}"
        return GroupProblem("task_always_fails", reason, f"correct the task; see chronik jobs {shlex.quote(group)}", self.topic)


def failing_tasks(positions: Mapping[tuple[str, int], Position], wall_ms: int) -> tuple[FailingTask, ...]:
    by_topic: dict[str, list[Position]] = {}
    for (topic, _), position in positions.items():
        by_topic.setdefault(topic, []).append(position)
    found = [
        FailingTask(topic, task, streak.exception.replace(f" in {task}", "", 1), streak.jobs, streak.first_ms)
        for topic, own in by_topic.items()
        for task, streak in _unbroken_streaks(own)
        if _always_fails(streak, wall_ms)
    ]
    found.sort(key=lambda one: (-one.jobs, one.topic, one.task))
    return tuple(found[:TASKS_MAX])


def _unbroken_streaks(positions: Sequence[Position]) -> Iterator[tuple[str, Streak]]:
    """Yield the streak of each task in a whole topic."""
    by_task: dict[str, list[Streak]] = {}
    for position in positions:
        for task, streak in position.streaks.items():
            by_task.setdefault(task, []).append(streak)
    for task, streaks in by_task.items():
        success_ms = max(position.successes.get(task, 0) for position in positions)
        unbroken = [one for one in streaks if one.first_ms >= success_ms]
        if unbroken:
            yield task, _joined(unbroken)


def _joined(streaks: Sequence[Streak]) -> Streak:
    latest = max(streaks, key=lambda one: one.last_ms)
    first_ms = min(one.first_ms for one in streaks)
    return Streak(first_ms, latest.last_ms, sum(one.attempts for one in streaks), sum(one.jobs for one in streaks), latest.exception)


def _always_fails(streak: Streak, wall_ms: int) -> bool:
    if streak.jobs < JOBS_MIN or wall_ms - streak.first_ms < FAILING_MS:
        return False
    mean_gap_ms = (streak.last_ms - streak.first_ms) // (streak.attempts - 1)
    return wall_ms - streak.last_ms < max(QUIET_MS_MIN, 2 * mean_gap_ms)
