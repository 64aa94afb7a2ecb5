"""Applies records to a metadata image. The only code that changes metadata. Pure: the same records give the same image on every node.

Use: `ImageBuilder(image)`, `apply(record)` for each record, then `image(version)`. Mappings are copied on the first change; unchanged ones are
shared. Invariant: every committed record can be applied. Anything else is a bug and raises InvariantError.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import fields, replace
from typing import Any

from broker.metadata import records as r
from broker.metadata.image import BrokerImage, DeletionImage, MetadataImage, PartitionImage, TaskImage, TopicImage, TrashedTopic
from broker.security.acl_table import AclTable
from broker.security.acls import AclKey
from chronik._base.errors import check
from chronik._kafka.security.acls import Acl
from raft.core.cluster_id import is_recovery_of
from wal.entry import GroupId, group_id

INTERNAL_TOPICS = frozenset({"__consumer_offsets", "__transaction_state"})
RESOURCE_TOPIC = 2
RESOURCE_BROKER = 4
RESOURCE_CLIENT_METRICS = 16
RESOURCE_GROUP = 32
NAMED_CONFIGS = {RESOURCE_CLIENT_METRICS: "client_metrics", RESOURCE_GROUP: "group_configs"}
"""Resources that exist by having settings, with their fields in the image."""
DEFAULT_BROKER = -1  # key in broker_configs for the cluster-wide default

REMEMBERED_ANSWERS_MAX = 2_048
REMEMBERED_ANSWERS_MAX_BYTES = 8 << 20
"""How many operations are remembered to recognise retries, and the size of their results. Retries arrive within seconds, after at most a few full
queues. All nodes must have the same limits, because the results are part of the image."""

ENDED_TASKS_KEPT = 20
RETIRED_NAMES_KEPT = 1_000

_FIELDS = tuple(field.name for field in fields(MetadataImage) if field.name != "version")


def partition_images(record: r.TopicCreated | r.PartitionsAdded, first: int) -> tuple[PartitionImage, ...]:
    """Return the partitions `first`, `first` + 1, … of a topic."""
    topic_id = record.topic_id
    following = set(record.following)
    return tuple(
        PartitionImage(number, group_id(topic_id, number), spec.replicas, spec.first_voters or spec.replicas, follows_default=number in following)
        for number, spec in enumerate(record.partitions, first)
    )


def broker_record(broker: BrokerImage) -> r.BrokerRegistered:
    return r.BrokerRegistered(
        broker.node_id,
        broker.host,
        broker.port,
        broker.raft_address,
        broker.admin_port,
        broker.rack,
        broker.incarnation,
        broker.directory_id,
        broker.generation,
        broker.feature_level,
        broker.started_ms,
        broker.listeners,
        broker.settings,
    )


def task_record(task: TaskImage) -> r.TaskStarted:
    return r.TaskStarted(
        task.task_id,
        task.kind,
        task.what,
        task.started_ms,
        task.at_a_time,
        task.node_id,
        task.moves,
        task.restarts,
        task.bytes_per_second,
        task.restoration,
    )


def topic_image(record: r.TopicCreated) -> TopicImage:
    partitions = partition_images(record, 0)
    return TopicImage(record.name, record.topic_id, partitions, dict(record.configs), record.name in INTERNAL_TOPICS, first_epoch=record.first_epoch)


class ImageBuilder:
    """`_state` has the image's fields by name, `_copied` the names of the mappings that may be changed in place. `_by_topic`: see
    `_forget_topic`; dropped when a key is added."""

    __slots__ = ("_by_topic", "_copied", "_state")

    def __init__(self, image: MetadataImage) -> None:
        self._state: dict[str, Any] = {name: getattr(image, name) for name in _FIELDS}
        self._copied: set[str] = set()
        self._by_topic: dict[str, dict[bytes, list[tuple[GroupId, int]]]] = {}

    def image(self, version: int) -> MetadataImage:
        """Return an immutable image. Later changes copy again."""
        self._copied.clear()
        return self.view(version)

    def view(self, version: int) -> MetadataImage:
        """Return an image without copying. It is valid until the next `apply`."""
        return MetadataImage(version=version, **self._state)

    def apply(self, record: r.Record) -> None:
        _APPLY[type(record)](self, record)

    def _writable(self, name: str) -> dict[Any, Any]:
        """Return the mapping `name`, copied if it is still shared."""
        mapping: dict[Any, Any] = self._state[name]
        if name not in self._copied:
            mapping = self._state[name] = dict(mapping)
            self._copied.add(name)
        return mapping

    def _topic(self, topic_id: bytes, record: r.Record) -> TopicImage:
        topic: TopicImage | None = self._state["topics_by_id"].get(topic_id)
        check(topic is not None, f"record of __meta for a topic that does not exist: {record}")
        return topic  # type: ignore[return-value]

    def _put_topic(self, topic: TopicImage) -> None:
        self._writable("topics")[topic.name] = topic
        self._writable("topics_by_id")[topic.topic_id] = topic

    def _cluster_created(self, record: r.ClusterCreated) -> None:
        known = self._state["cluster_id"]
        same = known in ("", record.cluster_id) or is_recovery_of(bytes.fromhex(record.cluster_id), bytes.fromhex(known))
        check(same, f"a second cluster id: {record.cluster_id}, has {known}")
        self._state["cluster_id"] = record.cluster_id

    def _forming_changed(self, record: r.FormingChanged) -> None:
        self._state["is_forming"] = record.is_forming

    def _broker_registered(self, record: r.BrokerRegistered) -> None:
        self._writable("brokers")[record.node_id] = BrokerImage(
            record.node_id,
            record.host,
            record.port,
            record.raft_address,
            record.admin_port,
            record.rack,
            record.incarnation,
            record.directory_id,
            record.generation,
            record.feature_level,
            record.started_ms,
            record.listeners,
            record.settings,
        )
        generations = self._writable("generations")
        generations[record.node_id] = max(record.generation, generations.get(record.node_id, 0))

    def _broker_unregistered(self, record: r.BrokerUnregistered) -> None:
        """Stop waiting for the broker's confirmations: its data directory is never accepted again."""
        self._writable("brokers").pop(record.node_id, None)
        for deletion in list(self._state["deleting"].values()):
            self._confirm(deletion, record.node_id)
        for key in [key for key in self._state["removals"] if key[1] == record.node_id]:
            del self._writable("removals")[key]

    def _topic_created(self, record: r.TopicCreated) -> None:
        known = record.name in self._state["topics"] or record.topic_id in self._state["topics_by_id"]
        check(not known, f"topic {record.name} created twice")
        self._put_topic(topic_image(record))

    def _partitions_added(self, record: r.PartitionsAdded) -> None:
        topic = self._topic(record.topic_id, record)
        added = partition_images(record, len(topic.partitions))
        self._put_topic(replace(topic, partitions=topic.partitions + added))

    def _topic_deleted(self, record: r.TopicDeleted) -> None:
        topic: TopicImage | None = self._state["topics_by_id"].get(record.topic_id)
        if topic is not None:
            del self._writable("topics_by_id")[topic.topic_id]
            del self._writable("topics")[topic.name]
        if record.topic_id in self._state["trash"]:
            del self._writable("trash")[record.topic_id]
        self._forget_topic("removals", record.topic_id)  # covered by the deletion of the topic
        if self._state["lost"]:
            self._state["lost"] = frozenset(group for group in self._state["lost"] if group[:16] != record.topic_id)
        if record.pending:
            self._writable("deleting")[record.topic_id] = DeletionImage(
                record.name, record.topic_id, record.partition_count, frozenset(record.pending)
            )
        else:
            self._forget_groups(record.topic_id)

    def _topic_trashed(self, record: r.TopicTrashed) -> None:
        topic = self._topic(record.topic_id, record)
        del self._writable("topics_by_id")[topic.topic_id]
        del self._writable("topics")[topic.name]
        self._writable("trash")[topic.topic_id] = TrashedTopic(topic, record.deleted_ms)

    def _topic_restored(self, record: r.TopicRestored) -> None:
        check(record.topic_id in self._state["trash"], f"record of __meta for a topic that does not exist: {record}")
        check(record.name not in self._state["topics"], f"topic {record.name} restored beside another one")
        topic = self._writable("trash").pop(record.topic_id).topic
        self._put_topic(replace(topic, first_epoch=max(topic.first_epoch, record.first_epoch)))

    def _trashed_config_removed(self, record: r.TrashedConfigRemoved) -> None:
        check(record.topic_id in self._state["trash"], f"record of __meta for a topic that does not exist: {record}")
        trashed = self._state["trash"][record.topic_id]
        topic = replace(trashed.topic, configs=_changed(trashed.topic.configs, record.key, None))
        self._writable("trash")[record.topic_id] = TrashedTopic(topic, trashed.deleted_ms)

    def _topic_renamed(self, record: r.TopicRenamed) -> None:
        topic = self._topic(record.topic_id, record)
        del self._writable("topics")[topic.name]
        check(record.name not in self._state["topics"], f"topic {record.name} renamed beside another one")
        former_names = {**topic.former_names, record.former_name: record.renamed_ms}
        epoch = max(topic.first_epoch, record.first_epoch)
        self._put_topic(replace(topic, name=record.name, replaced=record.replaced, former_names=former_names, first_epoch=epoch))

    def _epochs_retired(self, record: r.EpochsRetired) -> None:
        retired: dict[str, r.EpochsRetired] = self._writable("retired_epochs")
        retired.pop(record.name, None)
        retired[record.name] = record
        while len(retired) > RETIRED_NAMES_KEPT:
            oldest = retired.pop(next(iter(retired)))
            others = retired.pop(r.OTHER_NAMES, oldest)
            retired[r.OTHER_NAMES] = r.EpochsRetired(r.OTHER_NAMES, b"", max(oldest.next_epoch, others.next_epoch))

    def _deletion_confirmed(self, record: r.DeletionConfirmed) -> None:
        deletion = self._state["deleting"].get(record.topic_id)
        if deletion is not None:
            self._confirm(deletion, record.node_id)

    def _confirm(self, deletion: DeletionImage, node_id: int) -> None:
        if node_id not in deletion.pending:
            return
        pending = deletion.pending - {node_id}
        if pending:
            self._writable("deleting")[deletion.topic_id] = replace(deletion, pending=pending)
        else:
            del self._writable("deleting")[deletion.topic_id]
            self._forget_groups(deletion.topic_id)

    def _forget_groups(self, topic_id: bytes) -> None:
        """Drop the replica generations of a deleted topic. Group ids are never reused."""
        self._forget_topic("replica_generations", topic_id)

    def _forget_topic(self, name: str, topic_id: bytes) -> None:
        """Drop a topic's keys from the mapping `name`, whose keys are (group, broker id). It is searched once for many topics."""
        if name not in self._by_topic:
            self._by_topic[name] = {}
            for key in self._state[name]:
                self._by_topic[name].setdefault(key[0][:16], []).append(key)
        for key in self._by_topic[name].pop(topic_id, ()):
            self._writable(name).pop(key, None)

    def _config_changed(self, record: r.ConfigChanged) -> None:
        if record.resource_type == RESOURCE_TOPIC:
            topic = self._state["topics"].get(record.name)
            check(topic is not None, f"record of __meta for a topic that does not exist: {record}")
            self._put_topic(replace(topic, configs=_changed(topic.configs, record.key, record.value)))
            return
        owner: int | str = record.name
        if record.resource_type == RESOURCE_BROKER:
            owner = int(record.name) if record.name else DEFAULT_BROKER
            mapping = self._writable("broker_configs")
        else:
            check(record.resource_type in NAMED_CONFIGS, f"record of __meta with an unknown resource type: {record}")
            mapping = self._writable(NAMED_CONFIGS[record.resource_type])
        configs = _changed(mapping.get(owner, {}), record.key, record.value)
        if configs:
            mapping[owner] = configs
        else:
            mapping.pop(owner, None)

    def _producer_id_block(self, record: r.ProducerIdBlock) -> None:
        check(
            record.next >= self._state["next_producer_id"],
            f"the next producer id must not decrease: {record.next} <  {self._state['next_producer_id']}",
        )
        self._state["next_producer_id"] = record.next

    def _outage_noted(self, record: r.OutageNoted) -> None:
        self._state["outage"] = record
        self._state["next_producer_id"] = max(self._state["next_producer_id"], record.number)

    def _replicas_assigned(self, record: r.ReplicasAssigned) -> None:
        self._change_partition(record, lambda known: replace(known, replicas=record.replicas, original=record.original, leaving=record.leaving))

    def _replicas_chosen(self, record: r.ReplicasChosen) -> None:
        self._change_partition(record, lambda known: replace(known, follows_default=False))

    def _change_partition(
        self, record: r.ReplicasAssigned | r.ReplicasChosen | r.ReassignmentSettled, change: Callable[[PartitionImage], PartitionImage]
    ) -> None:
        topic = self._topic(record.topic_id, record)
        check(0 <= record.partition < len(topic.partitions), f"record of __meta for a partition that does not exist: {record}")
        partitions = list(topic.partitions)
        partitions[record.partition] = change(partitions[record.partition])
        self._put_topic(replace(topic, partitions=tuple(partitions)))

    def _reassignment_settled(self, record: r.ReassignmentSettled) -> None:
        self._change_partition(record, lambda known: replace(known, original=(), leaving=()))

    def _replica_removal(self, record: r.ReplicaRemoval) -> None:
        self._writable("removals")[GroupId(record.group), record.node_id] = record.replica
        self._by_topic.pop("removals", None)

    def _replica_removed(self, record: r.ReplicaRemoved) -> None:
        if (record.group, record.node_id) in self._state["removals"]:
            del self._writable("removals")[record.group, record.node_id]

    def _replica_generation(self, record: r.ReplicaGeneration) -> None:
        if record.group:
            self._writable("replica_generations")[GroupId(record.group), record.node_id] = record.generation
            self._by_topic.pop("replica_generations", None)
        else:
            self._writable("generations")[record.node_id] = record.generation

    def _partitions_lost(self, record: r.PartitionsLost) -> None:
        self._state["lost"] |= frozenset(map(GroupId, record.groups))

    def _feature_level_raised(self, record: r.FeatureLevelRaised) -> None:
        self._state["feature_level"] = max(record.level, self._state["feature_level"])

    def _task_started(self, record: r.TaskStarted) -> None:
        self._writable("tasks")[record.task_id] = TaskImage(
            record.task_id,
            record.kind,
            record.what,
            record.started_ms,
            record.at_a_time,
            record.node_id,
            record.moves,
            record.restarts,
            bytes_per_second=record.bytes_per_second,
            restoration=record.restoration,
        )
        self._mark_restoring(record.restoration, True)

    def _mark_restoring(self, restoration: r.Restoration | None, restoring: bool) -> None:
        """The topic may have been deleted before its task ends."""
        if restoration is not None and restoration.topic_id in self._state["topics_by_id"]:
            topic = self._state["topics_by_id"][restoration.topic_id]
            self._put_topic(replace(topic, restoring=restoring, awaited=restoring and restoration.positions))
        if restoration is not None and restoration.later is not None and restoration.replaced_id in self._state["topics_by_id"]:
            self._put_topic(replace(self._state["topics_by_id"][restoration.replaced_id], being_copied=restoring))

    def _task_ended(self, record: r.TaskEnded) -> None:
        tasks: dict[int, TaskImage] = self._writable("tasks")
        check(record.task_id in tasks, f"record of __meta for a task that does not exist: {record}")
        self._mark_restoring(tasks[record.task_id].restoration, False)
        tasks[record.task_id] = replace(
            tasks[record.task_id],
            moves=(),
            restarts=(),
            restoration=None,
            state=record.state,
            ended_ms=record.ended_ms,
            done=record.done,
            total=record.total,
            message=record.message,
        )
        ended = [task_id for task_id, one in tasks.items() if one.state != "running"]
        for task_id in ended[:-ENDED_TASKS_KEPT]:
            del tasks[task_id]

    def _credential_changed(self, record: r.CredentialChanged) -> None:
        users = self._writable("users")
        credentials = {mechanism: known for mechanism, known in users.get(record.user, {}).items() if mechanism != record.mechanism}
        if record.credential is not None:
            credentials[record.mechanism] = record.credential
        if credentials:
            users[record.user] = credentials
        else:
            users.pop(record.user, None)

    def _acls_changed(self, record: r.AclsChanged) -> None:
        acls: AclTable[Acl] = AclTable.of(self._state["acls"])
        changed: dict[AclKey, dict[Acl, None]] = {}
        for acl in (*record.removed, *record.added):
            key = (acl.resource, acl.pattern, acl.name)
            if key not in changed:
                changed[key] = dict.fromkeys(acls.get(key, ()))
        for acl in record.removed:
            del changed[acl.resource, acl.pattern, acl.name][acl]
        for acl in record.added:
            changed[acl.resource, acl.pattern, acl.name][acl] = None
        self._state["acls"] = acls.replaced({key: tuple(left) for key, left in changed.items()})

    def _quotas_changed(self, record: r.QuotasChanged) -> None:
        if record.values:
            self._writable("quotas")[record.entity] = record.values
        else:
            self._writable("quotas").pop(record.entity, None)

    def _mirror_changed(self, record: r.MirrorChanged) -> None:
        if record.mirror is not None:
            self._writable("mirrors")[record.name] = record.mirror
        else:
            self._writable("mirrors").pop(record.name, None)

    def _origin_changed(self, record: r.OriginChanged) -> None:
        self._put_topic(replace(self._topic(record.topic_id, record), origin=record.origin))

    def _tokens_changed(self, record: r.TokensChanged) -> None:
        tokens = self._writable("tokens")
        for token_id in record.removed:
            del tokens[token_id]
        tokens.update((token.token_id, token) for token in record.stored)

    def _prefix_claimed(self, record: r.PrefixClaimed) -> None:
        self._writable("prefixes")[record.url] = record

    def _operation_applied(self, record: r.OperationApplied) -> None:
        answers = self._writable("answers")
        answers[record.request_id] = record.result
        size = sum(map(len, answers.values()))
        while len(answers) > REMEMBERED_ANSWERS_MAX or (size > REMEMBERED_ANSWERS_MAX_BYTES and len(answers) > 1):
            size -= len(answers.pop(next(iter(answers))))


def _changed(configs: Mapping[str, str], key: str, value: str | None) -> dict[str, str]:
    changed = dict(configs)
    if value is None:
        changed.pop(key, None)
    else:
        changed[key] = value
    return changed


_APPLY: dict[type, Callable[[ImageBuilder, Any], None]] = {
    r.ClusterCreated: ImageBuilder._cluster_created,
    r.FormingChanged: ImageBuilder._forming_changed,
    r.BrokerRegistered: ImageBuilder._broker_registered,
    r.BrokerUnregistered: ImageBuilder._broker_unregistered,
    r.TopicCreated: ImageBuilder._topic_created,
    r.PartitionsAdded: ImageBuilder._partitions_added,
    r.TopicDeleted: ImageBuilder._topic_deleted,
    r.TopicTrashed: ImageBuilder._topic_trashed,
    r.TopicRestored: ImageBuilder._topic_restored,
    r.TrashedConfigRemoved: ImageBuilder._trashed_config_removed,
    r.TopicRenamed: ImageBuilder._topic_renamed,
    r.EpochsRetired: ImageBuilder._epochs_retired,
    r.DeletionConfirmed: ImageBuilder._deletion_confirmed,
    r.ConfigChanged: ImageBuilder._config_changed,
    r.ProducerIdBlock: ImageBuilder._producer_id_block,
    r.OutageNoted: ImageBuilder._outage_noted,
    r.ReplicasAssigned: ImageBuilder._replicas_assigned,
    r.ReplicasChosen: ImageBuilder._replicas_chosen,
    r.ReassignmentSettled: ImageBuilder._reassignment_settled,
    r.ReplicaRemoval: ImageBuilder._replica_removal,
    r.ReplicaRemoved: ImageBuilder._replica_removed,
    r.ReplicaGeneration: ImageBuilder._replica_generation,
    r.PartitionsLost: ImageBuilder._partitions_lost,
    r.FeatureLevelRaised: ImageBuilder._feature_level_raised,
    r.TaskStarted: ImageBuilder._task_started,
    r.TaskEnded: ImageBuilder._task_ended,
    r.CredentialChanged: ImageBuilder._credential_changed,
    r.AclsChanged: ImageBuilder._acls_changed,
    r.QuotasChanged: ImageBuilder._quotas_changed,
    r.MirrorChanged: ImageBuilder._mirror_changed,
    r.OriginChanged: ImageBuilder._origin_changed,
    r.TokensChanged: ImageBuilder._tokens_changed,
    r.PrefixClaimed: ImageBuilder._prefix_claimed,
    r.OperationApplied: ImageBuilder._operation_applied,
}


def _topic_records(topic: TopicImage) -> Iterator[r.Record]:
    specs = tuple(r.PartitionSpec(p.replicas, () if p.first_voters == p.replicas else p.first_voters) for p in topic.partitions)
    following = tuple(p.partition for p in topic.partitions if p.follows_default)
    yield r.TopicCreated(topic.name, topic.topic_id, specs, dict(topic.configs), topic.first_epoch, following)
    for name, renamed_ms in topic.former_names.items():
        yield r.TopicRenamed(topic.topic_id, topic.name, name, renamed_ms, topic.replaced)
    if topic.origin is not None:
        yield r.OriginChanged(topic.topic_id, topic.origin)
    for p in topic.partitions:
        if p.original or p.leaving:
            yield r.ReplicasAssigned(topic.topic_id, p.partition, p.replicas, p.original, p.leaving)


def image_records(image: MetadataImage) -> Iterator[r.Record]:
    """Return the records that rebuild `image`, except for its version. Snapshots consist of them."""
    if image.cluster_id:
        yield r.ClusterCreated(image.cluster_id)
    if image.is_forming:
        yield r.FormingChanged(True)
    for broker in image.brokers.values():
        yield broker_record(broker)
    for node_id, generation in image.generations.items():
        yield r.ReplicaGeneration(node_id, generation)
    for (group, node_id), generation in image.replica_generations.items():
        yield r.ReplicaGeneration(node_id, generation, group)
    for trashed in image.trash.values():  # before a new topic of the same name
        yield from _topic_records(trashed.topic)
        yield r.TopicTrashed(trashed.topic.topic_id, trashed.topic.name, trashed.deleted_ms)
    for topic in image.topics.values():
        yield from _topic_records(topic)
    yield from image.retired_epochs.values()
    if image.lost:
        yield r.PartitionsLost(tuple(sorted(image.lost)))
    for (group, node_id), replica in image.removals.items():
        yield r.ReplicaRemoval(group, node_id, replica)
    for deletion in image.deleting.values():
        yield r.TopicDeleted(deletion.topic_id, deletion.name, deletion.partition_count, tuple(sorted(deletion.pending)))
    for node_id, configs in image.broker_configs.items():
        for key, value in configs.items():
            yield r.ConfigChanged(RESOURCE_BROKER, "" if node_id == DEFAULT_BROKER else str(node_id), key, value)
    for resource_type, field in NAMED_CONFIGS.items():
        for name, configs in getattr(image, field).items():
            for key, value in configs.items():
                yield r.ConfigChanged(resource_type, name, key, value)
    if image.next_producer_id:
        yield r.ProducerIdBlock(image.next_producer_id)
    if image.outage.number or image.outage.never:
        yield image.outage
    if image.feature_level:
        yield r.FeatureLevelRaised(image.feature_level)
    for task in image.tasks.values():
        yield task_record(task)
        if task.state != "running":
            yield r.TaskEnded(task.task_id, task.state, task.ended_ms, task.done, task.total, task.message)
    for user, credentials in image.users.items():
        for mechanism, credential in credentials.items():
            yield r.CredentialChanged(user, mechanism, credential)
    for shard in filter(None, AclTable.of(image.acls).shards):
        yield r.AclsChanged(tuple(acl for acls in shard.values() for acl in acls))
    for entity, values in image.quotas.items():
        yield r.QuotasChanged(entity, dict(values))
    yield from map(r.MirrorChanged, image.mirrors, image.mirrors.values())
    for token in image.tokens.values():
        yield r.TokensChanged((token,))
    yield from image.prefixes.values()
    yield from map(r.OperationApplied, image.answers, image.answers.values())
