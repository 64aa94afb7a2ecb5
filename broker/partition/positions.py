"""Derives one position of a queue from another, and counts the jobs that such a change repeats or drops. Pure.

A position is a set of unfinished offsets, and not one offset: a single delayed job can lie far before the finished ones.
No function changes its arguments.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from typing import NamedTuple

import msgspec

from broker.partition.kept import ALL_KEPT, Kept
from broker.partition.run_table import RunTable
from broker.partition.runs import NEVER
from broker.partition.shares import HISTORY_MAX, LetterEvent, LetterEventKind, PackedProgress, Progress, Totals
from chronik._base.errors import DamageError


class Stored(NamedTuple):
    """The offsets of a partition, and those of them that thinning has left."""

    offsets: range
    kept: Kept = ALL_KEPT

    def count_between(self, first: int, stop: int) -> int:
        """Return how many offsets from `first` to before `stop` exist."""
        return self.kept.count(max(first, self.offsets.start), min(stop, self.offsets.stop))


class Effect(NamedTuple):
    """The effect of a new position on a queue. The markers of transactions count as jobs, so each number is an upper bound."""

    repeats: int = 0
    """Number of finished jobs that become unfinished."""
    drops: int = 0
    """Number of unfinished jobs that will never run."""


class MappedRange(NamedTuple):
    """Consecutive offsets from `first` to before `stop`, which become those from `new_first` on."""

    first: int
    stop: int
    new_first: int


class OffsetMap(NamedTuple):
    """The offsets that records get in another partition. A record outside of `ranges` gets none."""

    ranges: Sequence[MappedRange]
    """Ranges that ascend and do not overlap, on both sides."""

    def parts(self, first: int, stop: int) -> Iterator[tuple[int, int]]:
        """Yield the new ranges for the offsets from `first` to before `stop`."""
        for number in range(bisect_right(self.ranges, first, key=lambda one: one.stop), len(self.ranges)):
            mapped = self.ranges[number]
            if mapped.first >= stop:
                break
            shift = mapped.new_first - mapped.first
            yield max(first, mapped.first) + shift, min(stop, mapped.stop) + shift


def moved(progress: Progress, offsets: OffsetMap, end_offset: int) -> Progress:
    """Return the position at the new offsets, where the records from `end_offset` on are unread. This takes a step for each run."""
    runs = RunTable()
    for run in progress.runs:
        for first, stop in offsets.parts(run.first, run.stop):
            if first < min(stop, end_offset):
                runs.put(run.part(first, min(stop, end_offset)))
    history = []
    for event in progress.history:
        if event.kind == LetterEventKind.COPY_SEEN:  # a deduplication id has no offset
            history.append(event)
        else:
            history += [LetterEvent(event.kind, *part) for part in offsets.parts(event.first, event.stop)]
    return Progress(end_offset, runs, progress.totals, history[-HISTORY_MAX:])


def closings_of(progress: Progress) -> list[LetterEvent]:
    """Return the history of closed letters, without the deduplication ids."""
    return [event for event in progress.history if event.kind != LetterEventKind.COPY_SEEN]


def unfinished_count(progress: Progress, stored: Stored) -> int:
    return sum(stored.count_between(first, stop) for first, stop in _unfinished(progress))


def effect_of(before: Progress, after: Progress, stored: Stored) -> Effect:
    """Compare two positions in the same records. This takes a step for each run, so it does not belong on the event loop."""
    in_both = sum(stored.count_between(first, stop) for first, stop in _overlaps(_unfinished(before), _unfinished(after)))
    return Effect(unfinished_count(after, stored) - in_both, unfinished_count(before, stored) - in_both)


def _unfinished(progress: Progress) -> Iterator[tuple[int, int]]:
    yield from ((run.first, run.stop) for run in progress.runs)
    yield progress.end_offset, NEVER


def _overlaps(one: Iterable[tuple[int, int]], other: Iterable[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Yield the offsets that both have. The ranges of each ascend, and do not overlap."""
    reached = 0
    for first, stop in merge(one, other):
        if first < reached:
            yield first, min(stop, reached)
        reached = max(reached, stop)


def checked(packed: PackedProgress) -> PackedProgress:
    """Return a position that a client has sent, in pages of this node's making. It takes a step for each run. Raises DamageError."""
    runs = RunTable()
    reached = 0
    for run in (run for page in packed.pages for run in RunTable.unpack([page])):
        if not reached <= run.first < run.stop <= packed.end_offset or not 0 <= run.due_ms < NEVER or run.cause:
            raise DamageError("its jobs must ascend, lie before its end, and not wait for a dead letter")
        runs.put(run)
        reached = run.stop
    counters = (packed.end_offset, *msgspec.structs.astuple(packed.totals or Totals()))
    if not all(0 <= number < NEVER for number in counters) or len(packed.history) > HISTORY_MAX:
        raise DamageError("its end, a counter or the length of its history is out of range")
    return msgspec.structs.replace(packed, pages=runs.pack())


def unread_from(progress: Progress, offset: int) -> Progress:
    """Return the position in which all records from `offset` on are unfinished. The jobs before it stay as they are."""
    if offset >= progress.end_offset:
        return progress
    # A deduplication id has no offset. If it stayed, the queue would take the first copy of a resent job for a repeated one.
    return Progress(offset, progress.runs.below(offset), progress.totals, closings_of(progress))


def without_jobs(progress: Progress, holes: Iterable[range]) -> Progress:
    """Return the position in which the jobs of its runs at these offsets are cancelled."""
    runs = progress.runs.below(NEVER)
    for hole in holes:
        for run in runs.between(hole.start, hole.stop):
            runs.pop(run.first)
            if run.first < hole.start:
                runs.put(run.part(run.first, hole.start))
            if hole.stop < run.stop:
                runs.put(run.part(hole.stop, run.stop))
    cancelled = progress.totals.cancelled + progress.runs.records - runs.records
    return Progress(progress.end_offset, runs, msgspec.structs.replace(progress.totals, cancelled=cancelled), progress.history)


def reset_to(progress: Progress, offset: int, keeps_unfinished: bool, stored: Stored) -> Progress:
    """Return the position after a reset. The unfinished jobs before `offset` stay, or else count as cancelled.

    The other totals begin again. That of cancelled jobs goes on, so that a repeated reset does not hide what the first has dropped.
    """
    replayed = unread_from(progress, offset)
    totals = Totals(cancelled=progress.totals.cancelled)
    if keeps_unfinished:
        return Progress(replayed.end_offset, replayed.runs, totals, replayed.history)
    totals.cancelled += replayed.runs.records + stored.count_between(replayed.end_offset, offset)
    return Progress(offset, totals=totals, history=replayed.history)
