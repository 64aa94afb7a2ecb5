"""The bytes and names of tiered objects (docs/formats/remote.md). Pure."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator, Sequence

import msgspec
from crc32c import crc32c

from broker.io.ages import UNKNOWN, Ages
from broker.partition.reading import Cursors, gather
from broker.partition.tier_state import Block
from broker.partition.transactions import AbortedIndex
from broker.remote.bucket import BucketError
from broker.remote.spans import Span, unpack_index
from chronik._kafka.records.builder import gap_batch
from chronik._kafka.records.contents import timed_batches
from wal.entry import Buffer, Entry, EntryKind

_MAGIC = b"CHT1"
_TRAILER = struct.Struct("<II4s")
_NAME = re.compile(r".*/(\d{20})-(\d{20})-(\d+)-[0-9a-f]{32}(-\d+-\d+)?")
_RIGHT_CLOCKS = Ages(UNKNOWN)


def object_name(folder: str, first_offset: int, end_offset: int, level: int, unique: bytes) -> str:
    return f"{folder}/{first_offset:020}-{end_offset:020}-{level}-{unique.hex()}"


def parse_name(name: str) -> tuple[int, int, int] | None:
    """Return (level, first offset, end offset), or None for a foreign name."""
    found = _NAME.fullmatch(name)
    return (int(found[3]), int(found[1]), int(found[2])) if found else None


def _blocks(entries: Sequence[Entry], start: int, end: int, block_bytes: int) -> Iterator[tuple[int, int, list[Buffer]]]:
    """Yield (first offset, end offset, batches) without a gap from `start` to `end`."""
    chunks: list[Buffer] = []
    size, offset, cursors = 0, start, Cursors()
    for entry in entries:
        while offset < min(end, entry.base_offset + entry.record_count):
            if entry.base_offset > offset:
                raise BucketError(f"the local log has returned no entry for offset {offset}")
            more, more_bytes, reached = gather((entry,), offset, end, block_bytes - size, not size, cursors)
            if reached > offset:
                chunks += more
                size, offset = size + more_bytes, reached
            elif size:
                yield start, offset, chunks
                start, chunks, size = offset, [], 0
            else:
                raise BucketError(f"the local log has no batch at offset {offset}")
    if offset != end:
        raise BucketError(f"the local log has returned records up to offset {offset}, expected {end}")
    yield start, end, chunks if size else [gap_batch(end - 1, end - 1)]  # an empty block would stand for lost records


def pack_records(
    entries: Sequence[Entry],
    start: int,
    end: int,
    aborted: AbortedIndex,
    url: str,
    name: str,
    now_ms: int,
    block_bytes: int,
    ages: Ages = _RIGHT_CLOCKS,
) -> tuple[Span, bytes]:
    """Return the object for the records from `start` to before `end`, and the span of its index."""
    parts: list[Buffer] = []
    spans: list[Span] = []
    position = 0
    for first, stop, chunks in _blocks(entries, start, end, block_bytes):
        newest = max((batch[4] for batch in timed_batches(chunks)), default=-1)
        size, rows, crc = sum(map(len, chunks)), aborted.part(first, stop).encode(), 0
        for chunk in (*chunks, rows):
            crc = crc32c(chunk, crc)
            parts.append(chunk)
        has_usable_time = newest >= 0 and ages.newest_ms(newest, ages.passed_ms) == newest
        spans.append(Span(0, first, stop, size, newest, newest if has_usable_time else now_ms, url, name, position, size + len(rows), crc))
        position += size + len(rows)
    span, index = pack_index(spans, url, name, position)
    return span, b"".join((*parts, index))


def pack_index(spans: Sequence[Span], url: str, name: str, position: int = 0) -> tuple[Span, bytes]:
    """Return the span one level above `spans`, and the bytes that end its object."""
    data, first = msgspec.msgpack.encode(spans), spans[0]
    totals = sum(one.size_bytes for one in spans), max(one.max_timestamp for one in spans), max(one.newest_ms for one in spans)
    span = Span(first.level + 1, first.first_offset, spans[-1].end_offset, *totals, url, name, position, len(data), crc32c(data))
    return span, data + _TRAILER.pack(span.length, span.crc, _MAGIC)


def index_of(data: bytes) -> tuple[Span, ...]:
    """The spans of a whole object, found by its trailer."""
    length, crc, magic = _TRAILER.unpack(data[-_TRAILER.size :].rjust(_TRAILER.size))
    index = data[-_TRAILER.size - length : -_TRAILER.size]
    if magic != _MAGIC or not index or crc32c(index) != crc:
        raise BucketError("the end of the object is damaged or missing")
    return unpack_index(index)


def unpack_block(span: Span, data: bytes) -> Block:
    """The entry's index is negative, so that `Cursors` cannot take it for an entry of the log."""
    first, size = span.first_offset, span.size_bytes
    entry = Entry(0, -1 - first, EntryKind.DATA, (memoryview(data)[:size],), size, 0, first, span.end_offset - first)
    return Block(entry, AbortedIndex.decode(data[size:]))
