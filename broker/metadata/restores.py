"""Queries about the topics that are being restored from a backup (docs/adr/0104). Pure.

Such a topic is created in the same entry as its task, and is `restoring` for as long as the task runs. The entry that ends the task opens the topic
to clients, or deletes it. A topic that it replaces is renamed in the first entry, and gets its name back in the one that deletes its successor.
"""

from __future__ import annotations

from dataclasses import replace

from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.records import Restoration
from broker.settings.definition import LONG_MAX
from chronik._kafka.errors import ErrorCode, KafkaError

RESTORES_MAX = 16
AT_A_TIME = 4
AT_A_TIME_MAX = 16
"""Partitions of one restore that a node fills side by side."""


def running_restores(image: MetadataImage) -> dict[int, Restoration]:
    """By task id."""
    return {task.task_id: task.restoration for task in image.tasks.values() if task.restoration is not None}


def is_whole(image: MetadataImage, topic: TopicImage) -> bool:
    """Whether the restore of this topic has begun to set the positions of groups, and so can no longer be given up."""
    return any(one.whole and one.topic_id == topic.topic_id for one in running_restores(image).values())


def backups_in_use(image: MetadataImage) -> set[int]:
    """The numbers of the backups that restores are reading. They must stay whole."""
    return {restoration.number for restoration in running_restores(image).values()}


def without_restoring(image: MetadataImage) -> MetadataImage:
    """The image as a backup saves it: a topic that is not whole yet must never come back as if it were.

    The topic that it replaces is saved under its own name, as long as a cancel would bring it back.
    """
    restores = running_restores(image)
    if not restores:
        return image
    undecided = (one for one in restores.values() if not one.whole and one.topic_id in image.topics_by_id)
    names = {one.replaced_id: image.topics_by_id[one.topic_id].name for one in undecided}
    whole = [
        replace(topic, name=names[topic.topic_id], replaced=False, being_copied=False) if topic.topic_id in names else topic
        for topic in image.topics.values()
        if not topic.restoring
    ]
    return replace(
        image,
        topics={topic.name: topic for topic in whole},
        topics_by_id={topic.topic_id: topic for topic in whole},
        tasks={task_id: task for task_id, task in image.tasks.items() if task_id not in restores},
    )


def check_pace(at_a_time: int, bytes_per_second: int) -> None:
    """Raises KafkaError."""
    if not 0 < at_a_time <= AT_A_TIME_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"A node cannot restore {at_a_time} partitions at a time; write 1 to {AT_A_TIME_MAX}.")
    if not 0 <= bytes_per_second <= LONG_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{bytes_per_second} bytes per second are not possible; write 0 for no limit.")
