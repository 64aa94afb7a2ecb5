"""Keeps retention from deleting the records of a topic that comes back after an absence."""

from __future__ import annotations

from broker.metadata import records as r
from broker.metadata.builder import RESOURCE_TOPIC
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_4, is_finalized
from broker.metadata.operations.draft import Draft
from broker.partition.config import TopicConfig
from chronik._kafka.pause import PAUSE_MS_MIN, RETENTION_PAUSE, Pause


def maybe_pause_retention(draft: Draft, topic: TopicImage, since_ms: int) -> None:
    """Leave the time from `since_ms` until now out of the age of the topic's records."""
    config = TopicConfig.parse(topic.configs, draft.policy.broker_settings())
    now_ms = draft.policy.wall_time_ms()
    deletes_by_age = config.deletes and config.retention_ms >= 0
    if deletes_by_age and now_ms - since_ms >= PAUSE_MS_MIN and is_finalized(draft.image, RELEASE_0_4):
        pause = config.pause.followed_by(Pause(since_ms, now_ms))
        draft.add(r.ConfigChanged(RESOURCE_TOPIC, topic.name, RETENTION_PAUSE, pause.text()))
