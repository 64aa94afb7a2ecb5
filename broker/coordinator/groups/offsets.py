"""Commit and fetch the offsets of consumer groups. Methods read the replicated state and return the records to write.

Operations on a group run one after the other. `commit` may be a shared operation, which waits for no other shared one
(`broker.coordinator.runtime.shard`).

Offsets that are committed in a transaction stay pending until the transaction's marker is replayed (`GroupsState.replay_marker`). Until then `fetch`
with `require_stable` returns UNSTABLE_OFFSET_COMMIT for their partitions (KIP-447).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.membership import FindGroup
from broker.coordinator.groups.records import OffsetKey, StoredOffset, offset_record
from broker.coordinator.groups.state import GroupEntry, GroupsState, size_of
from broker.coordinator.runtime.limits import STRING_BYTES_MAX, check_storable
from broker.coordinator.runtime.machine import NO_PRODUCER, Outcome, Write
from broker.coordinator.runtime.size_limit import SizeLimit
from broker.memory import text_bytes
from chronik._kafka.errors import ErrorCode, KafkaError

FIRST_VERSION_GROUP_ID_NOT_FOUND = 9
TRANSACTION_GROUPS_MAX, TRANSACTION_OFFSETS_MAX = 1_000, 50_000
RESERVE_SHARE = 6
COPIED_EPOCH = -2
"""Stored as the leader epoch of an offset that a mirror has copied. Clients get -1: the source's epochs mean nothing here."""
PENDING_FULL = "the offsets of open transactions have reached their limit; try again"
_NO_ERROR: Final = ErrorCode.NONE
TopicPartition = tuple[str, int]


class CommitRequest(NamedTuple):
    """`offsets`: (topic, partition) -> value to store. `version` (of OffsetCommit) selects error codes. `producer`: the offsets belong to its
    transaction. `by_restore`: they are stored although the group has members. `client_id`: of an OffsetCommit."""

    group_id: str
    generation_id: int
    member_id: str
    instance_id: str | None
    offsets: Mapping[TopicPartition, StoredOffset]
    version: int = FIRST_VERSION_GROUP_ID_NOT_FOUND
    producer: tuple[int, int] = NO_PRODUCER
    by_restore: bool = False
    client_id: str | None = None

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
    """`limit`: of the size of `state`. `has_room`: see `Coordinators`."""

    __slots__ = ("_config", "_find", "_has_room", "_limit", "_state")

    def __init__(self, config: GroupConfig, state: GroupsState, find: FindGroup, limit: SizeLimit, has_room: Callable[[bool], bool]) -> None:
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
        if not request.by_restore:
            self._check_membership(request)
        metadata_bytes_max = min(self._config.metadata_bytes_max, STRING_BYTES_MAX)
        errors: dict[TopicPartition, ErrorCode] = {}
        records: list[Write] = []
        entry = self._state.entries.get(request.group_id)
        new_bytes = 0
        for (topic, partition), value in request.offsets.items():
            known = entry.offset(topic, partition) if entry is not None else None
            if known is None or text_bytes(known.metadata) < text_bytes(value.metadata):
                new_bytes += size_of(value, topic if request.transactional else "")
            if len(value.metadata.encode()) > metadata_bytes_max:
                errors[topic, partition] = ErrorCode.OFFSET_METADATA_TOO_LARGE
                continue
            errors[topic, partition] = _NO_ERROR
            records.append(offset_record(OffsetKey(request.group_id, topic, partition), value, now_ms))
        if new_bytes:
            new_bytes += sum(map(len, {topic for topic, _ in request.offsets if entry is None or topic not in entry.offsets}))
        if new_bytes and not (self._has_room(entry is None) and self._limit.admits(new_bytes + text_bytes(request.group_id))):
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, "the stored offsets of all groups have reached their limit; delete unused groups")
        if request.transactional:
            self._check_pending(request, entry)
            new_bytes = sum(size_of(value, topic) for (topic, _), value in request.offsets.items())
        if not self.has_reserve(new_bytes):
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, PENDING_FULL)
        return Outcome(errors, records, request.producer, growth_bytes=new_bytes)

    def _check_pending(self, request: CommitRequest, entry: GroupEntry | None) -> None:
        """Each open transaction has its own copy of an offset, and its end changes all of them at once."""
        producer_id = request.producer[0]
        counts = self._state.pending_counts(producer_id)
        if len(counts) > TRANSACTION_GROUPS_MAX or sum(counts) > TRANSACTION_OFFSETS_MAX:
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, "the transaction has too many offsets; commit them in several")
        others = (offsets for producer, offsets in entry.pending.items() if producer != producer_id) if entry is not None else ()
        allowed = self._has_room(False) or all(offsets.keys().isdisjoint(request.offsets.keys()) for offsets in others)  # one copy always is
        if not allowed:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, PENDING_FULL)

    def has_reserve(self, more_bytes: int) -> bool:
        """Whether the state may grow for a running application, which may exceed the limit a little."""
        return more_bytes <= 0 or self._limit.count() + more_bytes <= self._limit.limit_bytes + self._limit.limit_bytes // RESERVE_SHARE

    def has_room(self, group_id: str, more_bytes: int) -> bool:
        """Whether the record of a group may be created, or grow. It shares the limits of the offsets."""
        new = group_id not in self._state.entries
        return not (new or more_bytes > 0) or (self._has_room(new) and self._state.size_bytes + more_bytes <= self._limit.limit_bytes)

    def _check_membership(self, request: CommitRequest) -> None:
        """Raise KafkaError unless the commit comes from a member of the current generation, or the group has no members."""
        group = self._find(request.group_id)
        if group is not None:
            group.check_commit(request.generation_id, request.member_id, request.instance_id, request.transactional, request.offsets)
        elif request.generation_id >= 0:
            if request.group_id in self._state.entries:
                raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)  # the group only commits offsets and has no members
            knows_code = request.version >= FIRST_VERSION_GROUP_ID_NOT_FOUND
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND if knows_code else ErrorCode.ILLEGAL_GENERATION)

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


def _fetched(entry: GroupEntry, topic: str, topic_id: bytes, partition: int, require_stable: bool) -> FetchedOffset:
    if require_stable and entry.pending and entry.is_pending(topic, partition):
        return UNSTABLE
    value = entry.offset(topic, partition)
    if value is None or (value.topic_id and topic_id and value.topic_id != topic_id):
        return NO_OFFSET  # none, or only one of a deleted topic of the same name
    return FetchedOffset(value.offset, -1 if value.leader_epoch == COPIED_EPOCH else value.leader_epoch, value.metadata)
