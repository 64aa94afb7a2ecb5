"""Delete groups and offsets: on request, with their topic, and after the retention time.

A group may have 400,000 offsets, and each tombstone repeats its name. So these operations are generators, which yield one outcome for each step (see
`Outcome.again`). Between the steps, only their own tombstones and the ends of transactions change the group.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.managed_group import ManagedGroup
from broker.coordinator.groups.membership import NEXT_TURN, FindGroup, Membership, Steps
from broker.coordinator.groups.offsets import TopicPartition
from broker.coordinator.groups.records import OffsetKey, group_tombstone, offset_tombstone, removal_record, tombstones
from broker.coordinator.groups.sparing import OffsetSparing
from broker.coordinator.groups.state import GroupEntry, GroupsState
from broker.coordinator.runtime.machine import Outcome, Write
from broker.io.ages import Ages
from chronik._kafka.errors import ErrorCode, KafkaError

STEP_OFFSETS = 1_000
STEP_BYTES = 128 * 1024
SMALL_GROUP_BYTES = 4 * 1024
"""Work on a larger group begins in a later turn, because hundreds of groups may be submitted at once."""


class Deleter:
    __slots__ = ("_find", "_state")

    def __init__(self, state: GroupsState, find: FindGroup) -> None:
        self._state = state
        self._find = find

    def _existing(self, group_id: str) -> tuple[Membership | None, GroupEntry]:
        group, entry = self._find(group_id), self._state.entries.get(group_id)
        if group is None and entry is None:
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND)
        return group, entry or GroupEntry()

    def delete_group(self, group_id: str) -> Iterator[Outcome[None]]:
        """Raises KafkaError: GROUP_ID_NOT_FOUND, NON_EMPTY_GROUP."""
        group, entry = self._existing(group_id)
        if group is not None and not group.is_empty():
            raise KafkaError(ErrorCode.NON_EMPTY_GROUP)
        if _is_large(group_id, entry):
            yield NEXT_TURN
        # Delete pending offsets, too: the end of their transaction must not recreate the group.
        records = yield from _tombstones(group_id, entry, _with_pending(entry, list(entry.offsets)), lambda topic, partition: True)
        yield Outcome(None, records + _group_tombstones(group_id, entry))

    def delete_offsets(self, group_id: str, partitions: Sequence[TopicPartition]) -> Iterator[Outcome[dict[TopicPartition, ErrorCode]]]:
        """OffsetDelete. Raises KafkaError: GROUP_ID_NOT_FOUND, NON_EMPTY_GROUP."""
        group, entry = self._existing(group_id)
        topics = {topic for topic, _ in partitions}
        unused = topics if group is None or group.is_empty() else (yield from group.not_subscribed(topics))
        if unused is None:
            raise KafkaError(ErrorCode.NON_EMPTY_GROUP)
        records = yield from _tombstones(group_id, entry, partitions, lambda topic, number: topic in unused and bool(entry.values(topic, number)))
        yield Outcome({one: ErrorCode.NONE if one[0] in unused else ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC for one in partitions}, records)

    def forget_topic(self, group_id: str, topic: str, topic_id: bytes) -> Iterator[Outcome[None]]:
        """Delete the offsets of a deleted topic, including those of open transactions.

        A tombstone deletes all offsets of a partition. Partitions with offsets of a new topic of the same name are therefore skipped: their old
        offsets are never returned and cannot replace newer ones.
        """
        entry = self._state.entries.get(group_id)
        if entry is None or not (topic in entry.offsets or entry.pending):
            yield Outcome(None)
            return

        def is_old(name: str, partition: int) -> bool:
            return name == topic and all(value.topic_id in (b"", topic_id) for value in entry.values(topic, partition))

        if _is_large(group_id, entry):
            yield NEXT_TURN
        records = yield from _tombstones(group_id, entry, _with_pending(entry, [topic]), is_old)
        yield Outcome(None, records)

    def expire(self, group_id: str, ages: Ages, config: GroupConfig, sparing: OffsetSparing | None = None) -> Iterator[Outcome[None]]:
        """Delete offsets that were unused for the retention time, then the group if it has no offsets left."""
        entry = self._state.entries.get(group_id)
        if entry is None:
            yield Outcome(None)
            return
        if _is_large(group_id, entry):
            yield NEXT_TURN
        group = self._find(group_id)
        topics, since_ms = yield from _may_expire(group, entry)
        is_empty = group is None or group.is_empty()  # members that no longer subscribe to a topic have given it up

        def has_expired(topic: str, partition: int) -> bool:
            value = entry.offset(topic, partition)
            if value is None or entry.is_pending(topic, partition):
                return False
            if value.expire_timestamp_ms >= 0:
                return ages.age_ms(value.commit_timestamp_ms) >= value.expire_timestamp_ms - value.commit_timestamp_ms
            used_ms = max(ages.dated_ms(since_ms), ages.dated_ms(value.commit_timestamp_ms))
            if ages.passed_ms < config.pause.age_begins_ms(used_ms) + config.retention_ms:
                return False
            is_spared = is_empty and sparing is not None and sparing.spares(topic, partition, value.offset)
            return not is_spared

        records = yield from _tombstones(group_id, entry, _committed(entry, topics), has_expired)
        all_gone = len(records) == sum(map(len, entry.offsets.values()))
        idle = group is None or group.is_unused()
        if idle and all_gone and not entry.pending:
            records += _group_tombstones(group_id, entry)
        yield Outcome(None, records)


def _group_tombstones(group_id: str, entry: GroupEntry) -> list[Write]:
    classic = [group_tombstone(group_id)] if entry.group is not None else []
    removal = [removal_record(group_id, None)] if entry.removal is not None else []
    return classic + removal + tombstones(entry.managed.values if entry.managed is not None else ())


def _is_large(group_id: str, entry: GroupEntry) -> bool:
    return entry.size_bytes + len(group_id) > SMALL_GROUP_BYTES


def _committed(entry: GroupEntry, topics: list[str]) -> Iterator[TopicPartition]:
    """The partitions of `topics` with a committed offset. The group may change meanwhile."""
    return ((topic, partition) for topic in topics for partition in list(entry.offsets.get(topic, ())))


def _with_pending(entry: GroupEntry, topics: list[str]) -> Iterator[TopicPartition]:
    """Like `_committed`, after the partitions of all open transactions."""
    pending = dict.fromkeys(chain.from_iterable(entry.pending.values()))
    return chain(pending, (one for one in _committed(entry, topics) if one not in pending))


def _tombstones(group_id: str, entry: GroupEntry, partitions: Iterable[TopicPartition], goes: Callable[[str, int], bool]) -> Steps[list[Write]]:
    """Delete the offsets of those `partitions` for which `goes` is true. Returns the records of the last step, which the caller writes."""
    records: list[Write] = []
    count = size = 0
    for topic, partition in partitions:
        if count >= STEP_OFFSETS or size >= STEP_BYTES:
            yield Outcome(None, records, again=True)
            records, count, size = [], 0, 0
        count += 1 + len(entry.pending) // 20  # each open transaction is searched
        if goes(topic, partition):
            records.append(offset_tombstone(OffsetKey(group_id, topic, partition)))
            size += len(records[-1].key)
    return records


def _may_expire(group: Membership | None, entry: GroupEntry) -> Steps[tuple[list[str], int]]:
    """The topics whose offsets may expire now, and the earliest beginning of their retention time."""
    stored = entry.group
    if isinstance(group, ManagedGroup):
        empty_since_ms = group.empty_since_ms()
    elif group is None or stored is None or not stored.protocol_type:
        return list(entry.offsets), 0
    else:
        empty_since_ms = stored.state_timestamp_ms
    if group.is_empty():
        return list(entry.offsets), empty_since_ms
    unused = (yield from group.not_subscribed(entry.offsets)) if group.is_stable() else None
    return sorted(unused or ()), 0
