"""Entries that compaction has emptied, stored together. Two forms, both for consecutive entries of one term (docs/adr/0067).

A *range* (`wal.entry.range_entry`) has a fixed size, and is replicated as it is. A *gap frame* has the record count of each entry, so that the
entries can be restored for a node that knows no ranges. An entry without records is a no-op, all others were data.
"""

from __future__ import annotations

import sys
import zlib
from array import array
from collections.abc import Iterator, Sequence

from wal.entry import RANGE, Buffer, Entry, EntryKind, range_entry
from wal.frame import COPY_FLAG, BadFrame, Control, FrameKind, Header

ENTRIES_MAX = 4096
"""Limit for one frame, and so for the entries that a reader restores at once."""
COUNT_BYTES = 4
"""Size of an entry in a frame before compression. Steps count it as read: a frame of 100 bytes may hold ENTRIES_MAX entries."""
_RECORDS_MAX = 0xFFFFFFFF
RUN_BYTES_MAX = 256 << 10
"""Gap frames that are read as one range."""


class Gap:
    """Collects emptied entries. Use: `add` until it returns False, then `frame`, and begin another one."""

    __slots__ = ("_counts", "_records", "base_offset", "index", "term")

    def __init__(self, term: int, index: int, base_offset: int) -> None:
        """`term`, `index`, `base_offset`: of the first entry."""
        self.term = term
        self.index = index
        self.base_offset = base_offset
        self._counts = array("I")
        self._records = 0

    def add(self, term: int, counts: Sequence[int], record_count: int) -> bool:
        """Add the next entries, which have `counts` records each and `record_count` together. False: not all of them fit."""
        if term != self.term or len(self._counts) + len(counts) > ENTRIES_MAX or self._records + record_count > _RECORDS_MAX:
            return False
        self._counts.extend(counts)
        self._records += record_count
        return True

    def frame(self) -> Control:
        counts = self._counts
        if sys.byteorder == "big":
            counts.byteswap()
        return Control(FrameKind.GAP, self.term, self.index, self.base_offset, zlib.compress(counts.tobytes()), 0, self._records)


def record_counts(header: Header, payload: Buffer) -> array[int]:
    """The record count of each entry of a gap frame. Raises BadFrame."""
    try:
        data = zlib.decompressobj().decompress(payload, 4 * ENTRIES_MAX + 1)
    except zlib.error as error:
        raise BadFrame(f"the record counts of a gap cannot be decompressed: {error}") from error
    counts = array("I")
    if not data or len(data) % 4 or len(data) > 4 * ENTRIES_MAX:
        raise BadFrame(f"the record counts of a gap have {len(data)} bytes")
    counts.frombytes(data)
    if sys.byteorder == "big":
        counts.byteswap()
    if sum(counts) != header.record_count:
        raise BadFrame(f"the entries of a gap have {sum(counts)} records instead of {header.record_count}")
    return counts


def entries_of(header: Header, payload: Buffer) -> Iterator[Entry]:
    """Restore the entries of a gap frame."""
    offset = header.base_offset
    for index, count in enumerate(record_counts(header, payload), header.index):
        yield Entry(header.term, index, EntryKind.DATA if count else EntryKind.NOOP, (), 0, 0, offset, count)
        offset += count


def is_range(header: Header) -> bool:
    return header.kind == FrameKind.ENTRY and header.flags & ~COPY_FLAG == RANGE


def first_index(header: Header, payload: Buffer) -> int:
    """Index of the first entry of a frame. The header of a range has that of its last one."""
    return header.index - int.from_bytes(payload, "little") if is_range(header) else header.index


def continues_run(first: Header, last: Header, following: Header) -> bool:
    """Whether `following` can be in one range with the gap frames `first` to `last`, judged by their headers alone."""
    return (
        following.kind == FrameKind.GAP
        and following.term == first.term
        and following.base_offset == last.base_offset + last.record_count
        and 0 < following.index - last.index <= ENTRIES_MAX
        and following.base_offset + following.record_count - first.base_offset <= _RECORDS_MAX
    )


def joined(before: Entry, entry: Entry) -> Entry | None:
    """One range for two consecutive emptied entries or ranges, None if they do not fit together."""
    if before.term != entry.term or before.record_count + entry.record_count > _RECORDS_MAX:
        return None
    return range_entry(entry.term, before.index - before.merged, entry.index, before.base_offset, entry.base_offset + entry.record_count)
