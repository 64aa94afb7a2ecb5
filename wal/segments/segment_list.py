"""The segments of one group, in memory. A sealed segment takes 80 bytes and no object, because a node may have 100,000. Loop thread only."""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import fields
from itertools import chain, starmap
from operator import attrgetter

from wal.segments.numbers import Numbers
from wal.segments.segment import SegmentInfo

ROW = struct.Struct("<10q")
"""A sealed segment: the fields of `SegmentInfo` without `recent`, in their order. It is also the format in the catalog."""

row_of = attrgetter(*(field.name for field in fields(SegmentInfo) if field.name != "recent"))
first_index_of = attrgetter("first_index")
first_offset_of = attrgetter("first_offset")


class SealedSegments:
    """A list of sealed segments, the oldest first. It returns copies: change a segment with `splice`.

    `rows` is immutable, so another thread may use it. Invariant: `size_bytes` is the size of all files.
    """

    __slots__ = ("rows", "size_bytes")

    def __init__(self) -> None:
        self.rows = b""
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self.rows) // ROW.size

    def __getitem__(self, at: int) -> SegmentInfo:
        return SegmentInfo(*ROW.unpack_from(self.rows, at * ROW.size))

    def __iter__(self) -> Iterator[SegmentInfo]:
        return starmap(SegmentInfo, ROW.iter_unpack(self.rows))

    def between(self, first_index: int, stop_index: int) -> Iterator[SegmentInfo]:
        """The segments whose entries are all in [first_index, stop_index)."""
        for at in range(bisect_right(self, first_index - 1, key=first_index_of), len(self)):
            info = self[at]
            if info.last_index >= stop_index:
                return
            yield info

    def position_of(self, infos: Sequence[SegmentInfo]) -> int:
        """Where these consecutive segments are; -1 if some of them no longer exist."""
        at = bisect_right(self, infos[0].first_index, key=first_index_of) - 1
        found = [self[place].number for place in range(max(at, 0), min(at + len(infos), len(self)))]
        return at if found == [info.number for info in infos] else -1

    def splice(self, start: int, stop: int, infos: Sequence[SegmentInfo]) -> None:
        """Replace the segments at the positions [start, stop) by `infos`."""
        self.size_bytes += sum(info.end_position for info in infos) - sum(self[at].end_position for at in range(start, stop))
        new = b"".join(ROW.pack(*row_of(info)) for info in infos)
        self.rows = self.rows[: start * ROW.size] + new + self.rows[stop * ROW.size :]

    def append(self, info: SegmentInfo) -> None:
        self.splice(len(self), len(self), [info])


class Segments:
    """All segments of one group.

    Invariants: `sealed` and then `active` contain consecutive entries up to `written_index`; all of them are committed and were flushed in the
    journal. Segment numbers are never reused.
    """

    __slots__ = ("active", "coming", "numbers", "obsolete", "resume", "sealed", "written_index", "written_offset", "written_term")

    def __init__(self, index: int, term: int, next_offset: int) -> None:
        self.sealed = SealedSegments()
        self.active: SegmentInfo | None = None
        self.numbers = Numbers()
        self.coming = 0  # number of the next active segment, once its first piece is planned
        self.obsolete: list[int] = []  # numbers of files to remove after the next checkpoint
        self.written_index = index
        self.written_term = term
        self.written_offset = next_offset
        self.resume = False  # the active segment may have bytes of an unfinished write after its end

    def __iter__(self) -> Iterator[SegmentInfo]:
        return chain(self.sealed, [] if self.active is None else [self.active])

    def all(self) -> list[SegmentInfo]:
        return list(self)

    def find(self, wanted: int, first_of: Callable[[SegmentInfo], int]) -> SegmentInfo | None:
        """The last segment that begins at or before an index (`first_index_of`) or an offset (`first_offset_of`)."""
        if self.active is not None and first_of(self.active) <= wanted:
            return self.active
        at = bisect_right(self.sealed, wanted, key=first_of)
        return self.sealed[at - 1] if at else None

    def reset(self, index: int, term: int, next_offset: int) -> None:
        """Make all segments obsolete; the next entry is `index` + 1."""
        self.obsolete.extend(info.number for info in self)
        self.sealed = SealedSegments()
        self.active = None
        self.written_index, self.written_term, self.written_offset = index, term, next_offset

    def drop_before(self, index: int) -> None:
        """Make sealed segments obsolete whose entries are all below `index`."""
        if self.sealed and self.sealed[0].last_index < index:
            numbers = [info.number for info in self.sealed.between(0, index)]
            self.obsolete += numbers
            self.sealed.splice(0, len(numbers), [])

    def reserve(self) -> int:
        """Take a number for a new file."""
        self.numbers.next += 1
        return self.numbers.next - 1

    def replace(self, old: Sequence[SegmentInfo], new: SegmentInfo) -> bool:
        """Put `new` in the place of `old`, whose other files become obsolete. False if some of them no longer exist."""
        place = self.sealed.position_of(old)
        if place < 0:
            return False
        self.sealed.splice(place, place + len(old), [new])
        self.obsolete.extend(info.number for info in old if info.number != new.number)
        return True

    def rewritten_offset(self) -> int:
        """End of the first segments that were all rewritten."""
        for info in self:
            if info.rewritten_ms < 0:
                return info.first_offset
        return 0

    def start_at(self, offset: int) -> SegmentInfo | None:
        """The last segment with a state that begins at or before `offset`."""
        found = None
        for info in self:
            if info.first_offset > offset:
                break
            if info.state_bytes:
                found = info
        return found

    def size_bytes(self) -> int:
        return self.sealed.size_bytes + (self.active.end_position if self.active is not None else 0)
