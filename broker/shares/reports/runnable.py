"""Counts the jobs of one topic that more workers would help with, for the metric by which they are scaled. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from broker.shares.reports.position import Position
from chronik._jobs.limits import Rate
from chronik._jobs.obstacles import Obstacle

_LET_JOBS_BEGIN = ("", Obstacle.DEAD_LETTER_TOPIC)
"""With any other obstacle, a further worker would get no job of the partition."""


def runnable_jobs(positions: Sequence[Position], rate: Rate | None, is_paused: bool) -> int:
    """Return the jobs that workers hold, and those that a further worker could begin.

    While due jobs only wait, one of them counts. Otherwise the last worker would be stopped, and nobody would take it when its time has come.
    """
    locked = sum(one.jobs.locked for one in positions if one.jobs is not None)
    if is_paused:
        return locked
    offered = sum(_offered(one) for one in positions if one.obstacle in _LET_JOBS_BEGIN)
    if rate is not None:
        is_used_up = any(one.obstacle == Obstacle.RATE_LIMIT for one in positions)
        in_a_second = rate.burst + 1000 * rate.jobs // rate.period_ms
        offered = 0 if is_used_up else min(offered, in_a_second)
    has_due_jobs = any(one.jobs is not None and one.jobs.due for one in positions)
    return max(locked + offered, int(has_due_jobs))


def _offered(position: Position) -> int:
    return 0 if position.jobs is None else position.jobs.due - position.beyond_slots
