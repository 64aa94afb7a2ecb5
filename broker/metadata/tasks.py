"""Long work that `__meta` remembers, so that it outlives the command and the node that began it. Its leader carries it out (`node.task_runner`).

| kind | work |
|---|---|
| reassign | give partitions the planned replicas |
| rebalance | the same, planned by `metadata.balance` |
| decommission | the same for everything on a node, then remove the node |
| replace | rebuild the replicas of a node that stays away on others (`metadata.replacement`); the node remains a member |
| restart | restart nodes one after the other |
| restore | fill a new topic from a backup (`metadata.restores`); it runs beside other tasks, and its progress is in the topic's logs |

Progress follows from the metadata image, so every node shows the same, and a new leader continues where the old one stopped. Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from broker.metadata.image import MetadataImage, PartitionImage, TaskImage
from broker.metadata.records import PartitionMove
from broker.settings import int_setting
from broker.settings.broker import MOVE_RATE
from broker.settings.definition import LONG_MAX
from wal.entry import GroupId

REASSIGN, REBALANCE, DECOMMISSION, REPLACE, RESTART = "reassign", "rebalance", "decommission", "replace", "restart"
RESTORE = "restore"
RUNNING, DONE, FAILED, CANCELLED = "running", "done", "failed", "cancelled"
AT_A_TIME = 10
AT_A_TIME_MAX = 1_000


class Step(Enum):
    """State of one move. DONE also if the partition was deleted, or if somebody has given it other replicas meanwhile."""

    WAITING = 0
    MOVING = 1
    DONE = 2


def partition_of(image: MetadataImage, move: PartitionMove) -> PartitionImage | None:
    topic = image.topics_by_id.get(move.topic_id)
    return topic.partitions[move.partition] if topic is not None and move.partition < len(topic.partitions) else None


def step_of(image: MetadataImage, move: PartitionMove) -> Step:
    partition = partition_of(image, move)
    if partition is None:
        return Step.DONE
    if partition.replicas == move.replicas:
        return Step.MOVING if partition.original or partition.leaving else Step.DONE
    return Step.WAITING if partition.replicas == move.current else Step.DONE


def running_task(image: MetadataImage) -> TaskImage | None:
    """The one task that moves partitions or restarts nodes."""
    return next((task for task in image.tasks.values() if task.state == RUNNING and task.kind != RESTORE), None)


def drained_node(image: MetadataImage) -> int | None:
    """The node that is being decommissioned, once it has no replicas."""
    task = running_task(image)
    if task is None or task.kind != DECOMMISSION:
        return None
    partitions = (one for topic in image.topics.values() for one in topic.partitions)
    return None if any(task.node_id in (*one.replicas, *one.original, *one.leaving) for one in partitions) else task.node_id


def default_rate(settings: Mapping[str, object]) -> int:
    """`bytes_per_second` of a task for which nobody has chosen it."""
    rate = int_setting(settings, MOVE_RATE)
    return rate if rate < LONG_MAX else 0


def limited_copies(image: MetadataImage) -> dict[GroupId, tuple[int, ...]]:
    """The partitions that the running task moves at a limited rate, with the nodes that get new replicas."""
    task = running_task(image)
    if task is None or not task.bytes_per_second:
        return {}
    moving = (partition_of(image, move) for move in task.moves if step_of(image, move) is Step.MOVING)
    return {partition.group_id: partition.adding for partition in moving if partition is not None}


class Progress(NamedTuple):
    done: int
    total: int
    unit: str


def progress_of(image: MetadataImage, task: TaskImage) -> Progress:
    unit = {RESTART: "nodes", RESTORE: "offsets"}.get(task.kind, "partitions")
    if task.state != RUNNING:
        return Progress(task.done, task.total, unit)
    if task.restoration is not None:
        return Progress(0, task.restoration.offsets, unit)
    if task.kind == RESTART:
        return Progress(len(task.restarts) - len(not_restarted(image, task)), len(task.restarts), unit)
    return Progress(sum(step_of(image, move) is Step.DONE for move in task.moves), len(task.moves), unit)


def not_restarted(image: MetadataImage, task: TaskImage) -> list[int]:
    """Nodes that have not registered again since the task began. Removed ones do not count."""
    return [node for node, incarnation in task.restarts if node in image.brokers and image.brokers[node].incarnation <= incarnation]
