"""Encodes and decodes transport messages, which hold the Raft messages of many groups. No I/O, no clock.

The format is the protobuf message chronik.raft.RaftBatch, see `docs/formats/raft-wire.md`. It is encoded by hand, because a generated class would
copy each payload twice and create a Python object per field. Fixed-size rows are packed into three tables; all payloads follow each other in the last
field.

A CRC32C covers the tables; each payload has the CRC32C of its entry. Decoding invalid bytes raises WireError; the allocated
memory is always proportional to the input.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from struct import Struct
from typing import Final, NamedTuple

from crc32c import crc32c

from chronik._base.errors import check
from raft.core.message import Message, MessageType
from raft.core.replica_id import NO_NODE
from wal.entry import RANGE, RANGE_BYTES, Buffer, Entry, EntryKind, GroupId

MAX_MESSAGES = 65_536
"""Limit of messages, entries, announcements and calls in one batch. It limits the memory that decoding allocates."""

_PREFIX: Final = Struct("<H16sBIBQBQBI")  # fields 1 to 5 with their tags
_CHECKED: Final = Struct("<16sIQQ")  # what headers_crc covers before the tables
_MESSAGE: Final = Struct("<20sBBxxI7q")
_ENTRY: Final = Struct("<BxxxIIIqqq")
_NEWS: Final = Struct("<20sqIHxx")
_NODE: Final = Struct("<I")
_CALL: Final = Struct("<QBxxxI")
_FLUSHED: Final = Struct("<QI")
_NOBODY: Final = 0xFFFFFFFF

_TAG_CLUSTER: Final = 0x100A  # and the length, 16
_TAG_SENDER: Final = 0x15
_TAG_INCARNATION: Final = 0x19
_TAG_BEAT: Final = 0x21
_TAG_CRC: Final = 0x2D
_TAG_MESSAGES: Final = b"\x32"
_TAG_ENTRIES: Final = b"\x3a"
_TAG_NEWS: Final = b"\x42"
_TAG_ECHO: Final = b"\x49"
_TAG_CALLS: Final = b"\x52"
_TAG_FLUSHED: Final = b"\x5a"
_TAG_PAYLOAD: Final = b"\x7a"
_PREFIX_TAGS: Final = (_TAG_CLUSTER, _TAG_SENDER, _TAG_INCARNATION, _TAG_BEAT, _TAG_CRC)

# Compiled code reaches these without a lookup by name, and knows the types of what they return.
_PREFIX_BYTES: Final = _PREFIX.size
_MESSAGE_BYTES: Final = _MESSAGE.size
_ENTRY_BYTES: Final = _ENTRY.size
_pack_prefix: Final = _PREFIX.pack
_pack_checked: Final = _CHECKED.pack
_pack_message: Final = _MESSAGE.pack
_pack_entry: Final = _ENTRY.pack
_unpack_prefix: Final[Callable[[bytes], tuple[int, bytes, int, int, int, int, int, int, int, int]]] = _PREFIX.unpack_from
_unpack_message: Final[Callable[[bytes, int], tuple[GroupId, int, int, int, int, int, int, int, int, int, int]]] = _MESSAGE.unpack_from
_unpack_entry: Final[Callable[[bytes, int], tuple[int, int, int, int, int, int, int]]] = _ENTRY.unpack_from

_TYPES: Final = {int(kind): kind for kind in MessageType}
_LAST_KIND: Final = int(max(EntryKind))
_LAST_FLAGS: Final = 3
_APPEND: Final = MessageType.APPEND


class WireError(Exception):
    """The peer has sent bytes that are not a valid batch. Its session is closed."""


class LeaderNews(NamedTuple):
    """A leader's announcement: the leader and the in-sync replicas of a group, as broker ids.

    `leader` NO_NODE: the sender led the group in `term`, and no longer does.
    """

    group: GroupId
    term: int
    leader: int
    isr: tuple[int, ...]


class Call(NamedTuple):
    """A call of `raft.calls`, or its response, which repeats `number` and has no `method`."""

    number: int
    method: str
    payload: bytes


class Batch:
    """Messages from one node to another.

    `beat`: sequence number of a heartbeat or data message; the response returns it. 0 = none. `echo`: the same as `beat` of a response, for responses
    that are sent together with requests; in the response to a heartbeat, the ms of a promise (`raft.promises`). 0 = none.
    `calls`: calls in a request, and their responses in a response; only on the control lane.
    `flushed_number`: in a heartbeat, the last flush that the sender has completed. 0 = unknown.
    """

    __slots__ = ("beat", "calls", "echo", "flushed_number", "messages", "news")

    def __init__(
        self, messages: list[tuple[GroupId, Message]] | None = None, beat: int = 0, news: list[LeaderNews] | None = None, echo: int = 0
    ) -> None:
        self.messages: list[tuple[GroupId, Message]] = [] if messages is None else messages
        self.beat = beat
        self.news: list[LeaderNews] = [] if news is None else news
        self.echo = echo
        self.calls: list[Call] | None = None
        self.flushed_number = 0


class NodeIdentity(NamedTuple):
    """One process of one node. `cluster_id`: 16 bytes, empty until the node belongs to a cluster. `incarnation`: increases with each start."""

    cluster_id: bytes
    node: int
    incarnation: int


_identity: Final[Callable[[bytes, int, int], NodeIdentity]] = lru_cache(maxsize=256)(NodeIdentity)
"""Finding the identity of a peer again costs a third of making it."""


class _Fields:
    """The fields of a received message. The tables are copies, because `bytes` are faster to read; the payload stays where it is."""

    __slots__ = (
        "beat",
        "calls",
        "cluster_id",
        "crc",
        "echo",
        "entries",
        "flushed",
        "incarnation",
        "messages",
        "news",
        "payload_end",
        "payload_start",
        "sender",
    )

    def __init__(self) -> None:
        self.cluster_id = b""
        self.sender = 0
        self.incarnation = 0
        self.beat = 0
        self.crc = 0
        self.echo = 0
        self.messages = b""
        self.entries = b""
        self.news = b""
        self.calls = b""
        self.flushed = b""
        self.payload_start = 0
        self.payload_end = 0


def encode_batch(identity: NodeIdentity, batch: Batch, out: list[Buffer] | None = None) -> list[Buffer]:
    """Append the parts of one transport message to `out` (None = a new list) and return it. Joined, they are the message.

    The parts refer to the buffers of the entries, which must not change before the join. Raises InvariantError if the batch exceeds MAX_MESSAGES or
    the size of an entry is wrong.
    """
    heads: list[bytes] = []
    rows: list[bytes] = []
    result: list[Buffer] = [b""]  # the place of the headers
    payload_size = 0
    chunks_size = 0
    for group, m in batch.messages:
        entries = m.entries
        count = len(entries)
        flags = (1 if m.reject else 0) | (2 if m.transfer else 0)
        heads.append(_pack_message(group, m.type, flags, count, m.sender, m.receiver, m.term, m.index, m.log_term, m.commit, m.hint_index))
        if not count:
            continue
        for e in entries:
            rows.append(_pack_entry(e.kind, e.record_count, e.size, e.payload_crc, e.term, e.index, e.base_offset))
            payload_size += e.size
            for chunk in e.chunks:
                chunks_size += len(chunk)
                result.append(chunk)
    most = MAX_MESSAGES
    if len(heads) > most or len(rows) > most or len(batch.news) > most:
        check(False, "a transport message exceeds the limit of Raft messages")
    if chunks_size != payload_size:
        check(False, "the size of an entry differs from the size of its chunks")
    messages = heads[0] if len(heads) == 1 else b"".join(heads)
    table = b"".join(rows) if rows else b""
    result[0] = _encode_headers(identity, batch, messages, table, payload_size)
    if out is None:
        return result
    out += result
    return out


def _encode_headers(identity: NodeIdentity, batch: Batch, messages: bytes, entries: bytes, payload_size: int) -> bytes:
    """All that comes before the payloads."""
    cluster_id, sender, incarnation = identity
    news = _encode_news(batch.news) if batch.news else b""
    echo = batch.echo.to_bytes(8, "little") if batch.echo else b""
    calls = _encode_calls(batch.calls) if batch.calls else b""
    crc = crc32c(b"".join([_pack_checked(cluster_id, sender, incarnation, batch.beat), messages, entries, news, echo, calls]))
    parts = [_pack_prefix(_TAG_CLUSTER, cluster_id, _TAG_SENDER, sender, _TAG_INCARNATION, incarnation, _TAG_BEAT, batch.beat, _TAG_CRC, crc)]
    if echo:
        parts.append(_TAG_ECHO)
        parts.append(echo)
    if len(messages):
        _add_table(parts, _TAG_MESSAGES, messages)
    if len(entries):
        _add_table(parts, _TAG_ENTRIES, entries)
    if len(news):
        _add_table(parts, _TAG_NEWS, news)
    if calls:
        _add_table(parts, _TAG_CALLS, calls)
    if batch.flushed_number:
        _add_table(parts, _TAG_FLUSHED, _encode_flushed(batch.flushed_number))
    if payload_size:
        parts.append(_TAG_PAYLOAD)
        parts.append(_varint(payload_size))
    return b"".join(parts)


def _add_table(parts: list[bytes], tag: bytes, table: bytes) -> None:
    parts.append(tag)
    parts.append(_varint(len(table)))
    parts.append(table)


def decode_batch(data: memoryview) -> tuple[NodeIdentity, Batch]:
    """Decode one transport message. Payloads are slices of `data`, which must not change afterwards. Raises WireError if it is malformed."""
    fields = _walk(_bytes_of(data))
    if len(fields.cluster_id) != 16:
        raise WireError(f"the cluster id has {len(fields.cluster_id)} bytes instead of 16")
    checked = _pack_checked(fields.cluster_id, fields.sender, fields.incarnation, fields.beat)
    echo = fields.echo.to_bytes(8, "little") if fields.echo else b""
    if crc32c(b"".join([checked, fields.messages, fields.entries, fields.news, echo, fields.calls])) != fields.crc:
        raise WireError("the headers of the message do not match their checksum")
    if len(fields.messages) % _MESSAGE_BYTES or len(fields.entries) % _ENTRY_BYTES:
        raise WireError("a table of the message ends with an incomplete row")
    if max(len(fields.messages) // _MESSAGE_BYTES, len(fields.entries) // _ENTRY_BYTES) > MAX_MESSAGES:
        raise WireError(f"more than {MAX_MESSAGES} rows in one message")
    news = _decode_news(fields.news) if len(fields.news) else []
    batch = Batch(_decode_messages(fields, data), fields.beat, news, fields.echo)
    if fields.calls:
        batch.calls = _decode_calls(fields.calls)
    if fields.flushed:
        batch.flushed_number = _decode_flushed(fields.flushed)
    return _identity(fields.cluster_id, fields.sender, fields.incarnation), batch


def _bytes_of(data: memoryview) -> bytes:
    """Copies nothing for a view of a whole `bytes`, which is what the transport passes."""
    whole = data.obj
    return whole if isinstance(whole, bytes) and len(whole) == len(data) else bytes(data)


def _decode_messages(fields: _Fields, data: memoryview) -> list[tuple[GroupId, Message]]:
    row = 0
    rows_end = len(fields.entries)
    position = fields.payload_start
    result: list[tuple[GroupId, Message]] = []
    for number in range(len(fields.messages) // _MESSAGE_BYTES):
        group, type_code, flags, count, sender, receiver, term, index, log_term, commit, hint_index = _unpack_message(
            fields.messages, number * _MESSAGE_BYTES
        )
        type_ = _TYPES.get(type_code)
        if type_ is None or flags > _LAST_FLAGS or (sender | receiver | term | index | log_term | commit | hint_index) < 0:
            raise WireError(f"invalid message header: type {type_code}, flags {flags}, term {term}, index {index}")
        if count and (row + count * _ENTRY_BYTES > rows_end or type_ is not _APPEND):
            raise WireError(f"a message of type {type_code} claims {count} entries, {(rows_end - row) // _ENTRY_BYTES} are left")
        entries: list[Entry] = []
        expected = index
        for _ in range(count):
            kind, record_count, size, payload_crc, entry_term, entry_index, base_offset = _unpack_entry(fields.entries, row)
            row += _ENTRY_BYTES
            expected += 1
            end = position + size
            chunk = data[position : min(end, fields.payload_end)]
            if kind == RANGE:
                _check_range(chunk, entry_index, expected, not entries)
                expected = entry_index
            if kind > _LAST_KIND or entry_index != expected or base_offset < 0 or entry_term < 0 or end > fields.payload_end:
                raise WireError(f"invalid entry header: kind {kind}, index {entry_index} (expected {expected}), size {size}")
            if crc32c(chunk) != payload_crc:
                raise WireError(f"the payload of entry {entry_term}/{entry_index} does not match its checksum")
            entries.append(Entry(entry_term, entry_index, kind, (chunk,) if size else (), size, payload_crc, base_offset, record_count))
            position = end
        result.append((group, Message(type_, sender, receiver, term, index, log_term, commit, entries, flags & 1 > 0, hint_index, flags & 2 > 0)))
    if row != rows_end or position != fields.payload_end:
        rows_left = (rows_end - row) // _ENTRY_BYTES
        raise WireError(f"{rows_left} entries and {fields.payload_end - position} payload bytes do not belong to any message")
    return result


def _check_range(payload: memoryview, last: int, expected: int, begins_message: bool) -> None:
    """A range begins with the index `expected`. The first entry of a message only has to include it."""
    if len(payload) != RANGE_BYTES:
        raise WireError(f"a range of entries has {len(payload)} bytes instead of {RANGE_BYTES}")
    first = last - int.from_bytes(payload, "little")
    if first != expected and not (begins_message and 0 < first < expected <= last):
        raise WireError(f"the range of entries {first}..{last} does not continue index {expected - 1}")


def _encode_news(news: list[LeaderNews]) -> bytes:
    parts: list[bytes] = []
    for group, term, leader, isr in news:
        parts.append(_NEWS.pack(group, term, leader & _NOBODY, len(isr)))
        parts.extend(map(_NODE.pack, isr))
    return b"".join(parts)


def _decode_news(data: bytes) -> list[LeaderNews]:
    result: list[LeaderNews] = []
    position = 0
    end = len(data)
    while position < end:
        if end - position < _NEWS.size:
            raise WireError("incomplete leader announcement")
        group, term, leader, count = _NEWS.unpack_from(data, position)
        position += _NEWS.size
        stop = position + count * _NODE.size
        if stop > end or term < 0 or len(result) == MAX_MESSAGES:
            raise WireError(f"a leader announcement has {count} in-sync replicas in term {term}, but only {end - position} bytes are left")
        isr = tuple(node for (node,) in _NODE.iter_unpack(data[position:stop]))
        result.append(LeaderNews(group, term, NO_NODE if leader == _NOBODY else leader, isr))
        position = stop
    return result


def _encode_calls(calls: list[Call]) -> bytes:
    parts: list[bytes] = []
    for call in calls:
        method = call.method.encode("ascii")
        parts.append(_CALL.pack(call.number, len(method), len(call.payload)))
        parts.append(method)
        parts.append(call.payload)
    return b"".join(parts)


def _decode_calls(data: bytes) -> list[Call]:
    result: list[Call] = []
    position = 0
    while position < len(data):
        method_start = position + _CALL.size
        if method_start > len(data):
            raise WireError("incomplete call")
        if len(result) == MAX_MESSAGES:
            raise WireError(f"more than {MAX_MESSAGES} calls in one message")
        number, method_size, payload_size = _CALL.unpack_from(data, position)
        payload_start = method_start + method_size
        position = payload_start + payload_size
        if position > len(data):
            raise WireError(f"a call claims {method_size + payload_size} bytes, {len(data) - method_start} are left")
        result.append(Call(number, data[method_start:payload_start].decode("latin-1"), data[payload_start:position]))
    return result


def _encode_flushed(number: int) -> bytes:
    """The field has a checksum of its own, because older releases skip it when they verify the headers."""
    return _FLUSHED.pack(number, crc32c(number.to_bytes(8, "little")))


def _decode_flushed(data: bytes) -> int:
    number = int.from_bytes(data[:8], "little")
    if data != _encode_flushed(number):
        raise WireError("the number of the last flush does not match its checksum")
    return number


def _varint(value: int) -> bytes:
    encoded = 0
    shift = 0
    while value >= 0x80:
        encoded |= (value & 0x7F | 0x80) << shift
        value >>= 7
        shift += 8
    return (encoded | value << shift).to_bytes(shift // 8 + 1, "little")


def _read_varint(data: bytes, position: int, end: int) -> tuple[int, int]:
    """Decode a protobuf varint of at most 10 bytes; returns the number and the position after it."""
    value = shift = 0
    while position < end and shift < 70:
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7
    raise WireError("a varint is incomplete or longer than 10 bytes")


def _walk(data: bytes) -> _Fields:
    """Find the fields by the rules of protobuf: any order, the last of a kind counts, missing ones are zero, unknown ones are skipped."""
    fields = _Fields()
    position = _take_prefix(fields, data)
    end = len(data)
    while position < end:
        tag = data[position]
        position += 1
        if tag >= 0x80:
            tag, position = _read_varint(data, position - 1, end)
        field = tag >> 3
        wire_type = tag & 7
        if wire_type == 2:
            size, position = _read_varint(data, position, end)
            if size > end - position:
                raise WireError(f"field {field} claims {size} bytes, {end - position} are left")
            _take_block(fields, field, data, position, position + size)
            position += size
        elif wire_type == 1 or wire_type == 5:
            width = 8 if wire_type == 1 else 4
            if width > end - position:
                raise WireError(f"field {field} is incomplete")
            _take_number(fields, field, data, position, width)
            position += width
        elif wire_type == 0:
            _, position = _read_varint(data, position, end)
        else:
            raise WireError(f"field {field} has the wire type {wire_type}")
        if not field:
            raise WireError("a field without a number")
    return fields


def _take_prefix(fields: _Fields, data: bytes) -> int:
    """Read the first five fields at once, if they are as `encode_batch` writes them. Returns the position of the next field."""
    if len(data) < _PREFIX_BYTES:
        return 0
    first, cluster_id, second, sender, third, incarnation, fourth, beat, fifth, crc = _unpack_prefix(data)
    if (first, second, third, fourth, fifth) != _PREFIX_TAGS:
        return 0
    fields.cluster_id = cluster_id
    fields.sender = sender
    fields.incarnation = incarnation
    fields.beat = beat
    fields.crc = crc
    return _PREFIX_BYTES


def _take_block(fields: _Fields, field: int, data: bytes, start: int, end: int) -> None:
    if field == 1:
        fields.cluster_id = data[start:end]
    elif field == 6:
        fields.messages = data[start:end]
    elif field == 7:
        fields.entries = data[start:end]
    elif field == 8:
        fields.news = data[start:end]
    elif field == 10:
        fields.calls = data[start:end]
    elif field == 11:
        fields.flushed = data[start:end]
    elif field == 15:
        fields.payload_start = start
        fields.payload_end = end


def _take_number(fields: _Fields, field: int, data: bytes, start: int, width: int) -> None:
    if not (2 <= field <= 5 or field == 9):
        return
    if (width == 4) != (field == 2 or field == 5):
        raise WireError(f"field {field} has the wrong type")
    value = int.from_bytes(data[start : start + width], "little")
    if field == 2:
        fields.sender = value
    elif field == 3:
        fields.incarnation = value
    elif field == 4:
        fields.beat = value
    elif field == 5:
        fields.crc = value
    else:
        fields.echo = value
