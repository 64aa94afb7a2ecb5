"""Operations on deleted topics that can be restored: for clients they do not exist, but brokers keep their data (`MetadataImage.trash`).

The time is over when the leader of `__meta` says so (`node.deleted_topics`). Only the record TopicDeleted lets brokers delete files.
"""

from __future__ import annotations

from broker.metadata import records as r
from broker.metadata.builder import RESOURCE_TOPIC
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_7, TRASH, check_finalized
from broker.metadata.operations.draft import Draft, OperationResult
from broker.metadata.operations.epochs import first_epoch, retire_epochs
from broker.metadata.operations.operation import OperationBase
from broker.metadata.operations.pauses import maybe_pause_retention
from broker.metadata.topic_names import check_topic_collision
from chronik._kafka.errors import ErrorCode, KafkaError

KEPT_PARTITIONS_MAX = 1_000
"""Of all deleted topics together: their replicas need memory. The oldest are deleted first, and larger topics at once."""


def delete_data(draft: Draft, topic: TopicImage) -> None:
    """All registered brokers must confirm: former replicas may still have data after a reassignment."""
    draft.add(r.TopicDeleted(topic.topic_id, topic.name, len(topic.partitions), tuple(sorted(draft.image.brokers))))


def trash(draft: Draft, topic: TopicImage, spared: bytes = b"") -> bool:
    """Delete a topic for clients and keep its data. Returns False if nothing may be kept. `spared`: id of a deleted topic that makes no room."""
    image, size = draft.image, len(topic.partitions)
    known = image.feature_level >= TRASH or all(broker.feature_level >= TRASH for broker in image.brokers.values())
    if draft.policy.keep_deleted_ms() <= 0 or topic.internal or topic.restoring or size > KEPT_PARTITIONS_MAX or not known:
        return False
    others = [one for topic_id, one in image.trash.items() if topic_id != spared]
    kept = sum(len(one.topic.partitions) for one in others)
    for one in others:
        if kept + size <= KEPT_PARTITIONS_MAX:
            break
        kept -= len(one.topic.partitions)
        delete_data(draft, one.topic)
    draft.use_level(TRASH)
    draft.add(r.TopicTrashed(topic.topic_id, topic.name, draft.policy.wall_time_ms()))
    return True


class RestoreTopic(OperationBase, frozen=True, omit_defaults=True):
    """Bring a deleted topic back, with its id, records and settings. Without `topic_id`: the one of this name that was deleted last.

    `replace`: delete a topic that has its name now, in the same step. Otherwise running producers could make a new one again and again.
    Partitions may have lost most of their replicas meanwhile. The others come back all the same, because this is the only way to their records.
    """

    name: str
    topic_id: bytes = b""
    replace: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        image = draft.image
        found = [one.topic for one in image.trash.values() if one.topic.name == self.name and self.topic_id in (b"", one.topic.topic_id)]
        if not found:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no deleted topic {self.name} that can be restored.")
        topic = found[-1]
        deleted_ms = image.trash[topic.topic_id].deleted_ms
        present = image.topics.get(topic.name) if self.replace else None
        if present is None:
            check_topic_collision(topic.name, image.topics, draft.by_folded_name)
        draft.check_room(sum(len(partition.replicas) for partition in topic.partitions))
        if present is not None:
            retire_epochs(draft, present)
            if not trash(draft, present, topic.topic_id):
                delete_data(draft, present)
        draft.add(r.TopicRestored(topic.topic_id, topic.name, first_epoch(draft.image, topic.name, topic.topic_id)))
        maybe_pause_retention(draft, topic, deleted_ms)
        draft.reset_load()
        return OperationResult()


class UnsetTrashedConfig(OperationBase, frozen=True, omit_defaults=True):
    """Remove a setting from a deleted topic, also if that has just been restored."""

    topic_id: bytes
    key: str

    def execute(self, draft: Draft) -> OperationResult:
        image = draft.image
        check_finalized(image, RELEASE_0_7, "A change of a deleted topic")
        if self.topic_id in image.trash:
            draft.add(r.TrashedConfigRemoved(self.topic_id, self.key))
        elif self.topic_id in image.topics_by_id:
            draft.add(r.ConfigChanged(RESOURCE_TOPIC, image.topics_by_id[self.topic_id].name, self.key))
        return OperationResult()


class EmptyTrash(OperationBase, frozen=True, omit_defaults=True):
    """Delete the data of these topics. Those that have been restored stay."""

    topic_ids: tuple[bytes, ...]

    def execute(self, draft: Draft) -> OperationResult:
        for topic_id in self.topic_ids:
            if topic_id in draft.image.trash:
                delete_data(draft, draft.image.trash[topic_id].topic)
        return OperationResult()
