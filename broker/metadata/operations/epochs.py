"""Leader epochs of topics that take the name of a deleted one (docs/adr/0090). Pure.

Some clients remember epochs by the topic's name, and ignore leaders with a lower one. So the epochs of a name never fall.
"""

from __future__ import annotations

from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_3, is_finalized
from broker.metadata.operations.draft import Draft
from broker.metadata.records import OTHER_NAMES, EpochsRetired
from broker.metadata.terms import term_after

UNSEEN_ELECTIONS = 10
"""Clients may know of elections that the controller has not heard of yet."""
FIRST_EPOCH_MAX = 1 << 30
"""Kafka's epochs have 31 bits. A name that has come so far begins again."""


def retire_epochs(draft: Draft, topic: TopicImage) -> None:
    """Remember the epochs of a topic that is being deleted."""
    if is_finalized(draft.image, RELEASE_0_3):
        draft.add(EpochsRetired(topic.name, topic.topic_id, next_epoch(draft, topic)))


def next_epoch(draft: Draft, topic: TopicImage) -> int:
    """An epoch above all that clients know of the topic."""
    epochs = [draft.policy.leader_epoch(partition.group_id) for partition in topic.partitions]
    epoch = max(topic.first_epoch, *epochs) + UNSEEN_ELECTIONS
    is_any_unknown = min(epochs) <= 0  # no leader has announced itself since this node started
    if is_any_unknown:
        now_ms = draft.policy.wall_time_ms()
        epoch = term_after(epoch, now_ms, now_ms)
    return epoch % FIRST_EPOCH_MAX


def first_epoch(image: MetadataImage, name: str, topic_id: bytes) -> int:
    """The lowest epoch for a topic that is created or restored; 0 if no other topic has had the name since."""
    retired = image.retired_epochs.get(name) or image.retired_epochs.get(OTHER_NAMES)
    return 0 if retired is None or retired.topic_id == topic_id else retired.next_epoch
