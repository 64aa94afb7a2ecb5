"""One page of the records of several partitions, forwards or backwards. Each partition keeps its order; time decides between partitions.

A log can only be read forwards, so it is read in windows of offsets. They grow while they hold few bytes.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Any, NamedTuple

from chronik._kafka.committed import OBJECT_BYTES, size_in_memory
from chronik._kafka.records.reader import Record
from gateway.console.reading import Ranges
from gateway.console.sieve import Skipped

FIRST_WINDOW = 4
WINDOWS_BYTES = 2 << 20
"""Of all partitions together; beyond it, windows shrink."""
RECORDS_MAX = 20_000
"""A window that has grown over a gap can be full of records. Reading stops at so many."""
SKIPPED_PER_RECORD = 16
"""So many records that a sieve has ruled out count as one. They need no memory, but time."""


class Page(NamedTuple):
    """`rest`: what is still to be searched."""

    rows: list[Any]
    rest: Ranges
    scanned: int


class _Step(NamedTuple):
    """A record, some skipped ones, or with an infinite `order` the end of a window. `rest`: what is left of the partition afterwards."""

    order: float
    partition: int
    rest: range
    records: int = 0
    row: Any = None


class Pager:
    """`read(ranges)` yields (partition, record or Skipped). `select(partition, record)` returns its row, or None if it is not wanted."""

    def __init__(
        self, read: Callable[[Ranges], Iterable[tuple[int, Record | Skipped]]], select: Callable[[int, Record], Any], backwards: bool
    ) -> None:
        self._read = read
        self._select = select
        self._backwards = backwards

    def page(self, ranges: Ranges, rows_max: int, is_late: Callable[[], bool]) -> Page:
        """Ends early when `is_late()`, but always makes progress."""
        rest = {number: span for number, span in ranges.items() if span}
        first = self._windows(rest, FIRST_WINDOW)
        partitions = [self._steps(number, span, first[number], WINDOWS_BYTES // len(rest)) for number, span in rest.items()]
        rows, scanned = [], 0
        for step in heapq.merge(*partitions, key=lambda step: step.order):
            rest[step.partition] = step.rest
            scanned += step.records
            if step.row is not None:
                rows.append(step.row)
            if len(rows) >= rows_max or (step.order == -inf and step.rest and is_late()):
                break
        return Page(rows, {number: span for number, span in rest.items() if span}, scanned)

    def _steps(self, number: int, span: range, window: _Window, bytes_max: int) -> Iterator[_Step]:
        width = FIRST_WINDOW
        while True:
            if window.complete or not self._backwards:
                yield from reversed(window.steps) if self._backwards else window.steps
                beyond = span[:-width] if self._backwards else span[width:]
                span = beyond if window.complete else window.steps[-1].rest
                yield _Step(-inf, number, span)
            if not span:
                return
            grows = window.complete and window.size_bytes < bytes_max // 4
            width = min(4 * width, len(span)) if grows else max(1, width // 2)
            window = self._windows({number: span}, width)[number]

    def _windows(self, ranges: Ranges, width: int) -> dict[int, _Window]:
        windows = {number: _Window() for number in ranges}
        for number, record in self._read({number: span[-width:] if self._backwards else span[:width] for number, span in ranges.items()}):
            window, span = windows[number], ranges[number]
            if len(window.steps) + window.skipped // SKIPPED_PER_RECORD >= RECORDS_MAX:
                window.complete = False
                break
            if isinstance(record, Skipped):
                first, count, row = record.first_offset, record.records, None
                window.skipped += count
                window.size_bytes += OBJECT_BYTES + (OBJECT_BYTES * count + record.size_bytes) // SKIPPED_PER_RECORD
            else:
                first, count, row = record.offset, 1, self._select(number, record)
                window.size_bytes += size_in_memory(record)
            rest = range(span.start, first) if self._backwards else range(record.offset + 1, span.stop)
            window.steps.append(_Step(-record.timestamp if self._backwards else record.timestamp, number, rest, count, row))
        return windows


class _Window:
    def __init__(self) -> None:
        self.steps: list[_Step] = []
        self.size_bytes = self.skipped = 0
        self.complete = True
