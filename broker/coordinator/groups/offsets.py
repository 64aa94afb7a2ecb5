"""Commit, fetch, delete and expire the offsets of consumer groups. Methods read the replicated state and return the records to write.

Operations on a group run one after the other. Of those here, only `commit` may be a shared operation, which waits for no other shared one
(`broker.coordinator.runtime.shard`).

Offsets that are committed in a transaction stay pending until the transaction's marker is replayed (`GroupsState.replay_marker`). Until then `fetch`
with `require_stable` returns UNSTABLE_OFFSET_COMMIT for their partitions (KIP-447).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.group import Group, GroupState
from broker.coordinator.groups.records import OffsetKey, StoredOffset, group_tombstone, offset_record, offset_tombstone
from broker.coordinator.groups.state import GroupEntry, GroupsState, size_of
from broker.coordinator.groups.subscription import CONSUMER_PROTOCOL_TYPE, subscribed_topics
from broker.coordinator.runtime.limits import STRING_BYTES_MAX, check_storable
from broker.coordinator.runtime.machine import NO_PRODUCER, Outcome, Write
from broker.coordinator.runtime.size_limit import SizeLimit
from broker.errors import ErrorCode, KafkaError
from broker.memory import text_bytes

FIRST_VERSION_GROUP_ID_NOT_FOUND = 9
TopicPartition = tuple[str, int]


class CommitRequest(NamedTuple):
    """`offsets`: (topic, partition) -> value to store. `version` (of OffsetCommit) selects error codes. `producer`: the offsets belong to its
    transaction."""

    group_id: str
    generation_id: int
    member_id: str
    instance_id: str | None
    offsets: Mapping[TopicPartition, StoredOffset]
    version: int = FIRST_VERSION_GROUP_ID_NOT_FOUND
    producer: tuple[int, int] = NO_PRODUCER

    @property
    def transactional(self) -> bool:
        return self.producer != NO_PRODUCER


class FetchedOffset(NamedTuple):
    """`offset` is -1 if no offset is committed or `error` is set."""

    offset: int = -1
    leader_epoch: int = -1
    metadata: str = ""
    error: ErrorCode = ErrorCode.NONE


NO_OFFSET = FetchedOffset()
UNSTABLE = FetchedOffset(error=ErrorCode.UNSTABLE_OFFSET_COMMIT)


class OffsetManager:
    """`find` returns the current state of a group, None if it does not exist. `limit`: of the size of `state`. `has_room`: see
    `Coordinators`."""

    __slots__ = ("_config", "_find", "_has_room", "_limit", "_state")

    def __init__(
        self, config: GroupConfig, state: GroupsState, find: Callable[[str], Group | None], limit: SizeLimit, has_room: Callable[[bool], bool]
    ) -> None:
        self._config = config
        self._state = state
        self._find = find
        self._limit = limit
        self._has_room = has_room

    def commit(self, request: CommitRequest, now_ms: int) -> Outcome[dict[TopicPartition, ErrorCode]]:
        """Return an error code per partition; partitions with NONE are stored. Raises KafkaError if the whole commit is refused.

        `now_ms`: wall clock, used as commit timestamp for offsets without one.
        """
        check_storable(request.group_id)
        self._check_membership(request)
        metadata_bytes_max = min(self._config.metadata_bytes_max, STRING_BYTES_MAX)
        errors: dict[TopicPartition, ErrorCode] = {}
        records: list[Write] = []
        entry = self._state.entries.get(request.group_id)
        new_bytes = 0
        for (topic, partition), value in request.offsets.items():
            known = entry.offset(topic, partition) if entry is not None else None
            if known is None or text_bytes(known.metadata) < text_bytes(value.metadata):
                new_bytes += size_of(value)
            if len(value.metadata.encode()) > metadata_bytes_max:
                errors[topic, partition] = ErrorCode.OFFSET_METADATA_TOO_LARGE
                continue
            errors[topic, partition] = ErrorCode.NONE
            if value.commit_timestamp_ms < 0:
                value = value._replace(commit_timestamp_ms=now_ms)
            records.append(offset_record(OffsetKey(request.group_id, topic, partition), value))
        if new_bytes and not (self._has_room(entry is None) and self._limit.admits(new_bytes + text_bytes(request.group_id))):
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, "the stored offsets of all groups have reached their limit; delete unused groups")
        return Outcome(errors, records, request.producer)

    def has_room(self, group_id: str, more_bytes: int) -> bool:
        """Whether the record of a group may be created, or grow. It shares the limits of the offsets."""
        new = group_id not in self._state.entries
        return not (new or more_bytes > 0) or (self._has_room(new) and self._state.size_bytes + more_bytes <= self._limit.limit_bytes)

    def _check_membership(self, request: CommitRequest) -> None:
        """Raise KafkaError unless the commit comes from a member of the current generation, or the group has no members."""
        group = self._find(request.group_id)
        generation_id, member_id, instance_id = request.generation_id, request.member_id, request.instance_id
        if group is None:
            if generation_id < 0 or request.group_id in self._state.entries:
                group = Group(request.group_id)  # the group only commits offsets and has no members
            elif request.version >= FIRST_VERSION_GROUP_ID_NOT_FOUND and not request.transactional:
                raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND)
            else:
                raise KafkaError(ErrorCode.ILLEGAL_GENERATION)
        if generation_id < 0 and group.state is GroupState.EMPTY:
            return
        if generation_id >= 0 or member_id or instance_id is not None:
            group.check_member(member_id, instance_id)
            group.check_generation(generation_id)
        elif not request.transactional:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)  # no member id, but the group has members
        if not request.transactional and group.state is GroupState.COMPLETING:
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)

    def fetch(self, group_id: str, wanted: Sequence[tuple[str, bytes, Sequence[int]]], require_stable: bool) -> list[list[FetchedOffset]]:
        """Return the offsets of each (topic, current topic id, partitions), in the same order."""
        entry = self._state.entries.get(group_id)
        if entry is None:
            return [[NO_OFFSET] * len(partitions) for _, _, partitions in wanted]
        return [[_fetched(entry, topic, topic_id, number, require_stable) for number in partitions] for topic, topic_id, partitions in wanted]

    def committed_partitions(self, group_id: str) -> dict[str, list[int]]:
        """Return the partitions with committed offsets, by topic. Offsets of open transactions are left out, as in Kafka."""
        entry = self._state.entries.get(group_id)
        if entry is None:
            return {}
        return {topic: sorted(partitions) for topic, partitions in entry.offsets.items()}

    def delete_group(self, group_id: str) -> Outcome[None]:
        """Raises KafkaError: GROUP_ID_NOT_FOUND, NON_EMPTY_GROUP."""
        group, entry = self._find(group_id), self._state.entries.get(group_id)
        if group is None and entry is None:
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND)
        if group is not None and group.state is not GroupState.EMPTY:
            raise KafkaError(ErrorCode.NON_EMPTY_GROUP)
        # Delete pending offsets, too: the end of their transaction must not recreate the group.
        gone = entry.all_partitions() if entry is not None else ()
        records = [offset_tombstone(OffsetKey(group_id, topic, partition)) for topic, partition in gone]
        if entry is not None and entry.group is not None:
            records.append(group_tombstone(group_id))
        return Outcome(None, records)

    def delete_offsets(self, group_id: str, partitions: Sequence[TopicPartition]) -> Outcome[dict[TopicPartition, ErrorCode]]:
        """OffsetDelete. Raises KafkaError: GROUP_ID_NOT_FOUND, NON_EMPTY_GROUP."""
        group, entry = self._find(group_id), self._state.entries.get(group_id)
        if group is None and entry is None:
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND)
        subscribed: frozenset[str] = frozenset()
        if group is not None and group.state is not GroupState.EMPTY:
            if group.protocol_type != CONSUMER_PROTOCOL_TYPE:
                raise KafkaError(ErrorCode.NON_EMPTY_GROUP)
            topics = group_topics(group)
            if topics is None:
                raise KafkaError(ErrorCode.NON_EMPTY_GROUP)  # a subscription cannot be decoded
            subscribed = topics
        errors: dict[TopicPartition, ErrorCode] = {}
        records: list[Write] = []
        for topic, partition in partitions:
            errors[topic, partition] = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC if topic in subscribed else ErrorCode.NONE
            if topic not in subscribed and entry is not None and (entry.offset(topic, partition) or entry.is_pending(topic, partition)):
                records.append(offset_tombstone(OffsetKey(group_id, topic, partition)))
        return Outcome(errors, records)

    def forget_topic(self, group_id: str, topic: str, topic_id: bytes) -> Outcome[None]:
        """Delete the offsets of a deleted topic, including those of open transactions.

        A tombstone deletes all offsets of a partition. Partitions with offsets of a new topic of the same name are therefore skipped: their old
        offsets are never returned and cannot replace newer ones.
        """
        entry = self._state.entries.get(group_id)
        if entry is None:
            return Outcome(None)
        stored = sorted(entry.values_of(topic).items())
        gone = [number for number, values in stored if all(value.topic_id in (b"", topic_id) for value in values)]
        return Outcome(None, [offset_tombstone(OffsetKey(group_id, topic, number)) for number in gone])

    def expire(self, group_id: str, now_ms: int) -> Outcome[None]:
        """Delete offsets that were unused for the retention time, then the group if it has no offsets left. `now_ms`: wall clock, like the stored
        timestamps."""
        entry = self._state.entries.get(group_id)
        if entry is None:
            return Outcome(None)
        group = self._find(group_id)
        retention = _retention(group, entry)
        records: list[Write] = []
        if retention is not None:
            for topic, partition, value in entry.all_offsets():
                expires_ms = value.expire_timestamp_ms
                if expires_ms < 0:
                    expires_ms = max(retention.since_ms, value.commit_timestamp_ms) + self._config.retention_ms
                if now_ms >= expires_ms and topic not in retention.subscribed and not entry.is_pending(topic, partition):
                    records.append(offset_tombstone(OffsetKey(group_id, topic, partition)))
        all_gone = len(records) == sum(len(partitions) for partitions in entry.offsets.values())
        idle = group is None or (group.state is GroupState.EMPTY and not group.pending)
        if entry.group is not None and idle and all_gone and not entry.pending:
            records.append(group_tombstone(group_id))
        return Outcome(None, records)


def _fetched(entry: GroupEntry, topic: str, topic_id: bytes, partition: int, require_stable: bool) -> FetchedOffset:
    if require_stable and entry.pending and entry.is_pending(topic, partition):
        return UNSTABLE
    value = entry.offset(topic, partition)
    if value is None or (value.topic_id and topic_id and value.topic_id != topic_id):
        return NO_OFFSET  # none, or only one of a deleted topic of the same name
    return FetchedOffset(value.offset, value.leader_epoch, value.metadata)


def group_topics(group: Group) -> frozenset[str] | None:
    """Return the topics to which a consumer group is subscribed, None if a subscription cannot be decoded."""
    topics: set[str] = set()
    for member in group.members.values():
        for protocol in member.protocols:
            found = subscribed_topics(protocol.metadata)
            if found is None:
                return None
            topics |= found
    return frozenset(topics)


class _Retention(NamedTuple):
    """The retention time of an offset begins with its commit, but not before `since_ms`. Offsets of `subscribed` topics do not expire."""

    since_ms: int = 0
    subscribed: frozenset[str] = frozenset()


def _retention(group: Group | None, entry: GroupEntry) -> _Retention | None:
    """Return which offsets of a group may expire now, None if none may."""
    stored = entry.group
    if group is None or stored is None or not stored.protocol_type:
        return _Retention()
    if group.state is GroupState.EMPTY:
        return _Retention(since_ms=stored.state_timestamp_ms)
    if group.state is GroupState.STABLE and group.protocol_type == CONSUMER_PROTOCOL_TYPE:
        topics = group_topics(group)
        return _Retention(subscribed=topics) if topics is not None else None
    return None
