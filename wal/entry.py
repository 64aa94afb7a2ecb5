"""One entry of a replicated log, and the id of a Raft group.

Knows neither Raft's rules nor Kafka's formats. A Raft *index* counts entries, a Kafka *offset* counts records; an entry carries both, and this layer
never converts one into the other.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final, NewType

from crc32c import crc32c

GroupId = NewType("GroupId", bytes)
"""20 bytes: the topic's id (16 bytes) and the partition (4 bytes, big endian). Never reused: a topic that is created again has a new id."""

META_TOPIC: Final = "__meta"
META_TOPIC_ID: Final = bytes(15) + b"\x01"

Buffer = bytes | bytearray | memoryview


def group_id(topic_id: bytes, partition: int) -> GroupId:
    """Id of the group of `partition` of the topic with the 16-byte id `topic_id`."""
    return GroupId(topic_id + partition.to_bytes(4, "big"))


META_GROUP: Final = group_id(META_TOPIC_ID, 0)


class EntryKind(IntEnum):
    """Kind of an entry. Only DATA consumes offsets, and RANGE those of the entries that it stands for."""

    NOOP = 0
    DATA = 1
    CONFIGURATION = 2
    COMMAND = 3
    RANGE = 4


RANGE: Final = int(EntryKind.RANGE)
RANGE_BYTES: Final = 8


class Entry:
    """One entry. Its payload is a sequence of buffers, which saves a copy; they must not change once the entry is appended.

    Invariants: `size` is the sum of the lengths of `chunks`; `base_offset` is the log end offset before the entry (also for entries that consume no
    offset) and `base_offset + record_count` the one after it; `payload_crc` is the CRC32C of the payload, computed once by the leader and checked by
    every replica. `max_timestamp` (ms, -1 unknown) is set by the state machine before the entry is written behind; it serves the time index and is
    not part of the frame.

    A RANGE stands for committed entries of one term that compaction has emptied: `index` and the `merged` entries before it. Its payload is that
    number. The offsets between them are unknown, so a read from any of these indexes begins with the whole range. Other kinds have `merged` 0.
    """

    __slots__ = ("base_offset", "chunks", "index", "kind", "max_timestamp", "merged", "payload_crc", "record_count", "size", "term")

    def __init__(
        self,
        term: int,
        index: int,
        kind: int,
        chunks: Sequence[Buffer],
        size: int,
        payload_crc: int,
        base_offset: int = 0,
        record_count: int = 0,
    ) -> None:
        self.term = term
        self.index = index
        self.kind = kind
        self.chunks = chunks
        self.size = size
        self.payload_crc = payload_crc
        self.base_offset = base_offset
        self.record_count = record_count
        self.max_timestamp = -1
        self.merged = int.from_bytes(b"".join(chunks), "little") if kind == RANGE else 0

    def payload(self) -> bytes:
        """The payload as one `bytes`. Copies it: not for hot paths."""
        return b"".join(self.chunks)

    def __repr__(self) -> str:
        first = f"{self.index - self.merged}.." if self.merged else ""
        return f"{self.term}/{first}{self.index} {EntryKind(self.kind).name.lower()} offset={self.base_offset}+{self.record_count} size={self.size}"


def range_entry(term: int, first_index: int, last_index: int, base_offset: int, end_offset: int) -> Entry:
    """The entry that stands for the emptied entries `first_index` to `last_index`."""
    payload = (last_index - first_index).to_bytes(RANGE_BYTES, "little")
    return Entry(term, last_index, RANGE, (payload,), RANGE_BYTES, crc32c(payload), base_offset, end_offset - base_offset)
