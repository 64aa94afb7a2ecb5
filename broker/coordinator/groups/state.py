"""Replicated state of the groups of one coordinator partition, built from its records and equal on every replica.

It checks nothing: the leader validates what it writes. Pure; no clock. State format 1 (msgpack): [1, groups], a group = [group id, group or nil,
[[topic, [[partition, offset], …]], …], pending], pending = [[producer id, [[topic, partition, offset], …]], …]. Groups and offsets are arrays of the
fields of StoredGroup and StoredOffset. Format 2 is written while there are managed groups: each has a fifth element, {key: value} of its records.
Format 3 is written while a group has removed members: they are its sixth element.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from broker.coordinator.groups.records import (
    GroupKey,
    OffsetKey,
    RemovalKey,
    StoredGroup,
    StoredMember,
    StoredOffset,
    decode_group,
    decode_key,
    decode_managed_key,
    decode_offset,
    decode_removal,
    group_record,
    is_managed_key,
    offset_record,
    removal_record,
)
from broker.coordinator.groups.stored import CapturedGroup, StoredRemoval
from broker.coordinator.runtime.machine import Applied, Write
from broker.coordinator.runtime.reader import RecordFormatError
from broker.memory import text_bytes
from chronik._base.errors import DamageError
from wal.troubles import Trouble

log = logging.getLogger("chronik_cluster")

SKIPPED = Trouble("group_record_skipped", "check the offsets of the groups; the log of that node names the record", expires_ms=3_600_000)

STATE_VERSION = 3
_MANAGED_STATE_VERSION = 2
_CLASSIC_STATE_VERSION = 1
_RECORD_BYTES = 50
_OFFSET_BYTES: Final = 60
_MEMBER_BYTES = 150
_GROUP_MEMORY_BYTES = 800
_MEMORY_FACTOR = 4

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(tuple[int, list[CapturedGroup]])


def size_of(offset: StoredOffset | None, topic: str = "") -> int:
    """Approximate size of an offset in the captured state. A pending one is stored with its `topic`."""
    return _OFFSET_BYTES + len(topic) + text_bytes(offset.metadata) if offset is not None else 0


def size_of_member(member: StoredMember) -> int:
    return _MEMBER_BYTES + text_bytes(member.client_id) + text_bytes(member.instance_id) + len(member.subscription) + len(member.assignment)


def size_of_group(group: StoredGroup | None) -> int:
    if group is None:
        return 0
    return text_bytes(group.protocol_type) + text_bytes(group.protocol) + sum(map(size_of_member, group.members))


def _size_of_removal(removal: StoredRemoval | None) -> int:
    if removal is None:
        return 0
    return sum(_RECORD_BYTES + text_bytes(one.member_id) + text_bytes(one.client_id) for one in removal.members)


class ManagedRecords(NamedTuple):
    """The live records of a managed group, by key. Only the leader decodes them. `offsets`: as `GroupEntry.group_offset`."""

    values: dict[bytes, bytes]
    offsets: dict[bytes, int]


class GroupEntry:
    """One group. `group`: its last completed rebalance, None if it only commits offsets. `offsets`: by topic and partition. `pending`: offsets of
    open transactions, by producer id. Invariants: no inner dict is empty; `size_bytes` = size of all of them in the captured state."""

    __slots__ = ("encoded", "group", "group_offset", "managed", "offsets", "pending", "removal", "removal_offset", "size_bytes")

    def __init__(self) -> None:
        self.group: StoredGroup | None = None
        self.group_offset = -1  # of the record of `group`; not captured, so -1 after `restore`
        self.managed: ManagedRecords | None = None
        self.removal: StoredRemoval | None = None
        self.removal_offset = -1  # as `group_offset`
        self.offsets: dict[str, dict[int, StoredOffset]] = {}
        self.size_bytes = 0
        self.pending: dict[int, dict[tuple[str, int], StoredOffset]] = {}
        self.encoded: msgspec.Raw | None = None  # cache for `capture`, None after a change

    @property
    def vacant(self) -> bool:
        return self.group is None and self.managed is None and self.removal is None and not self.offsets and not self.pending

    def offset(self, topic: str, partition: int) -> StoredOffset | None:
        partitions = self.offsets.get(topic)
        return partitions.get(partition) if partitions is not None else None

    def is_pending(self, topic: str, partition: int) -> bool:
        """Whether an open transaction has an offset for the partition."""
        return bool(self.pending) and any((topic, partition) in offsets for offsets in self.pending.values())

    def all_offsets(self) -> Iterator[tuple[str, int, StoredOffset]]:
        for topic, partitions in self.offsets.items():
            for partition, offset in partitions.items():
                yield topic, partition, offset

    def values(self, topic: str, partition: int) -> list[StoredOffset]:
        """Return the committed offset of a partition, and those of open transactions."""
        found = (self.offset(topic, partition), *(offsets.get((topic, partition)) for offsets in self.pending.values()))
        return [offset for offset in found if offset is not None]

    def set_group(self, group: StoredGroup | None) -> None:
        self.size_bytes += size_of_group(group) - size_of_group(self.group)
        self.group = group

    def set_removal(self, removal: StoredRemoval | None, offset: int) -> None:
        self.size_bytes += _size_of_removal(removal) - _size_of_removal(self.removal)
        self.removal = removal
        self.removal_offset = offset

    def put_managed(self, key: bytes, value: bytes | None, offset: int) -> None:
        """Store or delete a record of a managed group."""
        managed = self.managed or ManagedRecords({}, {})
        if key in managed.values:
            self.size_bytes -= _RECORD_BYTES + len(key) + len(managed.values.pop(key))
            del managed.offsets[key]
        if value is not None:
            self.size_bytes += _RECORD_BYTES + len(key) + len(value)
            managed.values[key], managed.offsets[key] = value, offset
        self.managed = managed if managed.values else None

    def put(self, topic: str, partition: int, offset: StoredOffset) -> None:
        partitions = self.offsets.setdefault(topic, {})
        self.size_bytes += size_of(offset) - size_of(partitions.get(partition)) + (0 if partitions else len(topic))
        partitions[partition] = offset

    def drop(self, topic: str, partition: int) -> None:
        partitions = self.offsets.get(topic)
        if partitions is not None:
            self.size_bytes -= size_of(partitions.pop(partition, None))
            if not partitions:
                del self.offsets[topic]
                self.size_bytes -= len(topic)

    def put_pending(self, producer_id: int, topic: str, partition: int, offset: StoredOffset) -> None:
        """Store an offset of an open transaction."""
        offsets = self.pending.setdefault(producer_id, {})
        self.size_bytes += size_of(offset, topic) - size_of(offsets.get((topic, partition)), topic)
        offsets[topic, partition] = offset

    def drop_pending(self, topic: str, partition: int) -> None:
        """Forget the partition's offsets of all open transactions."""
        for offsets in self.pending.values():
            self.size_bytes -= size_of(offsets.pop((topic, partition), None), topic)

    def end_transaction(self, producer_id: int) -> dict[tuple[str, int], StoredOffset]:
        """Remove and return the offsets of an open transaction."""
        offsets = self.pending.pop(producer_id, {})
        self.size_bytes -= sum(size_of(offset, topic) for (topic, _), offset in offsets.items())
        return offsets


class GroupsState:
    """All groups of the partition. Only `replay`, `replay_marker` and `restore` change them. `size_bytes`: approximate size of the captured state.

    A change of an entry begins with `_begin` and ends with `_end`."""

    __slots__ = ("_writers", "entries", "size_bytes")

    def __init__(self) -> None:
        self.entries: dict[str, GroupEntry] = {}
        self.size_bytes = 0
        self._writers: dict[int, set[str]] = {}  # producer id -> groups with pending offsets of it

    def replay(self, record: Applied) -> None:
        """Apply one record. Records that cannot be decoded are skipped, on every replica alike."""
        if record.key is None:
            return
        try:
            key = decode_key(record.key)
            if isinstance(key, OffsetKey):
                self._replay_offset(key, record)
            elif isinstance(key, GroupKey):
                self._replay_group(key.group, None if record.value is None else decode_group(record.value), record.offset)
            elif isinstance(key, RemovalKey):
                self._replay_removal(key.group, None if record.value is None else decode_removal(record.value), record.offset)
            elif is_managed_key(record.key):
                self._replay_managed(record.key, record)
        except RecordFormatError as error:
            trouble = SKIPPED.logged("a malformed record of __consumer_offsets was skipped")
            log.error("__consumer_offsets: skipping the record at offset %d: %s", record.offset, error, extra=trouble)

    @property
    def memory_bytes(self) -> int:
        """Approximate memory of the state."""
        return _GROUP_MEMORY_BYTES * len(self.entries) + _MEMORY_FACTOR * self.size_bytes

    def pending_counts(self, producer_id: int) -> list[int]:
        """How many offsets the producer's open transaction has in each of its groups."""
        return [len(self.entries[group_id].pending[producer_id]) for group_id in self._writers.get(producer_id, ())]

    def records_below(self, group_id: str, offset: int) -> Iterator[Write | None]:
        """See `Machine`. An offset that an open transaction is about to replace is left out: as the later record, its copy would win."""
        entry = self.entries.get(group_id)
        if entry is None:
            return
        if entry.group is not None and entry.group_offset < offset:
            yield group_record(group_id, entry.group)
        if entry.removal is not None and entry.removal_offset < offset:
            yield removal_record(group_id, entry.removal)
        if entry.managed is not None:
            for key, stored in sorted(entry.managed.values.items()):
                yield Write(key, stored) if entry.managed.offsets[key] < offset else None
        for topic in list(entry.offsets):
            for partition in list(entry.offsets[topic]):
                value = entry.offsets[topic][partition]
                is_old = value.record_offset < offset and not entry.is_pending(topic, partition)
                yield offset_record(OffsetKey(group_id, topic, partition), value) if is_old else None

    def _begin(self, group_id: str) -> GroupEntry:
        entry = self.entries.get(group_id)
        if entry is None:
            entry = self.entries[group_id] = GroupEntry()
            self.size_bytes += text_bytes(group_id)
        self.size_bytes -= entry.size_bytes
        entry.encoded = None
        return entry

    def _end(self, group_id: str, entry: GroupEntry) -> None:
        self.size_bytes += entry.size_bytes
        if entry.vacant:
            self.size_bytes -= text_bytes(group_id)
            del self.entries[group_id]

    def _replay_group(self, group_id: str, group: StoredGroup | None, offset: int) -> None:
        entry = self._begin(group_id)
        entry.group_offset = offset
        entry.set_group(group)
        self._end(group_id, entry)

    def _replay_removal(self, group_id: str, removal: StoredRemoval | None, offset: int) -> None:
        entry = self._begin(group_id)
        entry.set_removal(removal, offset)
        self._end(group_id, entry)

    def _replay_managed(self, key: bytes, record: Applied) -> None:
        group_id = decode_managed_key(key).group
        entry = self._begin(group_id)
        entry.put_managed(key, record.value, record.offset)
        self._end(group_id, entry)

    def _replay_offset(self, key: OffsetKey, record: Applied) -> None:
        group_id, topic, partition = key
        value = None if record.value is None else decode_offset(record.value, record.headers, record.offset)
        entry = self._begin(group_id)
        if value is None:
            entry.drop(topic, partition)
            entry.drop_pending(topic, partition)  # a tombstone also deletes pending offsets
            self._drop_empty_pending(group_id, entry)
        elif record.producer_id < 0:
            entry.put(topic, partition, value)
        else:
            entry.put_pending(record.producer_id, topic, partition, value)
            self._writers.setdefault(record.producer_id, set()).add(group_id)
        self._end(group_id, entry)

    def replay_marker(self, producer_id: int, committed: bool) -> None:
        """End a producer's transaction. Its offsets are now committed, unless a later record has replaced them."""
        for group_id in self._writers.pop(producer_id, ()):
            entry = self._begin(group_id)
            for (topic, partition), value in entry.end_transaction(producer_id).items():
                known = entry.offset(topic, partition)
                if committed and (known is None or known.record_offset < value.record_offset):
                    entry.put(topic, partition, value)
            self._end(group_id, entry)

    def _drop_empty_pending(self, group_id: str, entry: GroupEntry) -> None:
        for producer_id in [producer_id for producer_id, offsets in entry.pending.items() if not offsets]:
            del entry.pending[producer_id]
            groups = self._writers.get(producer_id)
            if groups is not None:
                groups.discard(group_id)
                if not groups:
                    del self._writers[producer_id]

    def capture(self) -> bytes:
        parts = []
        version = _CLASSIC_STATE_VERSION
        for group_id, entry in self.entries.items():
            if entry.encoded is None:
                entry.encoded = msgspec.Raw(_encoder.encode(_stored(group_id, entry)))
            parts.append(entry.encoded)
            if entry.removal is not None:
                version = STATE_VERSION
            elif entry.managed is not None:
                version = max(version, _MANAGED_STATE_VERSION)
        return _encoder.encode((version, parts))

    def restore(self, data: bytes) -> None:
        """Raises DamageError."""
        self.entries = {}
        self._writers = {}
        self.size_bytes = 0
        if not data:
            return
        try:
            version, groups = _decoder.decode(data)
        except msgspec.MsgspecError as cause:
            raise DamageError(f"the state of a group coordinator cannot be decoded: {cause}") from cause
        if not _CLASSIC_STATE_VERSION <= version <= STATE_VERSION:
            raise DamageError(f"the state of a group coordinator has version {version}; this program supports {STATE_VERSION}, start a newer one")
        for group_id, group, offsets, pending, managed, removal in groups:
            entry = self._begin(group_id)
            for key, stored in (managed or {}).items():
                entry.put_managed(key, stored, -1)
            entry.set_group(group)
            entry.set_removal(removal, -1)
            entry.offsets = {topic: dict(partitions) for topic, partitions in offsets}
            entry.size_bytes += sum(map(len, entry.offsets)) + sum(size_of(offset) for _, partitions in offsets for _, offset in partitions)
            for producer_id, written in pending:
                for topic, partition, value in written:
                    entry.put_pending(producer_id, topic, partition, value)
                self._writers.setdefault(producer_id, set()).add(group_id)
            self._end(group_id, entry)


def _stored(group_id: str, entry: GroupEntry) -> tuple[object, ...]:
    offsets = [(topic, list(partitions.items())) for topic, partitions in entry.offsets.items()]
    pending = [(producer_id, [(*where, value) for where, value in written.items()]) for producer_id, written in entry.pending.items()]
    classic = group_id, entry.group, offsets, pending
    managed = None if entry.managed is None else entry.managed.values
    if entry.removal is not None:
        return (*classic, managed, entry.removal)
    return classic if managed is None else (*classic, managed)
