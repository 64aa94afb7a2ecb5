"""Keys and values of `__consumer_offsets` in Kafka's own format, so that tools that read the topic work.

Written: OffsetCommitKey 1, OffsetCommitValue 3, GroupMetadataKey 2, GroupMetadataValue 3 (big endian, version first, not flexible). A null value
deletes the key. Read: all versions up to 4. Offsets have an additional record header `topic.id` (16 bytes): it distinguishes topics that had the same
name. The record of a group's removed members is Chronik's own (docs/formats).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from broker.coordinator.groups.stored import RemovedMember, StoredRemoval
from broker.coordinator.groups.stored import StoredGroup as StoredGroup
from broker.coordinator.groups.stored import StoredMember as StoredMember
from broker.coordinator.groups.stored import StoredOffset as StoredOffset
from broker.coordinator.runtime.limits import STRING_BYTES_MAX
from broker.coordinator.runtime.machine import Write
from broker.coordinator.runtime.reader import Reader, RecordFormatError

OFFSET_KEY_VERSION: Final = 1
OFFSET_VALUE_VERSION: Final = 3
GROUP_KEY_VERSION = 2
GROUP_VALUE_VERSION = 3
NEWEST_VALUE_VERSION: Final = 4
MANAGED_TYPES = range(3, 24)
"""Kafka's record types of consumer, share and streams groups. The type stands in the place of the key's version."""
REMOVAL_TYPE: Final = 1000
"""Far above the record types of Kafka, whose tools skip the types that they do not know."""
TOPIC_ID_HEADER: Final = "topic.id"

_SHORT: Final = struct.Struct(">h")
_INT: Final = struct.Struct(">i")
_LONG: Final = struct.Struct(">q")
_OFFSET_HEAD: Final = struct.Struct(">hqi")


class OffsetKey(NamedTuple):
    group: str
    topic: str
    partition: int


class GroupKey(NamedTuple):
    group: str


class RemovalKey(NamedTuple):
    group: str


class ManagedKey(NamedTuple):
    record_type: int
    group: str
    name: str | None


def managed_record(key: ManagedKey, fields: bytearray | None) -> Write:
    name = b"" if key.name is None else _string(key.name)
    return Write(_SHORT.pack(key.record_type) + _string(key.group) + name, None if fields is None else _SHORT.pack(0) + fields)


def is_managed_key(data: bytes) -> bool:
    return int.from_bytes(data[:2]) in MANAGED_TYPES


def decode_managed_key(data: bytes) -> ManagedKey:
    """Raises RecordFormatError."""
    reader = Reader(data)
    return ManagedKey(reader.int16(), reader.text(), None if reader.at_end else reader.text())


def tombstones(keys: Iterable[bytes]) -> list[Write]:
    """Delete the records of a managed group, those of its members first."""
    return [Write(key, None) for key in sorted(keys, reverse=True)]


def offset_record(key: OffsetKey, value: StoredOffset, now_ms: int = -1) -> Write:
    """`expire_timestamp_ms` ≥ 0, a retention time set by the client, needs value version 1, which has no leader epoch.

    `now_ms`: the commit timestamp of a value that has none.
    """
    committed_ms = value.commit_timestamp_ms if value.commit_timestamp_ms >= 0 else now_ms
    headers = ((TOPIC_ID_HEADER, value.topic_id),) if value.topic_id else ()
    if value.expire_timestamp_ms >= 0:
        body = b"".join(
            (
                struct.pack(">hq", 1, value.offset),
                _string(value.metadata),
                struct.pack(">qq", committed_ms, value.expire_timestamp_ms),
            )
        )
    else:
        head = _OFFSET_HEAD.pack(OFFSET_VALUE_VERSION, value.offset, value.leader_epoch)
        body = b"".join((head, _string(value.metadata), _LONG.pack(committed_ms)))
    return Write(offset_key(key), body, headers)


def offset_tombstone(key: OffsetKey) -> Write:
    return Write(offset_key(key), None)


def offset_key(key: OffsetKey) -> bytes:
    return b"".join((_SHORT.pack(OFFSET_KEY_VERSION), _string(key.group), _string(key.topic), _INT.pack(key.partition)))


def group_record(group_id: str, group: StoredGroup) -> Write:
    parts = [
        _SHORT.pack(GROUP_VALUE_VERSION),
        _string(group.protocol_type),
        _INT.pack(group.generation_id),
        _string(group.protocol),
        _string(group.leader),
        _LONG.pack(group.state_timestamp_ms),
        _INT.pack(len(group.members)),
    ]
    for member in group.members:
        parts += (
            _string(member.member_id),
            _string(member.instance_id),
            _string(member.client_id),
            _string(member.client_host),
            struct.pack(">ii", member.rebalance_timeout_ms, member.session_timeout_ms),
            _bytes(member.subscription),
            _bytes(member.assignment),
        )
    return Write(_group_key(group_id), b"".join(parts))


def group_tombstone(group_id: str) -> Write:
    return Write(_group_key(group_id), None)


def removal_record(group_id: str, removal: StoredRemoval | None) -> Write:
    """Return the record of a group's removed members, or its tombstone."""
    key = _SHORT.pack(REMOVAL_TYPE) + _string(group_id)
    if removal is None:
        return Write(key, None)
    parts = [_SHORT.pack(0), _SHORT.pack(removal.is_refusing), _INT.pack(len(removal.members))]
    for member in removal.members:
        parts += (_string(member.member_id), _string(member.client_id), _INT.pack(member.rejoin_ms))
    return Write(key, b"".join(parts))


def _group_key(group_id: str) -> bytes:
    return _SHORT.pack(GROUP_KEY_VERSION) + _string(group_id)


def _string(text: str | None) -> bytes:
    if text is None:
        return b"\xff\xff"
    data = text.encode()
    if len(data) > STRING_BYTES_MAX:
        raise ValueError(f"a string has {len(data)} bytes, the limit is {STRING_BYTES_MAX}; the request was not checked")
    return _SHORT.pack(len(data)) + data


def _bytes(data: bytes) -> bytes:
    return _INT.pack(len(data)) + data


def decode_key(data: bytes) -> OffsetKey | GroupKey | RemovalKey | None:
    """Return None for keys of other kinds (see `is_managed_key`). Raises RecordFormatError."""
    reader = Reader(data)
    version = reader.int16()
    if version in (0, OFFSET_KEY_VERSION):
        return OffsetKey(reader.text(), reader.text(), reader.int32())
    if version == REMOVAL_TYPE:
        return RemovalKey(reader.text())
    return GroupKey(reader.text()) if version == GROUP_KEY_VERSION else None


def decode_offset(data: bytes, headers: Sequence[tuple[str, bytes | None]] = (), record_offset: int = -1) -> StoredOffset:
    """Raises RecordFormatError."""
    reader = Reader(data)
    version = _value_version(reader)
    offset = reader.int64()
    leader_epoch = reader.int32() if version >= 3 else -1
    metadata = reader.text()
    committed = reader.int64()
    expires = reader.int64() if version == 1 else -1
    topic_id = _topic_id(headers)
    if reader.flexible and not topic_id:
        topic_id = reader.tags().get(0, b"")
    return StoredOffset(offset, leader_epoch, metadata, committed, expires, topic_id, record_offset)


def _topic_id(headers: Sequence[tuple[str, bytes | None]]) -> bytes:
    for name, content in headers:
        if name == TOPIC_ID_HEADER and content is not None:
            return content
    return b""


def decode_group(data: bytes) -> StoredGroup:
    """Raises RecordFormatError."""
    reader = Reader(data)
    version = _value_version(reader)
    protocol_type, generation_id = reader.text(), reader.int32()
    protocol, leader = reader.nullable(), reader.nullable()
    timestamp_ms = reader.int64() if version >= 2 else -1
    members = tuple(_decode_member(reader, version) for _ in range(reader.count()))
    return StoredGroup(protocol_type, generation_id, protocol, leader, timestamp_ms, members)


def decode_removal(data: bytes) -> StoredRemoval:
    """Raises RecordFormatError."""
    reader = Reader(data)
    _value_version(reader)
    is_refusing = bool(reader.int16())
    members = tuple(RemovedMember(reader.text(), reader.text(), reader.int32()) for _ in range(reader.count()))
    return StoredRemoval(members, is_refusing)


def _decode_member(reader: Reader, version: int) -> StoredMember:
    member_id = reader.text()
    instance_id = reader.nullable() if version >= 3 else None
    client_id, client_host = reader.text(), reader.text()
    rebalance = reader.int32() if version >= 1 else -1
    session = reader.int32()
    member = StoredMember(
        member_id, instance_id, client_id, client_host, rebalance if version >= 1 else session, session, reader.blob(), reader.blob()
    )
    if reader.flexible:
        reader.tags()
    return member


def _value_version(reader: Reader) -> int:
    version = reader.int16()
    if not 0 <= version <= NEWEST_VALUE_VERSION:
        raise RecordFormatError(f"value version {version} is unknown; versions 0 to {NEWEST_VALUE_VERSION} are supported")
    reader.flexible = version >= 4
    return version
