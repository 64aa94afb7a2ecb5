"""Operations that move replicas: set the target replicas of a partition (KIP-455), finish the reassignment, delete the removed replicas.

`original` and `leaving` of a partition stay in `__meta` until the leader of the partition's group reports that its members are the target replicas.
Then each removed broker gets a record to delete its replica. That replica id is never used again: the next replica on the same broker has a higher
generation, and is only assigned after the old one is known to be deleted.
"""

from __future__ import annotations

from collections import Counter

import msgspec

from broker.metadata import records as r
from broker.metadata.image import PartitionImage, TopicImage
from broker.metadata.operations.draft import Draft, ItemResult, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.metadata.operations.topics import TopicKey
from broker.metadata.planning.assignment import check_manual_replicas
from broker.metadata.planning.default_replicas import follows_nodes
from broker.metadata.tasks import partition_of, running_task
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.core.replica_id import generation_of
from wal.entry import GroupId


class Reassignment(msgspec.Struct, frozen=True, omit_defaults=True):
    """Move one partition to `replicas`. None cancels the current reassignment."""

    name: str
    partition: int
    replicas: tuple[int, ...] | None = None


class AlterReassignments(OperationBase, frozen=True, omit_defaults=True):
    """Returns one result per partition. With `change_factor` False, a different number of replicas is refused (KIP-860)."""

    items: tuple[Reassignment, ...]
    change_factor: bool = True

    def execute(self, draft: Draft) -> OperationResult:
        times = Counter((item.name, item.partition) for item in self.items)
        return OperationResult(items=tuple(self._item(item, times[item.name, item.partition], draft) for item in self.items))

    def _item(self, item: Reassignment, times: int, draft: Draft) -> ItemResult:
        try:
            if times > 1:
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"The request names partition {item.name}-{item.partition} more than once.")
            topic, partition = find_partition(item.name, item.partition, draft)
            if item.replicas is not None:
                if not self.change_factor and len(item.replicas) != len(partition.original or partition.replicas):
                    text = f"The replication factor is {len(partition.original or partition.replicas)}, and the request does not allow changing it."
                    raise KafkaError(ErrorCode.INVALID_REPLICATION_FACTOR, text)
                set_target_replicas(draft, topic, partition, item.replicas)
                mark_chosen(draft, topic, partition)
            elif partition.original:
                set_target_replicas(draft, topic, partition, partition.original)
            else:
                raise KafkaError(ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, "No partition reassignment is in progress.")
        except KafkaError as error:
            return ItemResult.of(error, item.name)
        return ItemResult(name=item.name)


class AddReplicas(OperationBase, frozen=True, omit_defaults=True):
    """The cluster's own moves for partitions that follow the number of nodes. Returns one result per move.

    A partition is left alone if an operator has moved it, or named its replicas, since the move was planned.
    """

    moves: tuple[r.PartitionMove, ...]

    def execute(self, draft: Draft) -> OperationResult:
        return OperationResult(items=tuple(self._item(move, draft) for move in self.moves))

    def _item(self, move: r.PartitionMove, draft: Draft) -> ItemResult:
        partition = partition_of(draft.image, move)
        if partition is None or partition.replicas != move.current or running_task(draft.image):
            return ItemResult()
        topic = draft.image.topics_by_id[move.topic_id]
        try:
            if follows_nodes(topic, partition):
                set_target_replicas(draft, topic, partition, move.replicas)
        except KafkaError as error:
            return ItemResult.of(error, topic.name)
        return ItemResult()


class SettleReassignment(OperationBase, frozen=True, omit_defaults=True):
    """The leader reports that the members of the partition's group are exactly `replicas` (broker ids).

    Has no effect if the target has changed meanwhile.
    """

    topic_id: bytes
    partition: int
    replicas: tuple[int, ...]

    def execute(self, draft: Draft) -> OperationResult:
        topic = draft.image.topics_by_id.get(self.topic_id)
        if topic is None or not 0 <= self.partition < len(topic.partitions):
            return OperationResult()
        partition = topic.partitions[self.partition]
        if set(partition.replicas) != set(self.replicas) or not (partition.original or partition.leaving):
            return OperationResult()
        group = partition.group_id
        removed = [(broker, replica) for broker in partition.leaving if (replica := draft.image.replica_id(broker, group)) is not None]
        draft.add(r.ReassignmentSettled(self.topic_id, self.partition))
        for broker, replica in removed:
            draft.add(r.ReplicaRemoval(group, broker, replica))
            draft.add(r.ReplicaGeneration(broker, generation_of(replica) + 1, group))
        return OperationResult()


class ConfirmRemovals(OperationBase, frozen=True, omit_defaults=True):
    """Broker `node_id` has deleted its former replicas of `groups`."""

    node_id: int
    groups: tuple[bytes, ...]

    def execute(self, draft: Draft) -> OperationResult:
        for group in dict.fromkeys(self.groups):
            if (GroupId(group), self.node_id) in draft.image.removals:
                draft.add(r.ReplicaRemoved(group, self.node_id))
        return OperationResult()


def find_partition(name: str, number: int, draft: Draft) -> tuple[TopicImage, PartitionImage]:
    """Raises KafkaError(UNKNOWN_TOPIC_OR_PARTITION)."""
    topic = TopicKey(name).find(draft.image) if name else None
    if topic is None or not 0 <= number < len(topic.partitions):
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Topic '{name}' has no partition {number}.")
    return topic, topic.partitions[number]


def mark_chosen(draft: Draft, topic: TopicImage, partition: PartitionImage) -> None:
    """An operator has named the partition's replicas, so their number stays."""
    if partition.follows_default:
        draft.add(r.ReplicasChosen(topic.topic_id, partition.partition))


def set_target_replicas(draft: Draft, topic: TopicImage, partition: PartitionImage, replicas: tuple[int, ...]) -> None:
    """Add the record that changes the target to `replicas`, unless it is the target already. Raises KafkaError."""
    check_manual_replicas(replicas, draft.image, None)
    if partition.replicas == replicas:
        return
    for broker in replicas:
        if (partition.group_id, broker) in draft.image.removals:
            text = f"Broker {broker} has not deleted its former replica of {topic.name}-{partition.partition} yet. Start it if it is down, and retry."
            raise KafkaError(ErrorCode.REASSIGNMENT_IN_PROGRESS, text)
    before = partition.original or partition.replicas
    holders = dict.fromkeys((*partition.replicas, *partition.leaving))
    leaving = tuple(broker for broker in holders if broker not in replicas)
    original = before if set(before) != set(replicas) else ()
    draft.add(r.ReplicasAssigned(topic.topic_id, partition.partition, replicas, original, leaving))
    draft.reset_load()
