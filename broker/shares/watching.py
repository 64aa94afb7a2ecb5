"""Judges the partitions of a share group for the admin API and the metrics: their status, and what keeps their jobs waiting. Pure."""

from __future__ import annotations

from typing import NamedTuple

from broker.coordinator.groups.lag import LagStatus
from broker.coordinator.groups.share.group import ShareGroup
from broker.metadata.image import TopicImage
from broker.shares.jobs import Position
from chronik._jobs.obstacles import Obstacle
from chronik._jobs.settings import SCHEDULE_PREFIX


class Stillness:
    """Measures for how long a counter has stood still while it should grow."""

    def __init__(self) -> None:
        self._count: int | None = None
        self._since_ms = 0

    def measure(self, count: int, should_grow: bool, now_ms: int) -> int:
        if count != self._count or not should_grow:
            self._since_ms = now_ms
        self._count = count if should_grow else None
        return now_ms - self._since_ms


class Judgement(NamedTuple):
    """`reason`: an `Obstacle`, or "" if the jobs wait only for members that are busy. `records`: how many it concerns."""

    status: LagStatus
    reason: str = ""
    records: int = 0


def judge(position: Position, group: ShareGroup | None, topic: TopicImage, is_paused: bool = False) -> Judgement:
    """`group`: None before its first member."""
    if position.error:
        return Judgement(LagStatus.STALLED, Obstacle.NO_LEADER)
    jobs = position.jobs
    work = position.lag - (jobs.resting if jobs else 0)
    waiting = work - (jobs.locked if jobs else 0)
    if is_paused:
        return Judgement(LagStatus.PAUSED, Obstacle.PAUSED, waiting) if waiting > 0 else Judgement(LagStatus.PAUSED)
    is_schedule = group is not None and group.group_id == topic.name and topic.name.startswith(SCHEDULE_PREFIX)
    needs_readers = work > 0 or is_schedule  # only its members add the jobs of a schedule
    if needs_readers and not _has_readers(position, group, topic):
        return Judgement(LagStatus.STOPPED, _why_no_readers(group, topic), work)
    is_paced = waiting > 0 and position.obstacle == Obstacle.RATE_LIMIT
    if waiting > 0 and position.obstacle and not is_paced:
        return Judgement(LagStatus.STALLED if position.stalled else LagStatus.WARNING, position.obstacle, waiting)
    if jobs and position.long_running_offset >= 0 and not position.stalled:
        return Judgement(LagStatus.WARNING, Obstacle.LONG_RUNNING, jobs.locked)
    if jobs and position.has_blocked_key and not position.stalled:
        return Judgement(LagStatus.WARNING, Obstacle.KEY_BLOCKED, jobs.behind_key)
    if position.stalled:
        return Judgement(LagStatus.STALLED)
    if is_paced:
        return Judgement(LagStatus.OK, Obstacle.RATE_LIMIT, waiting)
    if jobs and jobs.behind_key and position.key_obstacle:
        return Judgement(LagStatus.OK, position.key_obstacle, jobs.behind_key)
    return Judgement(LagStatus.OK)


def _has_readers(position: Position, group: ShareGroup | None, topic: TopicImage) -> bool:
    """Celery's workers also read when a full group does not list them. Their locks show that."""
    if group is None:
        return False
    has_locks = position.jobs is not None and position.jobs.locked > 0
    return group.has_subscribers(topic.name) or (group.is_full and has_locks)


def _why_no_readers(group: ShareGroup | None, topic: TopicImage) -> Obstacle:
    if group is not None and group.is_full:
        return Obstacle.MEMBER_LIMIT
    return Obstacle.NO_MEMBERS if group is not None and topic.topic_id in group.topics else Obstacle.NEVER_READ
