"""Unfinished records of a share group, in pages of plain numbers. A run takes 34 bytes, and a change touches one page. Pure."""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import cache, lru_cache
from itertools import compress as selected
from itertools import islice
from operator import not_
from typing import NamedTuple

import msgspec

from broker.partition.runs import NEVER, Run
from chronik._base.errors import DamageError
from chronik._jobs.queries import JobState, exception_of
from chronik._kafka.records.compression import CompressionError, compress, decompress

PAGE_RUNS = 512
_TYPES, _RUN_BYTES, _ZSTD = "qqqH", 26, 4
_FAILURE_BITS = 0xF3FF
"""Of a mark: the deliveries and the cause."""
_CAUSE_BITS = 0x0300
_NO_TIME = range(0)
_PAIR = b"\x92"
"""The first byte of a stored page that has failures. It is a pair of frames in msgpack; any other page is one frame."""
_shared = lru_cache(maxsize=1024)(str)
"""Returns an equal text that was seen lately, so that a million runs with the same failure keep it once."""

Tally = Counter[tuple[JobState, str]]
"""Records by their state and exception."""


class Section(NamedTuple):
    """One page, for a reader who may pass it over. It has offsets from `first` to before `stop`."""

    first: int
    stop: int
    tally: Tally
    runs: Iterator[Run]


def _mark(run: Run) -> int:
    """The 16 bits of a page for the small fields of a run. Before level 11, the upper six are 0."""
    high, low = divmod(run.deliveries, 256)
    return high << 12 | run.ending << 10 | run.cause << 8 | low


def _state_of(mark: int, failure: str, is_later: bool) -> JobState:
    return Run(0, 1, mark & _FAILURE_BITS, NEVER if is_later else 0, mark >> 8 & 3, failure=failure).state(0)


class _Page:
    """Runs in the order of their offsets. `dead`: records with a cause. `parked`: those with neither cause nor time.

    `packed`: the stored form, empty after a change. `tally_holds`: the wall times at which `_tally` is right, none after a change.
    """

    __slots__ = ("_tally", "columns", "dead", "failures", "firsts", "lengths", "marks", "packed", "parked", "tally_holds", "times")

    def __init__(self, columns: list[array[int]], failures: list[str], packed: bytes = b"") -> None:
        self.columns = columns
        self.failures = failures
        self.tally_holds = _NO_TIME
        self._tally: Tally = Counter()
        self.firsts, self.lengths, self.times, self.marks = columns
        self.packed = packed
        self.dead = sum(selected(self.lengths, map(NEVER.__eq__, self.times))) if NEVER in self.times else 0
        self.parked = sum(selected(self.lengths, map(not_, self.times)))

    def earliest_ms(self) -> int:
        return min(filter(None, self.times), default=NEVER)

    def run(self, place: int) -> Run:
        first, mark = self.firsts[place], self.marks[place]
        deliveries = 256 * (mark >> 12) + (mark & 0xFF)
        cause = mark >> 8 & 3
        return Run(first, first + self.lengths[place], deliveries, 0 if cause else self.times[place], cause, mark >> 10 & 3, self.failures[place])

    def runs_at(self, time_ms: int) -> Iterator[Run]:
        for place, own_ms in enumerate(self.times):
            if own_ms == time_ms:
                yield self.run(place)

    def part(self, places: slice) -> _Page:
        return _Page([column[places] for column in self.columns], self.failures[places])

    def joined(self, later: _Page) -> _Page:
        return _Page([low + high for low, high in zip(self.columns, later.columns, strict=True)], self.failures + later.failures)

    def failed_records(self) -> int:
        if not any(self.failures):
            return sum(selected(self.lengths, map(_FAILURE_BITS.__and__, self.marks))) if any(self.marks) else 0
        return sum(selected(self.lengths, map(any, zip(self.failures, map(_FAILURE_BITS.__and__, self.marks), strict=True))))

    def tally(self, wall_ms: int, earliest_ms: int) -> Tally:
        """It takes one step for each kind of run, not for each run."""
        if wall_ms in self.tally_holds:
            return self._tally
        self._tally = Counter()
        are_all_later = earliest_ms > wall_ms and not self.parked
        if are_all_later and self._is_uniform():
            kinds = Counter([(self.marks[0], self.failures[0], True, sum(self.lengths))])
        else:
            kinds = Counter(zip(self.marks, self.failures, map(wall_ms.__lt__, self.times), self.lengths, strict=True))
        for (mark, failure, is_later, length), count in kinds.items():
            self._tally[_state_of(mark, failure, is_later), exception_of(failure)] += count * length
        next_due_ms = earliest_ms if are_all_later else min(filter(wall_ms.__lt__, self.times), default=NEVER)
        self.tally_holds = range(wall_ms, next_due_ms)
        return self._tally

    def _is_uniform(self) -> bool:
        count = len(self.marks)
        return self.marks == self.marks[:1] * count and self.failures.count(self.failures[0]) == count

    def pack(self) -> bytes:
        if not self.packed:
            self.packed = bytes(compress(_ZSTD, b"".join(map(_little_endian, self.columns))))
            if any(self.failures):
                self.packed = msgspec.msgpack.encode((self.packed, bytes(compress(_ZSTD, msgspec.msgpack.encode(self.failures)))))
        return self.packed

    @staticmethod
    def unpack(packed: bytes) -> _Page:
        try:
            numbers, texts = msgspec.msgpack.decode(packed, type=tuple[bytes, bytes]) if packed.startswith(_PAIR) else (packed, b"")
            data = bytes(decompress(_ZSTD, numbers, 1 << 20))
            failures = [""] * (len(data) // _RUN_BYTES)
            if texts:
                failures = list(map(_shared, msgspec.msgpack.decode(decompress(_ZSTD, texts, 1 << 20), type=list[str])))
        except (CompressionError, msgspec.MsgspecError) as cause:
            raise DamageError(f"a page of a share group cannot be decoded: {cause}") from cause
        if not data or len(data) != _RUN_BYTES * len(failures):
            raise DamageError(f"a page of a share group has {len(data)} bytes")
        width = len(data) // _RUN_BYTES * 8
        return _Page([_little_endian(array(kind, data[at * width : (at + 1) * width])) for at, kind in enumerate(_TYPES)], failures, packed)


def _little_endian(column: array[int]) -> array[int]:
    if sys.byteorder == "big":
        column = column[:]
        column.byteswap()
    return column


class RunTable:
    """Runs by their first offset. `records` counts the records of all runs, `dead` those with a cause, `parked` those with neither cause nor time.

    `failed` counts those that have failed, with the dead ones.
    No page is empty. `_starts` and `_times` hold the lowest offset and time of each; 0 is no time.
    `_earliest` is the lowest of `_times`, if it is known.
    """

    __slots__ = ("_count", "_earliest", "_pages", "_starts", "_times", "dead", "failed", "parked", "records")

    def __init__(self, pages: Iterable[_Page] = ()) -> None:
        self._pages = list(pages)
        self._starts = [page.firsts[0] for page in self._pages]
        self._times = [page.earliest_ms() for page in self._pages]
        self._earliest: int | None = None
        self._count = sum(len(page.firsts) for page in self._pages)
        self.records = sum(sum(page.lengths) for page in self._pages)
        self.dead = sum(page.dead for page in self._pages)
        self.failed = sum(page.failed_records() for page in self._pages)
        self.parked = sum(page.parked for page in self._pages)

    @staticmethod
    def unpack(pages: Iterable[bytes]) -> RunTable:
        """Raises DamageError."""
        return RunTable(map(_Page.unpack, pages))

    def pack(self) -> list[bytes]:
        return [page.pack() for page in self._pages]

    def copy(self) -> RunTable:
        return RunTable(_Page([column[:] for column in page.columns], page.failures[:], page.packed) for page in self._pages)

    def below(self, offset: int) -> RunTable:
        """Return a copy that has only the records before `offset`."""
        table = RunTable(page.part(slice(None)) for page in self._pages[: bisect_left(self._starts, offset)])
        for run in table.between(offset, NEVER):
            table.pop(run.first)
            if run.first < offset:
                table.put(run.part(run.first, offset))
        return table

    def __len__(self) -> int:
        return self._count

    def __bool__(self) -> bool:
        return self._count > 0

    def __iter__(self) -> Iterator[Run]:
        for page in self._pages:
            yield from map(page.run, range(len(page.firsts)))

    @property
    def first_offset(self) -> int:
        return self._starts[0] if self._starts else NEVER

    @property
    def earliest_ms(self) -> int:
        if self._earliest is None:
            self._earliest = min(self._times, default=NEVER)
        return self._earliest

    def earliest(self) -> Run:
        """The run that is due first. There must be one."""
        page = self._pages[self._times.index(self.earliest_ms)]
        return page.run(page.times.index(self.earliest_ms))

    def due_records(self, wall_ms: int) -> int:
        """Those whose time has come. Parked ones have none."""
        pages = selected(self._pages, map(wall_ms.__ge__, self._times))
        return sum(sum(selected(page.lengths, map(wall_ms.__ge__, page.times))) - page.parked for page in pages)

    def parked_runs(self) -> Iterator[Run]:
        for page in self._pages:
            if page.parked:
                yield from page.runs_at(0)

    def first_in_turn(self, offset: int, with_delayed: bool = False) -> int:
        """The first offset from `offset` on in a run that `takes_turn`, or NEVER. `with_delayed`: in any run that is not dead."""
        for page in islice(self._pages, max(bisect_right(self._starts, offset) - 1, 0), None):
            if with_delayed or page.parked or any(page.marks):
                places = range(max(bisect_right(page.firsts, offset) - 1, 0), len(page.firsts))
                for run in map(page.run, places):
                    if run.stop > offset and (run.takes_turn or (with_delayed and not run.cause)):
                        return max(run.first, offset)
        return NEVER

    def find(self, offset: int) -> Run | None:
        """The run with this record."""
        number = bisect_right(self._starts, offset) - 1
        if number < 0:
            return None
        page = self._pages[number]
        run = page.run(bisect_right(page.firsts, offset) - 1)
        return run if offset < run.stop else None

    def dead_runs(self) -> Iterator[Run]:
        for page in self._pages:
            if page.dead:
                yield from page.runs_at(NEVER)

    def between(self, first: int, stop: int) -> list[Run]:
        """Those with a record from `first` to before `stop`."""
        found: list[Run] = []
        for page in self._pages[max(bisect_right(self._starts, first) - 1, 0) : bisect_left(self._starts, stop)]:
            places = range(max(bisect_right(page.firsts, first) - 1, 0), bisect_left(page.firsts, stop))
            found += [run for run in map(page.run, places) if run.stop > first]
        return found

    def sections(self, first: int, stop: int, wall_ms: int) -> Iterator[Section]:
        """The pages that may have a record from `first` to before `stop`."""
        for number in range(max(bisect_right(self._starts, first) - 1, 0), bisect_left(self._starts, stop)):
            page = self._pages[number]
            tally = page.tally(wall_ms, self._times[number])
            yield Section(page.firsts[0], page.firsts[-1] + page.lengths[-1], tally, map(page.run, range(len(page.firsts))))

    def soonest(self, offsets: range, start: tuple[int, int], count: int, wall_ms: int, wants: Callable[[JobState, str], bool]) -> list[Run]:
        """Return the `count` runs among `offsets` that are due first, from the time and offset in `start` on.

        `wants` chooses by state and failure. Pages are opened in the order of their lowest times, until none can have an earlier run.
        """

        @cache
        def is_wanted(mark: int, failure: str, is_later: bool) -> bool:
            return wants(_state_of(mark, failure, is_later), failure)

        numbers = range(max(bisect_right(self._starts, offsets.start) - 1, 0), bisect_left(self._starts, offsets.stop))
        best: list[tuple[int, int]] = []
        last = (NEVER, 0)
        for lowest_ms, number in sorted((0 if self._pages[number].parked else self._times[number], number) for number in numbers):
            page = self._pages[number]
            if (lowest_ms, page.firsts[0]) > last:
                break
            if not any(wants(*kind) for kind in page.tally(wall_ms, self._times[number])):
                continue
            for place in selected(range(len(page.times)), map(last[0].__ge__, page.times)):
                time_ms = page.times[place]
                if time_ms >= start[0] and is_wanted(page.marks[place], page.failures[place], time_ms > wall_ms):
                    first = page.firsts[place]
                    stop = min(first + page.lengths[place], offsets.stop)
                    if max(first, offsets.start) < stop and (time_ms, stop) > start:
                        best.append((time_ms, first))
            best = sorted(best)[:count]
            if len(best) == count:
                last = best[-1]
        return [run for _, first in best if (run := self.find(first))]

    def after_pages(self, offset: int, count: int) -> int:
        """Return the first offset after so many pages from `offset` on, or NEVER if these are the last."""
        number = max(bisect_right(self._starts, offset) - 1, 0) + count
        return self._starts[number] if number < len(self._starts) else NEVER

    def put(self, run: Run) -> None:
        """Add a run, or replace the one with its first offset."""
        first, length, failure = run.first, run.stop - run.first, run.failure
        time_ms = NEVER if run.cause else run.due_ms
        mark = _mark(run) if run.deliveries or run.cause or run.ending else 0
        if not self._pages:
            self._pages, self._starts, self._times = [_Page([array(kind) for kind in _TYPES], [])], [first], [NEVER]
        number = max(bisect_right(self._starts, first) - 1, 0)
        page = self._pages[number]
        place = bisect_left(page.firsts, first)
        if place == len(page.firsts) or page.firsts[place] != first:
            self._insert(number, place, first, length, time_ms, mark, failure and _shared(failure))
        elif page.times[place] == time_ms and page.marks[place] == mark and page.failures[place] == failure:
            self._resize(page, place, length)
        else:
            self._delete(number, place)
            self.put(run)

    def pop(self, first: int) -> Run | None:
        run = self.find(first)
        if run is None or run.first != first:
            return None
        self.discard(first)
        return run

    def discard(self, first: int) -> None:
        """Remove the run with this first offset, if there is one."""
        number = bisect_right(self._starts, first) - 1
        if number < 0:
            return
        firsts = self._pages[number].firsts
        place = bisect_right(firsts, first) - 1
        if firsts[place] == first:
            self._delete(number, place)

    def cut(self, first: int, stop: int) -> None:
        """Remove these records from the one run that has them all. What is left of the run stays in its page."""
        number = bisect_right(self._starts, first) - 1
        page = self._pages[number]
        place = bisect_right(page.firsts, first) - 1
        before = first - page.firsts[place]
        after = page.firsts[place] + page.lengths[place] - stop
        if before:
            self._resize(page, place, before)
            if after:
                self._insert(number, place + 1, stop, after, page.times[place], page.marks[place], page.failures[place])
        elif after:
            self._resize(page, place, after)
            page.firsts[place] = stop
            self._starts[number] = page.firsts[0]
        else:
            self._delete(number, place)

    def _insert(self, number: int, place: int, first: int, length: int, time_ms: int, mark: int, failure: str) -> None:
        page = self._pages[number]
        page.firsts.insert(place, first)
        page.lengths.insert(place, length)
        page.times.insert(place, time_ms)
        page.marks.insert(place, mark)
        page.failures.insert(place, failure)
        self._count += 1
        self._account(page, place, length)
        if not place:
            self._starts[number] = first
        if 0 < time_ms < self._times[number]:
            self._times[number] = time_ms
            if self._earliest is not None and time_ms < self._earliest:
                self._earliest = time_ms
        if len(page.firsts) > PAGE_RUNS:
            at = PAGE_RUNS if place == PAGE_RUNS and page is self._pages[-1] else PAGE_RUNS // 2
            self._replace(number, 1, [page.part(slice(at)), page.part(slice(at, None))])

    def _resize(self, page: _Page, place: int, length: int) -> None:
        self._account(page, place, length - page.lengths[place])
        page.lengths[place] = length

    def _delete(self, number: int, place: int) -> None:
        page = self._pages[number]
        time_ms = page.times[place]
        self._count -= 1
        self._account(page, place, -page.lengths[place])
        del page.firsts[place], page.lengths[place], page.times[place], page.marks[place], page.failures[place]
        if time_ms == self._earliest:
            self._earliest = None
        if not page.firsts:
            self._replace(number, 1, [])
        elif number and len(page.firsts) + len(self._pages[number - 1].firsts) <= PAGE_RUNS // 2:
            self._replace(number - 1, 2, [self._pages[number - 1].joined(page)])
        else:
            self._starts[number] = page.firsts[0]
            if time_ms == self._times[number] != page.times[0]:
                self._times[number] = page.earliest_ms()

    def _account(self, page: _Page, place: int, records: int) -> None:
        """Count so many more records of the run at `place`."""
        mark = page.marks[place]
        page.packed = b""
        page.tally_holds = _NO_TIME
        self.records += records
        if mark & _FAILURE_BITS or page.failures[place]:
            self.failed += records
        if mark & _CAUSE_BITS:
            page.dead += records
            self.dead += records
        elif not page.times[place]:
            page.parked += records
            self.parked += records

    def _replace(self, number: int, count: int, pages: list[_Page]) -> None:
        span = slice(number, number + count)
        self._pages[span] = pages
        self._starts[span] = [page.firsts[0] for page in pages]
        self._times[span] = [page.earliest_ms() for page in pages]
