"""Translates the position of a queue or dead-letter index to the offsets that a revert gives its records in the source. Pure.

An attempt knows the new offsets only of the records that it has passed itself. Earlier attempts have left their part of the position in the source.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from broker.metadata.mirrors import Cursor
from broker.partition.positions import MappedRange, OffsetMap, closings_of, moved
from broker.partition.run_table import RunTable
from broker.partition.runs import NEVER
from broker.partition.shares import HISTORY_MAX, LetterEvent, Progress


class Passage(NamedTuple):
    """The offsets of one partition that an attempt has passed."""

    promoted_end: int
    before: Cursor
    after: Cursor
    ranges: Sequence[MappedRange] = ()

    @property
    def needs_source(self) -> bool:
        """Whether earlier attempts have given records other offsets."""
        return self.before != Cursor(self.before.own, self.before.own, self.before.own - self.promoted_end)

    @property
    def has_foreign_records(self) -> bool:
        """Whether the attempt has passed offsets in the source that no record here has."""
        return self.after.source - self.before.source > self.after.sent - self.before.sent

    @property
    def same_end(self) -> int:
        """The offset below which both sides have the same offsets."""
        return self.promoted_end if self.needs_source else self.before.own

    @property
    def offsets(self) -> OffsetMap:
        """The source's offsets, except for the records of earlier attempts that `needs_source` is about."""
        return OffsetMap([MappedRange(0, self.same_end, 0), *self.ranges])


def add_range(ranges: list[MappedRange], new: MappedRange) -> None:
    """Append a range, or extend the last one if it continues that on both sides."""
    if ranges:
        last = ranges[-1]
        if last.stop == new.first and last.new_first - last.first == new.new_first - new.first:
            ranges[-1] = last._replace(stop=new.stop)
            return
    ranges.append(new)


def translated(ours: Progress, theirs: Progress | None, passage: Passage, letters: bool = False) -> Progress:
    """Return the position for the source, which has `theirs` now. This takes a step for each run, so it does not belong on the event loop.

    A job that waits for its dead letter gets another attempt instead, or else the source would write that letter between the reverted ones.
    """
    earlier = range(passage.same_end, passage.before.source)
    theirs = theirs or Progress(0)
    end_offset = _end_offset(ours, theirs, passage, letters)
    position = moved(ours, passage.offsets, end_offset)
    earlier_runs = moved(theirs, OffsetMap([MappedRange(earlier.start, earlier.stop, earlier.start)]), end_offset).runs
    runs = RunTable()
    for run in sorted([*position.runs, *earlier_runs], key=lambda run: run.first):
        runs.put(replace(run, cause=0))
    closings = [LetterEvent(event.kind, event.first, min(event.stop, earlier.stop)) for event in closings_of(theirs) if event.first in earlier]
    return Progress(end_offset, runs, ours.totals, (closings + position.history)[-HISTORY_MAX:])


def _end_offset(ours: Progress, theirs: Progress, passage: Passage, letters: bool) -> int:
    if ours.end_offset <= passage.same_end:
        return ours.end_offset
    before = passage.before
    earlier_end = min(max(theirs.end_offset, passage.same_end), before.source)
    if ours.end_offset <= before.own or earlier_end < before.source:
        return earlier_end
    has_moved_on = not letters and ours.start_offset > before.own
    if passage.has_foreign_records and not has_moved_on:
        return earlier_end  # a position can have unread records only at its end
    unread = passage.offsets.parts(ours.end_offset, NEVER)
    return next((first for first, _ in unread), passage.after.source)
