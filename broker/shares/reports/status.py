"""Decides on the coordinator what operators see of each partition of a share group: its status, and why its jobs wait. Pure.

It adds what only the coordinator knows, such as the members, to the obstacle that the leader has reported in `position`.
"""

from __future__ import annotations

from typing import NamedTuple

from broker.coordinator.groups.lag import LagStatus
from broker.coordinator.groups.share.group import ShareGroup
from broker.metadata.image import TopicImage
from broker.shares.reports.position import Position
from chronik._jobs.obstacles import Obstacle
from chronik._jobs.settings import SCHEDULE_PREFIX


class PartitionStatus(NamedTuple):
    """The status of one partition of a group."""

    status: LagStatus
    reason: str = ""
    """This is an `Obstacle`, or "" if the jobs wait only for members that are busy."""
    records: int = 0
    """The reason concerns so many jobs."""


def status_of(position: Position, group: ShareGroup | None, topic: TopicImage, is_paused: bool = False) -> PartitionStatus:
    """Return the status of a partition. The first rule that applies wins. `group` is None before its first member."""
    if position.error:
        return PartitionStatus(LagStatus.STALLED, Obstacle.NO_LEADER)
    jobs = position.jobs
    work = position.lag - (jobs.resting if jobs else 0)
    waiting = work - (jobs.locked if jobs else 0)
    if is_paused:
        return PartitionStatus(LagStatus.PAUSED, Obstacle.PAUSED, waiting) if waiting > 0 else PartitionStatus(LagStatus.PAUSED)
    is_schedule = group is not None and is_topic_of_schedule(topic, group.group_id)
    needs_readers = work > 0 or is_schedule  # only its members add the jobs of a schedule
    if needs_readers and not _has_readers(position, group, topic):
        return PartitionStatus(LagStatus.STOPPED, _why_no_readers(group, topic), work)
    is_paced = waiting > 0 and position.obstacle == Obstacle.RATE_LIMIT
    if waiting > 0 and position.obstacle and not is_paced:
        return PartitionStatus(LagStatus.STALLED if position.stalled else LagStatus.WARNING, position.obstacle, waiting)
    if jobs and position.long_running_offset >= 0 and not position.stalled:
        return PartitionStatus(LagStatus.WARNING, Obstacle.LONG_RUNNING, jobs.locked)
    if jobs and position.has_blocked_key and not position.stalled:
        return PartitionStatus(LagStatus.WARNING, Obstacle.KEY_BLOCKED, jobs.behind_key)
    if position.stalled:
        return PartitionStatus(LagStatus.STALLED)
    if is_paced:
        return PartitionStatus(LagStatus.OK, Obstacle.RATE_LIMIT, waiting)
    if jobs and jobs.behind_key and position.key_obstacle:
        return PartitionStatus(LagStatus.OK, position.key_obstacle, jobs.behind_key)
    return PartitionStatus(LagStatus.OK)


def is_topic_of_schedule(topic: TopicImage, group: str) -> bool:
    return group == topic.name and group.startswith(SCHEDULE_PREFIX)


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
