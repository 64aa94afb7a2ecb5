"""Codec of Produce (key 0), versions 3-13. Written by hand, because it is the hottest message; tests compare it with the generated classes.

Topics are plain tuples, and records are views of the request's buffer. The topic key is its name (`str`) up to v12 and its id (16 `bytes`) from
v13 on. The response uses the same key. Pure: no I/O, no clock. Malformed bytes raise ProtocolError.

v3 transactional id · v5 log start offset · v7 zstd · v8 error message · v9 flexible · v10 current leader, endpoints (KIP-951) · v13 topic ids
(KIP-516).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final, NamedTuple

from chronik._kafka.protocol.errors import DECODE_FAULTS, ProtocolError, bad_length, malformed, too_many, truncated
from chronik._kafka.protocol.primitives import read_string_length, read_uvarint, skip_tagged_fields, write_uvarint

TopicKey = str | bytes

_I16: Final = Struct(">h")
_I32: Final = Struct(">i")
_ACKS_TIMEOUT: Final = Struct(">hi")
_LEGACY_START: Final = Struct(">hhiih")
_LEGACY_PARTITION: Final = Struct(">iii")
_PAIR: Final = Struct(">ii")
_unpack_flexible_start: Final[Callable[[memoryview, int], tuple[int, int, int, int, int]]] = Struct(">BhiBB").unpack_from
_unpack_count_and_index: Final[Callable[[memoryview, int], tuple[int, int]]] = Struct(">Bi").unpack_from
_unpack_three_tags: Final[Callable[[memoryview, int], tuple[int, int]]] = Struct(">HB").unpack_from

TOPICS_MAX: Final = 8_192
PARTITIONS_MAX: Final = 16_384
"""Limit per request. Clients send at most max.request.size (1 MB) per broker: a few thousand of the smallest batches."""
PARTITIONS_FREE: Final = 1_000
"""Every request may name this many partitions. The limit for more is asked for while decoding, which would take up to 40 ms."""

_NAMES_MAX: Final = 16_384
_NAME_BYTES_MAX: Final = 249
"""Longest valid topic name. Longer names are not cached, so that the caches stay below 20 MB."""
_names: Final[dict[bytes, str]] = {}
_prefixes: Final[dict[tuple[TopicKey, bool], bytes]] = {}


class ProduceRequest:
    """`topics` = [(topic key, [(partition index, records or None), ...]), ...], in the order of the request."""

    __slots__ = ("acks", "timeout_ms", "topics", "transactional_id")

    def __init__(
        self, transactional_id: str | None, acks: int, timeout_ms: int, topics: list[tuple[TopicKey, list[tuple[int, memoryview | None]]]]
    ) -> None:
        self.transactional_id = transactional_id
        self.acks = acks
        self.timeout_ms = timeout_ms
        self.topics = topics


class LeaderHint(NamedTuple):
    """The current leader (KIP-951). -1 = unknown."""

    leader_id: int
    leader_epoch: int


class Endpoint(NamedTuple):
    node_id: int
    host: str
    port: int
    rack: str | None


class ProducedPartition:
    """The response for one partition. `leader` is sent from v10 on. `message` and `record_errors` (position in the batch, message) are sent from v8
    on."""

    __slots__ = ("base_offset", "error", "leader", "log_append_time_ms", "log_start_offset", "message", "partition", "record_errors")

    def __init__(
        self,
        partition: int,
        error: int,
        base_offset: int,
        log_append_time_ms: int,
        log_start_offset: int,
        message: str | None = None,
        leader: LeaderHint | None = None,
        record_errors: Sequence[tuple[int, str]] = (),
    ) -> None:
        self.partition = partition
        self.error = error
        self.base_offset = base_offset
        self.log_append_time_ms = log_append_time_ms
        self.log_start_offset = log_start_offset
        self.message = message
        self.leader = leader
        self.record_errors = record_errors


def topic_name(raw: bytes) -> str:
    """Decode a topic name. Cached, because names repeat. Raises UnicodeDecodeError."""
    name = _names.get(raw)
    if name is None:
        name = raw.decode()
        if len(raw) <= _NAME_BYTES_MAX:
            if len(_names) >= _NAMES_MAX:
                _names.clear()
            _names[raw] = name
    return name


def _partitions_max() -> int:
    return PARTITIONS_MAX


def decode_produce_request(
    buffer: memoryview, position: int, version: int, partitions_max: Callable[[], int] = _partitions_max
) -> tuple[ProduceRequest, int]:
    """Decode the body at byte `position`. Returns (request, next position). Raises ProtocolError.

    `partitions_max()`: how many partitions a request may name. Called for large requests only.
    """
    try:
        if version >= 9:
            return _decode_flexible(buffer, position, version, partitions_max)
        return _decode_legacy(buffer, position, partitions_max)
    except DECODE_FAULTS as fault:
        raise malformed("ProduceRequest", version, len(buffer), fault) from fault


def _decode_legacy(buffer: memoryview, position: int, partitions_max: Callable[[], int]) -> tuple[ProduceRequest, int]:
    size = len(buffer)
    if size - position < 26:
        return _decode_legacy_any(buffer, position, size, partitions_max)
    id_length, acks, timeout_ms, topic_count, name_length = _LEGACY_START.unpack_from(buffer, position)
    name_end = position + 14 + name_length
    if id_length == -1 and topic_count == 1 and name_length >= 0 and name_end + 12 <= size:
        partition_count, index, length = _LEGACY_PARTITION.unpack_from(buffer, name_end)
        start = name_end + 12
        stop = start + length
        if partition_count == 1 and start <= stop <= size:
            name = topic_name(bytes(buffer[position + 14 : name_end]))
            return ProduceRequest(None, acks, timeout_ms, [(name, [(index, buffer[start:stop])])]), stop
    return _decode_legacy_any(buffer, position, size, partitions_max)


def _decode_legacy_any(buffer: memoryview, position: int, size: int, partitions_max: Callable[[], int]) -> tuple[ProduceRequest, int]:
    transactional_id, position = _legacy_string(buffer, position, size, "transactional_id")
    acks, timeout_ms = _ACKS_TIMEOUT.unpack_from(buffer, position)
    (topic_count,) = _I32.unpack_from(buffer, position + 6)
    position += 10
    _check_count("topic_data", position, topic_count, 6, size)
    allowed = _check_topics(topic_count, partitions_max)
    named = 0
    topics: list[tuple[TopicKey, list[tuple[int, memoryview | None]]]] = []
    for _ in range(topic_count):
        name, position = _legacy_string(buffer, position, size, "name")
        if name is None:
            raise bad_length("ProduceRequest.name", position, -1)
        (partition_count,) = _I32.unpack_from(buffer, position)
        position += 4
        _check_count("partition_data", position, partition_count, 8, size)
        named += max(partition_count, 1)  # a topic without partitions also counts
        if named > allowed:
            allowed = _check_partitions(named, partitions_max)
        partitions: list[tuple[int, memoryview | None]] = []
        for _ in range(partition_count):
            index, length = _PAIR.unpack_from(buffer, position)
            position += 8
            if length < 0:
                if length != -1:
                    raise bad_length("ProduceRequest.records", position, length)
                partitions.append((index, None))
                continue
            if length > size - position:
                raise truncated("ProduceRequest.records", position, length, size - position)
            partitions.append((index, buffer[position : position + length]))
            position += length
        topics.append((name, partitions))
    return ProduceRequest(transactional_id, acks, timeout_ms, topics), position


def _decode_flexible(buffer: memoryview, position: int, version: int, partitions_max: Callable[[], int]) -> tuple[ProduceRequest, int]:
    size = len(buffer)
    if size - position < 20:
        return _decode_flexible_any(buffer, position, size, version, partitions_max)
    null_id, acks, timeout_ms, topic_count, name_length = _unpack_flexible_start(buffer, position)
    # Fast path: one topic, one partition, no transactional id, no tags. All varints except the records' length have one byte.
    if null_id == 0 and topic_count == 2:
        name_start, name_end = (position + 9, position + 8 + name_length) if version < 13 else (position + 8, position + 24)
        if (0 < name_length < 128 or version >= 13) and name_end + 6 < size:
            partition_count, index = _unpack_count_and_index(buffer, name_end)
            length, start = read_uvarint(buffer, name_end + 5)
            stop = start + length - 1
            if partition_count == 2 and length and stop + 3 <= size and _unpack_three_tags(buffer, stop) == (0, 0):
                raw = buffer[name_start:name_end].tobytes()
                key: TopicKey = topic_name(raw) if version < 13 else raw
                return ProduceRequest(None, acks, timeout_ms, [(key, [(index, buffer[start:stop])])]), stop + 3
    return _decode_flexible_any(buffer, position, size, version, partitions_max)


def _decode_flexible_any(buffer: memoryview, position: int, size: int, version: int, partitions_max: Callable[[], int]) -> tuple[ProduceRequest, int]:
    transactional_id, position = _compact_string(buffer, position, size, "transactional_id")
    acks, timeout_ms = _ACKS_TIMEOUT.unpack_from(buffer, position)
    topic_count, position = read_uvarint(buffer, position + 6)
    _check_count("topic_data", position, topic_count - 1, 3, size)
    allowed = _check_topics(topic_count - 1, partitions_max)
    named = 0
    topics: list[tuple[TopicKey, list[tuple[int, memoryview | None]]]] = []
    for _ in range(topic_count - 1):
        key: TopicKey
        if version >= 13:
            if size - position < 16:
                raise truncated("ProduceRequest.topic_id", position, 16, size - position)
            key = bytes(buffer[position : position + 16])
            position += 16
        else:
            name, position = _compact_string(buffer, position, size, "name")
            if name is None:
                raise bad_length("ProduceRequest.name", position, -1)
            key = name
        partition_count, position = read_uvarint(buffer, position)
        _check_count("partition_data", position, partition_count - 1, 6, size)
        named += max(partition_count - 1, 1)  # a topic without partitions also counts
        if named > allowed:
            allowed = _check_partitions(named, partitions_max)
        partitions: list[tuple[int, memoryview | None]] = []
        for _ in range(partition_count - 1):
            (index,) = _I32.unpack_from(buffer, position)
            length, position = read_uvarint(buffer, position + 4)
            if length == 0:
                partitions.append((index, None))
            else:
                length -= 1
                if length > size - position:
                    raise truncated("ProduceRequest.records", position, length, size - position)
                partitions.append((index, buffer[position : position + length]))
                position += length
            position = skip_tagged_fields(buffer, position, size)
        position = skip_tagged_fields(buffer, position, size)
        topics.append((key, partitions))
    position = skip_tagged_fields(buffer, position, size)
    return ProduceRequest(transactional_id, acks, timeout_ms, topics), position


def _check_count(field: str, position: int, count: int, smallest: int, size: int) -> None:
    if count < 0:
        raise bad_length(f"ProduceRequest.{field}", position, count)
    if count * smallest > size - position:
        raise too_many(f"ProduceRequest.{field}", position, count, size - position)


def _check_topics(count: int, partitions_max: Callable[[], int]) -> int:
    """Return how many partitions the request may name before `_check_partitions` is called."""
    if count > TOPICS_MAX:
        raise ProtocolError(f"ProduceRequest: {count} topics, at most {TOPICS_MAX} are allowed; split the request")
    return PARTITIONS_FREE if count <= PARTITIONS_FREE else _check_partitions(count, partitions_max)


def _check_partitions(named: int, partitions_max: Callable[[], int]) -> int:
    """Return the limit of partitions. Raises ProtocolError if the request names more."""
    allowed = min(partitions_max(), PARTITIONS_MAX)
    if named > allowed:
        raise ProtocolError(f"ProduceRequest: {named} partitions or more, at most {allowed} are allowed; split the request")
    return allowed


def _legacy_string(buffer: memoryview, position: int, size: int, field: str) -> tuple[str | None, int]:
    (length,) = _I16.unpack_from(buffer, position)
    position += 2
    if length < 0:
        if length != -1:
            raise bad_length(f"ProduceRequest.{field}", position, length)
        return None, position
    if length > size - position:
        raise truncated(f"ProduceRequest.{field}", position, length, size - position)
    return topic_name(bytes(buffer[position : position + length])), position + length


def _compact_string(buffer: memoryview, position: int, size: int, field: str) -> tuple[str | None, int]:
    length, position = read_string_length(buffer, position)
    if length == 0:
        return None, position
    length -= 1
    if length > size - position:
        raise truncated(f"ProduceRequest.{field}", position, length, size - position)
    return topic_name(bytes(buffer[position : position + length])), position + length


_RESULT_V3: Final = Struct(">ihqqi")
_RESULT_V5: Final = Struct(">ihqqqi")
_RESULT_V8: Final = Struct(">ihqqqihi")
_RESULT_V9: Final = Struct(">ihqqqIib")  # 01 00 00 00 = no record errors, null message, no tags of partition and topic; then throttle time, no tags
_NO_ERRORS: Final = 0x01000000


def encode_produce_response(
    version: int,
    topics: Sequence[tuple[TopicKey, Sequence[ProducedPartition]]],
    endpoints: Sequence[Endpoint] = (),
    throttle_time_ms: int = 0,
) -> bytes:
    """Return the response body, without its header."""
    if len(topics) == 1:
        key, results = topics[0]
        if len(results) == 1:
            only = results[0]
            if only.message is None and only.leader is None and not only.record_errors and not endpoints:
                index, error, base_offset = only.partition, only.error, only.base_offset
                append_time_ms, log_start_offset = only.log_append_time_ms, only.log_start_offset
                if version >= 9:
                    return _prefix(key, True) + _RESULT_V9.pack(
                        index, error, base_offset, append_time_ms, log_start_offset, _NO_ERRORS, throttle_time_ms, 0
                    )
                if version == 8:
                    return _prefix(key, False) + _RESULT_V8.pack(index, error, base_offset, append_time_ms, log_start_offset, 0, -1, throttle_time_ms)
                if version >= 5:
                    return _prefix(key, False) + _RESULT_V5.pack(index, error, base_offset, append_time_ms, log_start_offset, throttle_time_ms)
                return _prefix(key, False) + _RESULT_V3.pack(index, error, base_offset, append_time_ms, throttle_time_ms)
    if version >= 9:
        return _encode_flexible(version, topics, endpoints, throttle_time_ms)
    return _encode_legacy(version, topics, throttle_time_ms)


def _prefix(key: TopicKey, flexible: bool) -> bytes:
    """Return the cached bytes before the only partition of the only topic: counts and topic."""
    prefix = _prefixes.get((key, flexible))
    if prefix is None:
        if flexible:
            prefix = b"\x02" + compact_key(key) + b"\x02"
        else:
            prefix = b"\0\0\0\x01" + legacy_string(key if isinstance(key, str) else "") + b"\0\0\0\x01"
        if len(key) <= _NAME_BYTES_MAX:
            if len(_prefixes) >= _NAMES_MAX:
                _prefixes.clear()
            _prefixes[(key, flexible)] = prefix
    return prefix


_PARTITION_V3: Final = Struct(">ihqq")
_PARTITION_V5: Final = Struct(">ihqqq")


def _encode_legacy(version: int, topics: Sequence[tuple[TopicKey, Sequence[ProducedPartition]]], throttle_time_ms: int) -> bytes:
    out = bytearray(_I32.pack(len(topics)))
    for key, results in topics:
        out += legacy_string(key if isinstance(key, str) else "")
        out += _I32.pack(len(results))
        for one in results:
            if version >= 5:
                out += _PARTITION_V5.pack(one.partition, one.error, one.base_offset, one.log_append_time_ms, one.log_start_offset)
            else:
                out += _PARTITION_V3.pack(one.partition, one.error, one.base_offset, one.log_append_time_ms)
            if version >= 8:
                out += _I32.pack(len(one.record_errors))
                for place, text in one.record_errors:
                    out += _I32.pack(place) + legacy_string(text)
                out += b"\xff\xff" if one.message is None else legacy_string(one.message)
    out += _I32.pack(throttle_time_ms)
    return bytes(out)


def _encode_flexible(
    version: int, topics: Sequence[tuple[TopicKey, Sequence[ProducedPartition]]], endpoints: Sequence[Endpoint], throttle_time_ms: int
) -> bytes:
    out = bytearray()
    write_uvarint(out, len(topics) + 1)
    for key, results in topics:
        out += compact_key(key)
        write_uvarint(out, len(results) + 1)
        for one in results:
            out += _PARTITION_V5.pack(one.partition, one.error, one.base_offset, one.log_append_time_ms, one.log_start_offset)
            if one.record_errors:
                write_uvarint(out, len(one.record_errors) + 1)
                for place, text in one.record_errors:
                    out += _I32.pack(place) + compact_string(text) + b"\0"
            else:
                out.append(1)
            out += compact_string(one.message)
            out += b"\0" if one.leader is None or version < 10 else leader_tag(0, one.leader)
        out.append(0)
    out += _I32.pack(throttle_time_ms)
    out += endpoints_tag(endpoints) if endpoints and version >= 10 else b"\0"
    return bytes(out)


# Shared with Fetch responses.


def legacy_string(text: str) -> bytes:
    raw = text.encode()
    return _I16.pack(len(raw)) + raw


def compact_string(text: str | None) -> bytes:
    if text is None:
        return b"\0"
    raw = text.encode()
    head = bytearray()
    write_uvarint(head, len(raw) + 1)
    return bytes(head) + raw


def compact_key(key: TopicKey) -> bytes:
    return compact_string(key) if isinstance(key, str) else key


def leader_tag(tag: int, leader: LeaderHint) -> bytes:
    """Return a section of tagged fields with only CurrentLeader."""
    return bytes((1, tag, 9)) + _PAIR.pack(leader.leader_id, leader.leader_epoch) + b"\0"


def endpoints_tag(endpoints: Sequence[Endpoint]) -> bytes:
    """Return a section of tagged fields with only NodeEndpoints (tag 0 in Produce and Fetch responses)."""
    body = bytearray()
    write_uvarint(body, len(endpoints) + 1)
    for node_id, host, port, rack in endpoints:
        body += _I32.pack(node_id)
        body += compact_string(host)
        body += _I32.pack(port)
        body += compact_string(rack)
        body.append(0)
    out = bytearray(b"\x01\x00")
    write_uvarint(out, len(body))
    return bytes(out + body)
