"""Entries that compaction has emptied, stored together: one frame for a range of consecutive entries of one term.

The frame has the record count of each entry, so the entries can be restored: a follower needs them with their indexes and offsets. An entry without
records is a no-op, all others were data.
"""

from __future__ import annotations

import sys
import zlib
from array import array
from collections.abc import Iterator, Sequence

from wal.entry import Buffer, Entry, EntryKind
from wal.frame import BadFrame, Control, FrameKind, Header

ENTRIES_MAX = 4096
"""Limit for one frame, and so for the entries that a reader restores at once."""
COUNT_BYTES = 4
"""Size of an entry in a frame before compression. Steps count it as read: a frame of 100 bytes may hold ENTRIES_MAX entries."""
_RECORDS_MAX = 0xFFFFFFFF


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


def whole_gap(header: Header, payload: Buffer) -> Entry:
    """One entry for all of a gap frame, for readers that need only records. It has the index of the last one."""
    return Entry(
        header.term, header.index + len(record_counts(header, payload)) - 1, EntryKind.DATA, (), 0, 0, header.base_offset, header.record_count
    )
