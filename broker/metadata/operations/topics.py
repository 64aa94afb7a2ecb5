"""Operations on topics. Any node sends them to the leader of `__meta`, which runs `execute` on a draft. Pure.

An error concerns only its own topic, as in Kafka. The texts are those of Kafka's controller.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import msgspec

from broker.metadata import records as r
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_9, is_finalized
from broker.metadata.operations.draft import ControllerPolicy, Draft, ItemResult, OperationResult
from broker.metadata.operations.epochs import first_epoch, retire_epochs
from broker.metadata.operations.operation import OperationBase
from broker.metadata.operations.trash import delete_data, trash
from broker.metadata.planning.assignment import check_manual_assignments, check_manual_replicas
from broker.metadata.planning.default_replicas import default_factor, nodes_wanted
from broker.metadata.planning.redundancy import count_nodes
from broker.metadata.topic_names import check_topic_collision, check_topic_name
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.core.replica_id import replica_of
from wal.entry import META_TOPIC_ID

TOPIC_ID_LENGTH = 16
STEP_PARTITIONS = 2_000


def first_voters(image: MetadataImage, replicas: tuple[int, ...]) -> tuple[int, ...]:
    """Return the replica ids of a new group's initial voters, () if they equal the broker ids."""
    voters = tuple(replica_of(broker, image.brokers[broker].generation) for broker in replicas)
    return () if voters == replicas else voters


def partition_specs(image: MetadataImage, replicas: Sequence[tuple[int, ...]]) -> tuple[r.PartitionSpec, ...]:
    """Return the records of new partitions with these replicas. Thousands of partitions have only a few different ones."""
    specs = {chosen: r.PartitionSpec(chosen, first_voters(image, chosen)) for chosen in set(replicas)}
    return tuple(specs[chosen] for chosen in replicas)


def added_partitions(draft: Draft, topic: TopicImage, count: int) -> r.PartitionsAdded:
    """Place `count` more partitions of `topic`. They follow the default if one of the others does. Raises KafkaError."""
    existing = [partition.replicas for partition in topic.partitions]
    factor = len(existing[0])
    following: tuple[int, ...] = ()
    if any(partition.follows_default for partition in topic.partitions):
        factor = nodes_wanted(topic, draft.policy.broker_settings(), count_nodes(draft.image.brokers))
        following = tuple(range(len(existing), len(existing) + count))
    replicas = draft.place(topic.topic_id, existing, count, factor)
    return r.PartitionsAdded(topic.topic_id, partition_specs(draft.image, replicas), following)


class NewTopic(msgspec.Struct, frozen=True, omit_defaults=True):
    """A topic to create. The submitting controller sets `topic_id`, so that a retry finds its own topic. -1 = the cluster's default."""

    name: str
    partitions: int = -1
    replication_factor: int = -1
    assignments: dict[int, tuple[int, ...]] = {}
    configs: dict[str, str | None] = {}
    topic_id: bytes = b""

    @property
    def has_default_factor(self) -> bool:
        return self.replication_factor == -1 and not self.assignments

    def partition_count(self, default: int) -> int:
        return len(self.assignments) or (self.partitions if self.partitions > 0 else default)

    def check(self) -> None:
        """Check everything that does not depend on the cluster's state. Raises KafkaError."""
        check_topic_name(self.name)
        if self.assignments:
            for value, text in ((self.replication_factor, "replication factor"), (self.partitions, "numPartitions")):
                if value != -1:
                    raise KafkaError(ErrorCode.INVALID_REQUEST, f"A manual partition assignment was specified, but {text} was not set to -1.")
            if sorted(self.assignments) != list(range(len(self.assignments))):
                raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, "partitions should be a consecutive 0-based integer sequence")
        if self.replication_factor < -1 or self.replication_factor == 0:
            raise KafkaError(ErrorCode.INVALID_REPLICATION_FACTOR, "Replication factor must be larger than 0, or -1 to use the default value.")
        if self.partitions < -1 or self.partitions == 0:
            raise KafkaError(ErrorCode.INVALID_PARTITIONS, "Number of partitions was set to an invalid non-positive value.")


class CreateTopics(OperationBase, frozen=True, omit_defaults=True):
    PLACES = True

    topics: tuple[NewTopic, ...]
    validate_only: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        names = Counter(topic.name for topic in self.topics)
        total = sum(len(t.assignments) or (t.partitions if t.partitions > 0 else 1) for t in self.topics)
        limit = draft.policy.partitions_per_request_max
        if total > limit:
            raise KafkaError(ErrorCode.POLICY_VIOLATION, f"Excessively large number of partitions per request: {total}; at most {limit} at once.")
        end = draft.placed + limit
        return OperationResult(items=tuple(self._item(topic, names[topic.name], draft, end - draft.placed) for topic in self.topics))

    def _item(self, spec: NewTopic, times: int, draft: Draft, room: int) -> ItemResult:
        """`room`: partitions that this operation may still create. It runs out only if topics have the default number."""
        try:
            if times > 1:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
            own = draft.image.topics_by_id.get(spec.topic_id)
            if own is not None and own.name == spec.name and not self.validate_only:
                return ItemResult(name=spec.name, topic_id=spec.topic_id)
            if spec.partitions == -1 and not spec.assignments and draft.policy.default_partitions > room:
                text = f"With num.partitions={draft.policy.default_partitions}, this request creates too many partitions"
                raise KafkaError(ErrorCode.POLICY_VIOLATION, f"{text}; at most {draft.policy.partitions_per_request_max} at once.")
            record = self._record(spec, draft)
        except KafkaError as error:
            return ItemResult.of(error, spec.name)
        if self.validate_only:
            draft.release(partition.replicas for partition in record.partitions)
            return ItemResult(name=spec.name, topic_id=spec.topic_id, topic=record)
        draft.add(record)
        return ItemResult(name=spec.name, topic_id=spec.topic_id)

    def _record(self, spec: NewTopic, draft: Draft) -> r.TopicCreated:
        image = draft.image
        spec.check()
        check_topic_collision(spec.name, image.topics, draft.by_folded_name)
        if len(spec.topic_id) != TOPIC_ID_LENGTH or spec.topic_id in (bytes(16), META_TOPIC_ID) or _id_used(spec.topic_id, image):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"The topic id {spec.topic_id.hex()} cannot be used.")
        configs = draft.policy.validate_topic_configs(spec.configs)
        draft.check_settings(configs, {})
        draft.check_topic_features(configs)
        partitions = partition_specs(image, self._replicas(spec, draft))
        is_unnamed = spec.has_default_factor and draft.policy.default_replication_factor is None
        following = tuple(range(len(partitions))) if is_unnamed and is_finalized(image, RELEASE_0_9) else ()
        return r.TopicCreated(spec.name, spec.topic_id, partitions, configs, first_epoch(image, spec.name, spec.topic_id), following)

    def _replicas(self, spec: NewTopic, draft: Draft) -> list[tuple[int, ...]]:
        if spec.assignments:
            manual = check_manual_assignments(spec.assignments, draft.image)
            draft.check_room(sum(map(len, manual)))
            for replicas in manual:
                draft.load.add(replicas)
            return manual
        partitions = spec.partition_count(draft.policy.default_partitions)
        factor = default_factor(draft.image, draft.policy.default_replication_factor) if spec.has_default_factor else spec.replication_factor
        return draft.place(spec.topic_id, (), partitions, factor)


def creation_steps(topics: tuple[NewTopic, ...], policy: ControllerPolicy) -> list[tuple[NewTopic, ...]]:
    """Split `topics` into operations that place their replicas within some 20 ms. Those that exceed the limit stay together, to be refused."""
    counts = [topic.partition_count(policy.default_partitions) for topic in topics]
    if sum(counts) > policy.partitions_per_request_max:
        return [topics]
    steps: list[tuple[NewTopic, ...]] = []
    start = placed = 0
    for position, count in enumerate(counts):
        if placed >= STEP_PARTITIONS:
            steps.append(topics[start:position])
            start, placed = position, 0
        placed += count
    return [*steps, topics[start:]]


def _id_used(topic_id: bytes, image: MetadataImage) -> bool:
    return topic_id in image.topics_by_id or topic_id in image.deleting or topic_id in image.trash


class TopicKey(msgspec.Struct, frozen=True, omit_defaults=True):
    """A topic by name, or by id if the name is empty."""

    name: str = ""
    topic_id: bytes = b""

    def find(self, image: MetadataImage) -> TopicImage:
        """Raises KafkaError with Kafka's error code for an unknown name or id."""
        if self.name:
            found = image.topics.get(self.name)
            if found is None:
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic-partition.")
            return found
        found = image.topics_by_id.get(self.topic_id)
        if found is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, "This server does not host this topic ID.")
        return found


class DeleteTopics(OperationBase, frozen=True, omit_defaults=True):
    topics: tuple[TopicKey, ...]

    def execute(self, draft: Draft) -> OperationResult:
        return OperationResult(items=tuple(self._item(key, draft) for key in self.topics))

    def _item(self, key: TopicKey, draft: Draft) -> ItemResult:
        try:
            topic = key.find(draft.image)
        except KafkaError as error:
            return ItemResult.of(error, key.name, key.topic_id)
        if topic.being_copied:
            text = f"A restore is copying the records of {topic.name}. Wait for its task, or cancel it."
            return ItemResult.of(KafkaError(ErrorCode.POLICY_VIOLATION, text), topic.name, topic.topic_id)
        retire_epochs(draft, topic)
        if not trash(draft, topic):
            delete_data(draft, topic)
        draft.release(partition.replicas for partition in topic.partitions)
        return ItemResult(name=topic.name, topic_id=topic.topic_id)


class ConfirmDeletion(OperationBase, frozen=True, omit_defaults=True):
    """Broker `node_id` has deleted all data of these topics."""

    node_id: int
    topic_ids: tuple[bytes, ...]

    def execute(self, draft: Draft) -> OperationResult:
        for topic_id in dict.fromkeys(self.topic_ids):
            deletion = draft.image.deleting.get(topic_id)
            if deletion is not None and self.node_id in deletion.pending:
                draft.add(r.DeletionConfirmed(topic_id, self.node_id))
        return OperationResult()


class PartitionsSpec(msgspec.Struct, frozen=True, omit_defaults=True):
    """A topic to grow to `count` partitions. `assignments`: replicas of the new ones, or None."""

    name: str
    count: int
    assignments: tuple[tuple[int, ...], ...] | None = None


def check_partition_count(topic: TopicImage, count: int) -> None:
    """Raise KafkaError(INVALID_PARTITIONS) unless the topic may grow to `count` partitions."""
    if topic.internal:
        text = f"The partitions of {topic.name} determine the coordinators of groups and transactional ids; their number cannot be changed."
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, text)
    if topic.origin is not None:
        text = f"The partitions of {topic.name} follow the source of mirror {topic.origin.mirror}. Add them there, or promote the topic."
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, text)
    if topic.restoring:
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, f"{topic.name} is being restored from a backup. Add partitions when that has ended.")
    current = len(topic.partitions)
    if count == current:
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, f"Topic already has {current} partition(s).")
    if count < current:
        text = f"The topic {topic.name} currently has {current} partition(s); {count} would not be an increase."
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, text)


class CreatePartitions(OperationBase, frozen=True, omit_defaults=True):
    PLACES = True

    topics: tuple[PartitionsSpec, ...]
    validate_only: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        names = Counter(topic.name for topic in self.topics)
        limit = draft.placed + draft.policy.partitions_per_request_max
        return OperationResult(items=tuple(self._item(topic, names[topic.name], draft, limit - draft.placed) for topic in self.topics))

    def _item(self, spec: PartitionsSpec, times: int, draft: Draft, limit: int) -> ItemResult:
        try:
            if times > 1:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
            topic = TopicKey(spec.name).find(draft.image)
            record = self._record(spec, topic, draft, limit)
        except KafkaError as error:
            return ItemResult.of(error, spec.name)
        if self.validate_only:
            draft.release(partition.replicas for partition in record.partitions)
        else:
            draft.add(record)
        return ItemResult(name=topic.name, topic_id=topic.topic_id)

    def _record(self, spec: PartitionsSpec, topic: TopicImage, draft: Draft, limit: int) -> r.PartitionsAdded:
        check_partition_count(topic, spec.count)
        added = spec.count - len(topic.partitions)
        if added > limit:
            raise KafkaError(ErrorCode.INVALID_PARTITIONS, f"Attempted to add {added} partitions; add at most {limit} at once.")
        if spec.assignments is None:
            return added_partitions(draft, topic, added)
        factor = len(topic.partitions[0].replicas)
        if len(spec.assignments) != added:
            text = f"Attempted to add {added} additional partition(s), but only {len(spec.assignments)} assignment(s) were specified."
            raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, text)
        for replicas in spec.assignments:
            check_manual_replicas(replicas, draft.image, factor)
        draft.check_room(added * factor)
        for replicas in spec.assignments:
            draft.load.add(replicas)
        return r.PartitionsAdded(topic.topic_id, partition_specs(draft.image, spec.assignments))
