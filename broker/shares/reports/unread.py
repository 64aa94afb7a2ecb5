"""Finds the partitions whose records are jobs of a share group before it has begun to read them. Pure.

These are the partitions that were added to a topic of the group, and all of a topic that names the group in its setting `share.group.id`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from broker.coordinator.groups.share.group import ShareGroup
from broker.metadata.image import MetadataImage, TopicImage
from broker.settings.share_groups import TOPIC_GROUP
from broker.shares.base.topics import named_group
from broker.shares.reports.position import Position


def topics_by_named_group(image: MetadataImage) -> Mapping[str, list[TopicImage]]:
    return _by_named_group(image.topics.values())


def deleted_topics_by_named_group(image: MetadataImage) -> Mapping[str, list[TopicImage]]:
    """These can be restored, and would then have jobs of the group again."""
    return _by_named_group(one.topic for one in image.trash.values())


def _by_named_group(topics: Iterable[TopicImage]) -> Mapping[str, list[TopicImage]]:
    found: dict[str, list[TopicImage]] = {}
    for topic in topics:
        if TOPIC_GROUP in topic.configs and named_group(topic):
            found.setdefault(named_group(topic), []).append(topic)
    return found


def topics_of(group: ShareGroup | None, named: Iterable[TopicImage]) -> list[TopicImage]:
    """Return the topics that the group has used, and those that name it. `group` is None before its first member."""
    used = [] if group is None else group.existing_topics()
    return list({topic.topic_id: topic for topic in (*used, *named)}.values())


def has_unread_jobs(group_id: str, group: ShareGroup | None, topic: TopicImage, index: int) -> bool:
    return _was_added(group, topic, index) or named_group(topic) == group_id


def _was_added(group: ShareGroup | None, topic: TopicImage, index: int) -> bool:
    used = None if group is None else group.topics.get(topic.topic_id)
    return used is not None and index >= used[1]


def with_unread(position: Position, group_id: str, group: ShareGroup | None, topic: TopicImage, index: int) -> Position:
    """Return the position at which the group will begin, if that is certain. Otherwise return `position` itself."""
    jobs = position.jobs
    if position.lag >= 0 or jobs is None:
        return position
    if not has_unread_jobs(group_id, group, topic, index):
        return position
    jobs = msgspec.structs.replace(jobs, lost=jobs.lost if _was_added(group, topic, index) else 0)
    return msgspec.structs.replace(position, start_offset=position.end_offset - jobs.due, lag=jobs.due, jobs=jobs)
