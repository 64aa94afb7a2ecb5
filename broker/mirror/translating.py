"""Translates the position of a queue or dead-letter index to the offsets that a revert gives its records in the source. Pure.

An attempt knows the new offsets only of the records that it has passed itself. Earlier attempts have left their part of the position in the source.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from broker.metadata.mirrors import Cursor
from broker.partition.run_table import RunTable
from broker.partition.runs import Run
from broker.partition.shares import HISTORY_MAX, LetterEvent, LetterEventKind, Progress


class Stretch(NamedTuple):
    """The records from `first` to before `stop` here follow each other in the source, too, from the offset `source` on."""

    first: int
    stop: int
    source: int


class Passage(NamedTuple):
    """The offsets of one partition that an attempt has passed."""

    promoted_end: int
    before: Cursor
    after: Cursor
    stretches: Sequence[Stretch] = ()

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
        """Below it, both sides have the same offsets."""
        return self.promoted_end if self.needs_source else self.before.own

    def parts(self, first: int, stop: int) -> Iterator[tuple[int, int]]:
        """Yield the source's offsets for these, except for the records of earlier attempts that `needs_source` is about."""
        if first < self.same_end:
            yield first, min(stop, self.same_end)
        for number in range(self._first_stretch(first), len(self.stretches)):
            stretch = self.stretches[number]
            if stretch.first >= stop:
                break
            shift = stretch.source - stretch.first
            yield max(first, stretch.first) + shift, min(stop, stretch.stop) + shift

    def next_in_source(self, offset: int) -> int:
        """Return the source's offset for the first record of this attempt from `offset` on, or else the end of the attempt."""
        number = self._first_stretch(offset)
        if number == len(self.stretches):
            return self.after.source
        stretch = self.stretches[number]
        return stretch.source + max(offset - stretch.first, 0)

    def _first_stretch(self, offset: int) -> int:
        return bisect_right(self.stretches, offset, key=lambda stretch: stretch.stop)


def add_stretch(stretches: list[Stretch], new: Stretch) -> None:
    """Append it, or extend the last one if it continues that on both sides."""
    if stretches:
        last = stretches[-1]
        if last.stop == new.first and last.source - last.first == new.source - new.first:
            stretches[-1] = last._replace(stop=new.stop)
            return
    stretches.append(new)


def translated(ours: Progress, theirs: Progress | None, passage: Passage, letters: bool = False) -> Progress:
    """Return the position for the source, which has `theirs` now. This takes a step for each run, so it does not belong on the event loop.

    A job that waits for its dead letter gets another attempt instead, or else the source would write that letter between the reverted ones.
    """
    earlier = range(passage.same_end, passage.before.source)
    theirs = theirs or Progress(0)
    end_offset = _end_offset(ours, theirs, passage, letters)
    spans = [(run, *part) for run in ours.runs for part in passage.parts(run.first, run.stop)]
    spans += [(run, max(run.first, earlier.start), min(run.stop, earlier.stop)) for run in theirs.runs.between(earlier.start, earlier.stop)]
    runs = RunTable()
    for run, first, stop in sorted(spans, key=lambda span: span[1]):
        if first < min(stop, end_offset):
            runs.put(Run(first, min(stop, end_offset), run.deliveries, run.due_ms, 0, run.ending, run.failure))
    return Progress(end_offset, runs, ours.totals, _history(ours, theirs, passage, earlier))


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
    return passage.next_in_source(ours.end_offset)


def _history(ours: Progress, theirs: Progress, passage: Passage, earlier: range) -> list[LetterEvent]:
    closings = (event for event in theirs.history if event.kind != LetterEventKind.COPY_SEEN)
    history = [LetterEvent(event.kind, event.first, min(event.stop, earlier.stop)) for event in closings if event.first in earlier]
    for event in ours.history:
        if event.kind == LetterEventKind.COPY_SEEN:
            history.append(event)
        else:
            history += [LetterEvent(event.kind, *part) for part in passage.parts(event.first, event.stop)]
    return history[-HISTORY_MAX:]
