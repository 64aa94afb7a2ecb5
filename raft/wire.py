"""Encodes and decodes transport messages, which hold the Raft messages of many groups. No I/O, no clock.

The format is the protobuf message chronik.raft.RaftBatch, see `docs/formats/raft-wire.md`. It is encoded by hand, because a generated class would
copy each payload twice and create a Python object per field. Fixed-size rows are packed into three tables; all payloads follow each other in the last
field.

A CRC32C covers the tables; each payload has the CRC32C of its entry. Decoding invalid bytes raises WireError; the allocated
memory is always proportional to the input.
"""

from __future__ import annotations

from itertools import islice
from struct import Struct
from typing import Final, NamedTuple

from crc32c import crc32c

from chronik._base.errors import check
from raft.core.message import Message, MessageType
from raft.core.replica_id import NO_NODE
from wal.entry import RANGE, RANGE_BYTES, Buffer, Entry, EntryKind, GroupId

MAX_MESSAGES = 65_536
"""Limit of messages, entries and announcements in one batch. It limits the memory that decoding allocates."""

_PREFIX: Final = Struct("<2s16scIcQcQcI")  # fields 1 to 5 with their tags
_CHECKED: Final = Struct("<16sIQQ")  # what headers_crc covers before the tables
_MESSAGE: Final = Struct("<20sBBxxI7q")
_ENTRY: Final = Struct("<BxxxIIIqqq")
_NEWS: Final = Struct("<20sqIHxx")
_NODE: Final = Struct("<I")
_NOBODY: Final = 0xFFFFFFFF
_ECHO: Final = Struct("<Q")

_TAG_CLUSTER: Final = b"\x0a\x10"
_TAG_SENDER: Final = b"\x15"
_TAG_INCARNATION: Final = b"\x19"
_TAG_BEAT: Final = b"\x21"
_TAG_CRC: Final = b"\x2d"
_TAG_MESSAGES: Final = b"\x32"
_TAG_ENTRIES: Final = b"\x3a"
_TAG_NEWS: Final = b"\x42"
_TAG_ECHO: Final = b"\x49"
_TAG_PAYLOAD: Final = b"\x7a"
_PREFIX_TAGS: Final = (_TAG_CLUSTER, _TAG_SENDER, _TAG_INCARNATION, _TAG_BEAT, _TAG_CRC)

_TYPES: list[MessageType | None] = [None] * 256
for _type in MessageType:
    _TYPES[_type] = _type
_LAST_KIND: Final = max(EntryKind)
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


class Batch:
    """Messages from one node to another.

    `beat`: sequence number of a heartbeat or data message; the response returns it. 0 = none. `echo`: the same as `beat` of a response, for responses
    that are sent together with requests; in the response to a heartbeat, the ms of a promise (`raft.promises`). 0 = none.
    """

    __slots__ = ("beat", "echo", "messages", "news")

    def __init__(
        self, messages: list[tuple[GroupId, Message]] | None = None, beat: int = 0, news: list[LeaderNews] | None = None, echo: int = 0
    ) -> None:
        self.messages: list[tuple[GroupId, Message]] = [] if messages is None else messages
        self.beat = beat
        self.news: list[LeaderNews] = [] if news is None else news
        self.echo = echo


class NodeIdentity(NamedTuple):
    """One process of one node. `cluster_id`: 16 bytes, empty until the node belongs to a cluster. `incarnation`: increases with each start."""

    cluster_id: bytes
    node: int
    incarnation: int


def encode_batch(identity: NodeIdentity, batch: Batch, out: list[Buffer] | None = None) -> list[Buffer]:
    """Append the parts of one transport message to `out` (None = a new list) and return it. Joined, they are the message.

    The parts refer to the buffers of the entries, which must not change before the join. Raises InvariantError if the batch exceeds MAX_MESSAGES or
    the size of an entry is wrong.
    """
    heads: list[bytes] = []
    rows: list[bytes] = []
    chunks: list[Buffer] = []
    payload_size = 0
    pack_message = _MESSAGE.pack
    pack_entry = _ENTRY.pack
    for group, m in batch.messages:
        entries = m.entries
        heads.append(
            pack_message(
                group, m.type, m.reject | (m.transfer << 1), len(entries), m.sender, m.receiver, m.term, m.index, m.log_term, m.commit, m.hint_index
            )
        )
        for e in entries:
            size = e.size
            rows.append(pack_entry(e.kind, e.record_count, size, e.payload_crc, e.term, e.index, e.base_offset))
            payload_size += size
            chunks += e.chunks
    if len(heads) > MAX_MESSAGES or len(rows) > MAX_MESSAGES or len(batch.news) > MAX_MESSAGES:
        check(False, "a transport message exceeds the limit of Raft messages")
    if sum(map(len, chunks)) != payload_size:
        check(False, "the size of an entry differs from the size of its chunks")
    messages = b"".join(heads)
    table = b"".join(rows)
    news = _encode_news(batch.news) if batch.news else b""
    crc = crc32c(_CHECKED.pack(identity.cluster_id, identity.node, identity.incarnation, batch.beat))
    crc = crc32c(news, crc32c(table, crc32c(messages, crc)))
    if batch.echo:
        crc = crc32c(_ECHO.pack(batch.echo), crc)
    parts = [
        _PREFIX.pack(
            _TAG_CLUSTER,
            identity.cluster_id,
            _TAG_SENDER,
            identity.node,
            _TAG_INCARNATION,
            identity.incarnation,
            _TAG_BEAT,
            batch.beat,
            _TAG_CRC,
            crc,
        )
    ]
    if batch.echo:
        parts += (_TAG_ECHO, _ECHO.pack(batch.echo))
    if messages:
        parts += (_TAG_MESSAGES, _varint(len(messages)), messages)
    if table:
        parts += (_TAG_ENTRIES, _varint(len(table)), table)
    if news:
        parts += (_TAG_NEWS, _varint(len(news)), news)
    if payload_size:
        parts += (_TAG_PAYLOAD, _varint(payload_size))
    head = b"".join(parts)
    if out is None:
        return [head, *chunks]
    out.append(head)
    out += chunks
    return out


def decode_batch(data: memoryview) -> tuple[NodeIdentity, Batch]:
    """Decode one transport message. Payloads are slices of `data`, which must not change afterwards. Raises WireError if it is malformed."""
    identity, beat, crc, echo, messages, table, news, payload = _walk(data)
    if len(identity.cluster_id) != 16:
        raise WireError(f"the cluster id has {len(identity.cluster_id)} bytes instead of 16")
    found = crc32c(_CHECKED.pack(*identity, beat))
    found = crc32c(news, crc32c(table, crc32c(messages, found)))
    if (crc32c(_ECHO.pack(echo), found) if echo else found) != crc:
        raise WireError("the headers of the message do not match their checksum")
    if len(messages) % _MESSAGE.size or len(table) % _ENTRY.size:
        raise WireError("a table of the message ends with an incomplete row")
    if len(messages) // _MESSAGE.size > MAX_MESSAGES or len(table) // _ENTRY.size > MAX_MESSAGES:
        raise WireError(f"more than {MAX_MESSAGES} rows in one message")
    return identity, Batch(_decode_messages(messages, table, payload), beat, _decode_news(news) if len(news) else [], echo)


def _decode_messages(messages: memoryview, table: memoryview, payload: memoryview) -> list[tuple[GroupId, Message]]:
    rows = _ENTRY.iter_unpack(table)
    rows_left = len(table) // _ENTRY.size
    position = 0
    payload_size = len(payload)
    result: list[tuple[GroupId, Message]] = []
    for group, type_code, flags, count, sender, receiver, term, index, log_term, commit, hint_index in _MESSAGE.iter_unpack(messages):
        type_ = _TYPES[type_code]
        if type_ is None or flags > _LAST_FLAGS or (sender | receiver | term | index | log_term | commit | hint_index) < 0:
            raise WireError(f"invalid message header: type {type_code}, flags {flags}, term {term}, index {index}")
        entries: list[Entry] = []
        if count:
            if count > rows_left or type_ is not _APPEND:
                raise WireError(f"a message of type {type_code} claims {count} entries, {rows_left} are left")
            rows_left -= count
            expected = index
            for kind, record_count, size, payload_crc, entry_term, entry_index, base_offset in islice(rows, count):
                expected += 1
                end = position + size
                if kind == RANGE:
                    _check_range(payload[position:end], entry_index, expected, not entries)
                    expected = entry_index
                if kind > _LAST_KIND or entry_index != expected or base_offset < 0 or entry_term < 0 or end > payload_size:
                    raise WireError(f"invalid entry header: kind {kind}, index {entry_index} (expected {expected}), size {size}")
                chunk = payload[position:end]
                if crc32c(chunk) != payload_crc:
                    raise WireError(f"the payload of entry {entry_term}/{entry_index} does not match its checksum")
                entries.append(Entry(entry_term, entry_index, kind, (chunk,) if size else (), size, payload_crc, base_offset, record_count))
                position = end
        result.append((group, Message(type_, sender, receiver, term, index, log_term, commit, entries, bool(flags & 1), hint_index, bool(flags & 2))))
    if rows_left or position != payload_size:
        raise WireError(f"{rows_left} entries and {payload_size - position} payload bytes do not belong to any message")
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


def _decode_news(data: memoryview) -> list[LeaderNews]:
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


def _varint(value: int) -> bytes:
    if value < 0x80:
        return value.to_bytes(1, "little")
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def _read_varint(data: memoryview, position: int, end: int) -> tuple[int, int]:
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


def _walk(data: memoryview) -> tuple[NodeIdentity, int, int, int, memoryview, memoryview, memoryview, memoryview]:
    """Find the fields by the rules of protobuf: any order, the last of a kind counts, missing ones are zero, unknown ones are skipped."""
    cluster_id: bytes | memoryview = b""
    numbers = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0]
    messages = table = news = payload = data[:0]
    position, end = 0, len(data)
    if end >= _PREFIX.size:
        row = _PREFIX.unpack_from(data)
        if row[::2] == _PREFIX_TAGS:  # as encode_batch writes it
            _, cluster_id, _, numbers[2], _, numbers[3], _, numbers[4], _, numbers[5] = row
            position = _PREFIX.size
    while position < end:
        tag = data[position]
        position += 1
        if tag >= 0x80:
            tag, position = _read_varint(data, position - 1, end)
        field, wire_type = tag >> 3, tag & 7
        if wire_type == 2:
            size, position = _read_varint(data, position, end)
            if size > end - position:
                raise WireError(f"field {field} claims {size} bytes, {end - position} are left")
            block = data[position : position + size]
            position += size
            if field == 6:
                messages = block
            elif field == 7:
                table = block
            elif field == 8:
                news = block
            elif field == 15:
                payload = block
            elif field == 1:
                cluster_id = block
        elif wire_type == 1 or wire_type == 5:
            width = 8 if wire_type == 1 else 4
            if width > end - position:
                raise WireError(f"field {field} is incomplete")
            if 2 <= field <= 5 or field == 9:
                if (width == 8) != (field == 3 or field == 4 or field == 9):
                    raise WireError(f"field {field} has the wrong type")
                numbers[field] = int.from_bytes(data[position : position + width], "little")
            position += width
        elif wire_type == 0:
            _, position = _read_varint(data, position, end)
        else:
            raise WireError(f"field {field} has the wire type {wire_type}")
        if not field:
            raise WireError("a field without a number")
    return NodeIdentity(bytes(cluster_id), numbers[2], numbers[3]), numbers[4], numbers[5], numbers[9], messages, table, news, payload
