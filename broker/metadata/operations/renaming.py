"""Renames the topic that a restore replaces, and gives it its name back (docs/adr/0125). Pure."""

from __future__ import annotations

from dataclasses import replace

from broker.metadata import records as r
from broker.metadata.image import TopicImage
from broker.metadata.operations.draft import Draft
from broker.metadata.operations.epochs import first_epoch, next_epoch, retire_epochs
from broker.metadata.topic_names import check_topic_collision, check_topic_name
from chronik._kafka.errors import ErrorCode, KafkaError


def check_replaceable(topic: TopicImage) -> None:
    """Raises KafkaError."""
    if topic.origin is not None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{topic.name} belongs to mirror {topic.origin.mirror}, so a restore cannot replace it.")
    if topic.restoring:
        raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"{topic.name} is being restored already.")
    if topic.replaced:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{topic.name} was replaced itself, and can only be read or deleted.")


def rename(draft: Draft, topic: TopicImage, name: str, replaced: bool) -> None:
    """Raises KafkaError if the name is not free. Its leader epochs rise, so that consumers that fetch by its id ask for metadata again."""
    check_topic_name(name)
    check_topic_collision(name, draft.image.topics, draft.by_folded_name)
    epoch = max(next_epoch(draft, topic), first_epoch(draft.image, name, topic.topic_id))
    record = r.TopicRenamed(topic.topic_id, name, topic.name, draft.policy.wall_time_ms(), replaced, epoch)
    retire_epochs(draft, replace(topic, first_epoch=epoch))
    draft.add(record)
