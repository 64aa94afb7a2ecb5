"""Codec of Fetch (key 1), versions 4-18. Written by hand: requests are plain objects, and responses are lists of buffers that include the record
batches without copying them.

The topic key is its name (`str`) up to v12 and its id (16 `bytes`) from v13 on. Pure: no I/O, no clock. Malformed bytes raise ProtocolError.

v5 log start offset · v7 sessions (KIP-227) · v9 leader epoch · v11 rack · v12 flexible, current leader · v13 topic ids (KIP-516) · v15 replica id
moves to a tag · v16 endpoints (KIP-951) · v17, v18 tags that only followers use.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final, NamedTuple

from chronik._kafka.protocol.errors import DECODE_FAULTS, ProtocolError, bad_length, malformed, too_many, truncated
from chronik._kafka.protocol.primitives import Buffer, read_numbers, read_string_length, read_uvarint, skip_tagged_fields, write_uvarint
from chronik._kafka.protocol.produce import Endpoint, LeaderHint, TopicKey, compact_key, endpoints_tag, leader_tag, legacy_string, topic_name

TOPICS_MAX: Final = 16_384
"""Topics in a request. As many with one partition each would exceed the size limit of a request."""
DEBUGGING_REPLICA_ID: Final = -2
"""The replica id of a tool that compares the replicas."""
_REPLICA_STATE_TAG: Final = 1

_I16: Final = Struct(">h")
_I32: Final = Struct(">i")
_HEAD_V4: Final = Struct(">iiiib")
_PARTITION_V4: Final = Struct(">iqi")
_PARTITION_V5: Final = Struct(">iqqi")
_PARTITION_V9: Final = Struct(">iiqqi")
_unpack_head_v7: Final[Callable[[bytes, int], tuple[int, int, int, int, int, int, int]]] = Struct(">iiiibii").unpack_from
_unpack_head_v15: Final[Callable[[bytes, int], tuple[int, int, int, int, int, int]]] = Struct(">iiibii").unpack_from
_unpack_partition_v12: Final[Callable[[bytes, int], tuple[int, int, int, int, int, int]]] = Struct(">iiqiqi").unpack_from


class FetchPartition:
    """The request for one partition. `current_leader_epoch` -1: no check. Compiled code makes such an object much faster than a named tuple."""

    __slots__ = ("current_leader_epoch", "fetch_offset", "max_bytes", "partition", "topic")

    def __init__(self, topic: TopicKey, partition: int, current_leader_epoch: int, fetch_offset: int, max_bytes: int) -> None:
        self.topic = topic
        self.partition = partition
        self.current_leader_epoch = current_leader_epoch
        self.fetch_offset = fetch_offset
        self.max_bytes = max_bytes

    def reads_like(self, other: FetchPartition) -> bool:
        """Compare it with another request for the same partition."""
        has_same_position = self.fetch_offset == other.fetch_offset and self.current_leader_epoch == other.current_leader_epoch
        return has_same_position and self.max_bytes == other.max_bytes


class FetchRequest(NamedTuple):
    """Below v7 `session_id` is 0 and `session_epoch` -1. `isolation_level` 1 = read committed. `forgotten` = [(topic, partition), ...]."""

    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    isolation_level: int
    session_id: int
    session_epoch: int
    partitions: list[FetchPartition]
    forgotten: list[tuple[TopicKey, int]]
    rack: str = ""
    is_debugging: bool = False


class FetchedPartition(NamedTuple):
    """The response for one partition. `chunks` have `size` bytes in total. `aborted` = [(producer id, first offset)], None for read_uncommitted."""

    partition: int
    error: int
    high_watermark: int
    last_stable_offset: int
    log_start_offset: int
    aborted: Sequence[tuple[int, int]] | None = None
    chunks: Sequence[Buffer] = ()
    size: int = 0
    leader: LeaderHint | None = None
    preferred_replica: int = -1


def decode_fetch_request(buffer: Buffer, position: int, version: int) -> tuple[FetchRequest, int]:
    """Decode the body at byte `position`. Returns (request, next position). Raises ProtocolError."""
    if type(buffer) is not bytes:
        buffer = bytes(buffer)  # slicing bytes is cheaper than slicing views, and there are no records to copy
    try:
        if version >= 12:
            return _decode_flexible(buffer, position, len(buffer), version)
        return _decode_legacy(buffer, position, len(buffer), version)
    except DECODE_FAULTS as fault:
        raise malformed("FetchRequest", version, len(buffer), fault) from fault


def _decode_legacy(buffer: bytes, position: int, size: int, version: int) -> tuple[FetchRequest, int]:
    session_id, session_epoch = 0, -1
    if version >= 7:
        replica_id, max_wait_ms, min_bytes, max_bytes, isolation_level, session_id, session_epoch = _unpack_head_v7(buffer, position)
        position += 25
    else:
        replica_id, max_wait_ms, min_bytes, max_bytes, isolation_level = _HEAD_V4.unpack_from(buffer, position)
        position += 17
    (topic_count,) = _I32.unpack_from(buffer, position)
    position += 4
    _check_topics("topics", position, topic_count, 6, size)
    partitions: list[FetchPartition] = []
    for _ in range(topic_count):
        name, position = _legacy_name(buffer, position, size)
        (count,) = _I32.unpack_from(buffer, position)
        position += 4
        _check_count("partitions", position, count, 16, size)
        for _ in range(count):
            if version >= 9:
                index, epoch, offset, _, limit = _PARTITION_V9.unpack_from(buffer, position)
                position += 28
            elif version >= 5:
                index, offset, _, limit = _PARTITION_V5.unpack_from(buffer, position)
                epoch = -1
                position += 24
            else:
                index, offset, limit = _PARTITION_V4.unpack_from(buffer, position)
                epoch = -1
                position += 16
            partitions.append(FetchPartition(name, index, epoch, offset, limit))
    forgotten: list[tuple[TopicKey, int]] = []
    if version >= 7:
        (topic_count,) = _I32.unpack_from(buffer, position)
        position += 4
        _check_topics("forgotten_topics_data", position, topic_count, 6, size)
        for _ in range(topic_count):
            name, position = _legacy_name(buffer, position, size)
            (count,) = _I32.unpack_from(buffer, position)
            position += 4
            _check_count("partitions", position, count, 4, size)
            forgotten += [(name, index) for index in read_numbers(buffer, position, count, "i")]
            position += 4 * count
    rack = ""
    if version >= 11:
        (length,) = _I16.unpack_from(buffer, position)
        position += 2
        if length < 0:
            raise bad_length("FetchRequest.rack_id", position, length)
        if length > size - position:
            raise truncated("FetchRequest.rack_id", position, length, size - position)
        rack = buffer[position : position + length].decode()
        position += length
    is_debugging = replica_id == DEBUGGING_REPLICA_ID
    request = FetchRequest(max_wait_ms, min_bytes, max_bytes, isolation_level, session_id, session_epoch, partitions, forgotten, rack, is_debugging)
    return request, position


def _decode_flexible(buffer: bytes, position: int, size: int, version: int) -> tuple[FetchRequest, int]:
    if version >= 15:
        max_wait_ms, min_bytes, max_bytes, isolation_level, session_id, session_epoch = _unpack_head_v15(buffer, position)
        position += 21
        replica_id = -1
    else:
        replica_id, max_wait_ms, min_bytes, max_bytes, isolation_level, session_id, session_epoch = _unpack_head_v7(buffer, position)
        position += 25
    topic_count, position = read_uvarint(buffer, position)
    _check_topics("topics", position, topic_count - 1, 3, size)
    partitions: list[FetchPartition] = []
    for _ in range(topic_count - 1):
        key, position = _compact_key(buffer, position, size, version)
        count, position = read_uvarint(buffer, position)
        _check_count("partitions", position, count - 1, 33, size)
        for _ in range(count - 1):
            index, epoch, offset, _, _, limit = _unpack_partition_v12(buffer, position)
            position += 32
            partitions.append(FetchPartition(key, index, epoch, offset, limit))
            position = position + 1 if buffer[position] == 0 else skip_tagged_fields(buffer, position, size)
        position = skip_tagged_fields(buffer, position, size)
    topic_count, position = read_uvarint(buffer, position)
    _check_topics("forgotten_topics_data", position, topic_count - 1, 3, size)
    forgotten: list[tuple[TopicKey, int]] = []
    for _ in range(topic_count - 1):
        key, position = _compact_key(buffer, position, size, version)
        count, position = read_uvarint(buffer, position)
        count -= 1
        _check_count("partitions", position, count, 4, size)
        forgotten += [(key, index) for index in read_numbers(buffer, position, count, "i")]
        position = skip_tagged_fields(buffer, position + 4 * count, size)
    length, position = read_string_length(buffer, position)
    if length == 0:
        raise bad_length("FetchRequest.rack_id", position, -1)
    _check_string("rack_id", position, length - 1, size)
    rack = buffer[position : position + length - 1].decode()
    tags = position + length - 1
    position = skip_tagged_fields(buffer, tags, size)
    if version >= 15 and buffer[tags] != 0:
        replica_id = _tagged_replica_id(buffer, tags)
    is_debugging = replica_id == DEBUGGING_REPLICA_ID
    request = FetchRequest(max_wait_ms, min_bytes, max_bytes, isolation_level, session_id, session_epoch, partitions, forgotten, rack, is_debugging)
    return request, position


def _tagged_replica_id(buffer: bytes, position: int) -> int:
    """Return the replica id among the request's tagged fields, or -1. Their lengths are checked already."""
    count, position = read_uvarint(buffer, position)
    for _ in range(count):
        tag, position = read_uvarint(buffer, position)
        length, position = read_uvarint(buffer, position)
        if tag == _REPLICA_STATE_TAG and length >= _I32.size:
            return int(_I32.unpack_from(buffer, position)[0])
        position += length
    return -1


def _check_topics(field: str, position: int, count: int, smallest: int, size: int) -> None:
    _check_count(field, position, count, smallest, size)
    if count > TOPICS_MAX:
        raise ProtocolError(f"FetchRequest.{field}: {count} topics, at most {TOPICS_MAX} are allowed")


def _check_count(field: str, position: int, count: int, smallest: int, size: int) -> None:
    if count < 0:
        raise bad_length(f"FetchRequest.{field}", position, count)
    if count * smallest > size - position:
        raise too_many(f"FetchRequest.{field}", position, count, size - position)


def _check_string(field: str, position: int, length: int, size: int) -> None:
    if length > size - position:
        raise truncated(f"FetchRequest.{field}", position, length, size - position)


def _legacy_name(buffer: bytes, position: int, size: int) -> tuple[str, int]:
    (length,) = _I16.unpack_from(buffer, position)
    position += 2
    if length < 0:
        raise bad_length("FetchRequest.topic", position, length)
    if length > size - position:
        raise truncated("FetchRequest.topic", position, length, size - position)
    return topic_name(buffer[position : position + length]), position + length


def _compact_key(buffer: bytes, position: int, size: int, version: int) -> tuple[TopicKey, int]:
    if version >= 13:
        if size - position < 16:
            raise truncated("FetchRequest.topic_id", position, 16, size - position)
        return buffer[position : position + 16], position + 16
    length, position = read_string_length(buffer, position)
    if length == 0:
        raise bad_length("FetchRequest.topic", position, -1)
    _check_string("topic", position, length - 1, size)
    return topic_name(buffer[position : position + length - 1]), position + length - 1


_TOP_V4: Final = Struct(">i")
_TOP_V7: Final = Struct(">ihi")
_RESULT_V4: Final = Struct(">ihqq")
_RESULT_V5: Final = Struct(">ihqqq")
_ABORTED: Final = Struct(">qq")
_ABORTED_FLEXIBLE: Final = Struct(">qqb")
_MINUS_ONE: Final = b"\xff\xff\xff\xff"


def encode_fetch_response(
    version: int,
    error: int,
    session_id: int,
    topics: Sequence[tuple[TopicKey, Sequence[FetchedPartition | bytes]]],
    endpoints: Sequence[Endpoint] = (),
    throttle_time_ms: int = 0,
) -> tuple[list[Buffer], int]:
    """Return the response body as buffers, and their total size. The partitions' chunks are included without copying.

    `endpoints` are sent from v16 on, the current leader of a partition from v12 on. Bytes in place of a partition are from `encode_quiet_partition`.
    """
    flexible = version >= 12
    parts: list[Buffer] = []
    size = 0
    out = bytearray(_TOP_V7.pack(throttle_time_ms, error, session_id) if version >= 7 else _TOP_V4.pack(throttle_time_ms))
    if flexible:
        write_uvarint(out, len(topics) + 1)
    else:
        out += _I32.pack(len(topics))
    for key, results in topics:
        if flexible:
            out += compact_key(key)
            write_uvarint(out, len(results) + 1)
        else:
            out += legacy_string(key if isinstance(key, str) else "")
            out += _I32.pack(len(results))
        for result in results:
            if isinstance(result, bytes):
                out += result
                continue
            _encode_partition_head(out, version, result)
            if result.size:
                size += len(out) + result.size
                parts.append(out)
                parts += result.chunks
                out = bytearray()
            if flexible:
                out += b"\0" if result.leader is None else leader_tag(1, result.leader)
        if flexible:
            out.append(0)
    if flexible:
        out += endpoints_tag(endpoints) if endpoints and version >= 16 else b"\0"
    if out:
        parts.append(out)
        size += len(out)
    return parts, size


def encode_quiet_partition(version: int, result: FetchedPartition) -> bytes:
    """Encode a result that has neither records nor an error, so that later responses can repeat it."""
    out = bytearray()
    _encode_partition_head(out, version, result)
    if version >= 12:
        out.append(0)
    return bytes(out)


def _encode_partition_head(out: bytearray, version: int, result: FetchedPartition) -> None:
    """Encode a partition up to and including the length of its records."""
    if version >= 5:
        out += _RESULT_V5.pack(result.partition, result.error, result.high_watermark, result.last_stable_offset, result.log_start_offset)
    else:
        out += _RESULT_V4.pack(result.partition, result.error, result.high_watermark, result.last_stable_offset)
    aborted = result.aborted
    preferred = _MINUS_ONE if result.preferred_replica < 0 else _I32.pack(result.preferred_replica)
    if version >= 12:
        if aborted is None:
            out.append(0)
        else:
            write_uvarint(out, len(aborted) + 1)
            for producer_id, first_offset in aborted:
                out += _ABORTED_FLEXIBLE.pack(producer_id, first_offset, 0)
        out += preferred
        write_uvarint(out, result.size + 1)
        return
    if aborted is None:
        out += _MINUS_ONE
    else:
        out += _I32.pack(len(aborted))
        for producer_id, first_offset in aborted:
            out += _ABORTED.pack(producer_id, first_offset)
    if version >= 11:
        out += preferred
    out += _I32.pack(result.size)
