"""A piece of a partition's log that is read once and then handed out to the members of a share group.

It costs one step per batch. Records are parsed only in batches that contain the name of the header for a due time or a deduplication id.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable

from broker.partition.api import ReadResult
from broker.partition.runs import Run
from broker.shares.reading.open_batch import OpenBatch
from chronik._jobs.dead_letters import DEDUPLICATION_HEADER, Copy, copy_of
from chronik._jobs.delays import due_time_ms
from chronik._jobs.queries import FAILURE_HEADER, headline_of
from chronik._kafka.records.batch import CODEC_MASK, CONTROL_BIT, HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import rebuilt
from chronik._kafka.records.compression import CompressionError
from chronik._kafka.records.reader import Record, RecordError, read_batch
from wal.entry import Buffer

BATCHES_MAX = 2_000
SEARCHED_BYTES_MAX = 16 << 20
"""A window ends early when it has this many batches, or after this many decompressed bytes."""
OPENED_BYTES_MAX = 2 << 20
OVERDUE_MS_MAX = 60_000
"""A retry that has been due for longer says nothing about the present, so it does not count as a new failure."""
_NAME = b"chronik.deliver."
"""Both `DELIVER_AT` and `DEDUPLICATION_HEADER` contain this, so that one search finds either."""
_DEDUPLICATION_NAME = DEDUPLICATION_HEADER.encode()


class Window:
    """Holds the log from offset `start` to before `stop`. A `place` is the number of one of its batches with records to deliver."""

    def __init__(self, start: int, result: ReadResult) -> None:
        self.start = self.stop = start
        self.data = b"".join(result.chunks)  # a copy, which keeps no larger buffer of the log alive
        self.firsts: list[int] = []
        self.stops: list[int] = []
        """The batch at place `n` has the offsets from `firsts[n]` to before `stops[n]`."""
        self.runs: deque[Run] = deque()
        """The ledger does not know these records yet."""
        self.unreadable: deque[tuple[int, str]] = deque()
        """The due times of these offsets were ignored, for the reason given."""
        self.copies: deque[Copy] = deque()
        """These records of `runs` are resent dead letters."""
        self.overdue_retries: deque[int] = deque()
        """These offsets repeat a failed job, but were due when they were read. So their runs have no failure."""
        self.opened: dict[int, OpenBatch | None] = {}
        """These batches are open, by their place. None stands for one that cannot be read."""
        self.size_bytes = len(self.data)
        self._breaks: list[int] = []
        """The batches at these places have unused offsets inside or before them."""
        self._positions: list[int] = []
        self._ends: list[int] = []
        self._compressed = False
        self._index(deque(result.aborted_transactions))

    def _index(self, aborted: deque[tuple[int, int]]) -> None:
        """Share consumers get no list of aborted transactions, so their batches are left out here."""
        aborting: set[int] = set()
        end = 0
        for _ in range(BATCHES_MAX):
            if end == len(self.data):
                return
            position = end
            first, length, _, _, _, attributes, last_delta, _, _, producer_id, _, _, count = HEADER.unpack_from(self.data, position)
            end = position + LOG_OVERHEAD_BYTES + length
            self.stop = first + last_delta + 1
            while aborted and aborted[0][1] < self.stop:
                aborting.add(aborted.popleft()[0])
            if attributes & CONTROL_BIT:
                aborting.discard(producer_id)
            elif count and not (attributes & TRANSACTIONAL_BIT and producer_id in aborting):
                if count <= last_delta or (self.stops and self.stops[-1] < first):
                    self._breaks.append(len(self.firsts))
                self.firsts.append(first)
                self.stops.append(self.stop)
                self._positions.append(position)
                self._ends.append(end)
                self._compressed |= bool(attributes & CODEC_MASK)

    def covers(self, offset: int) -> bool:
        return self.start <= offset < self.stop

    def place_of(self, offset: int) -> int:
        """Return the place of the batch that contains `offset` or follows it."""
        return bisect_right(self.stops, offset)

    def next_offset(self, offset: int) -> int:
        """Return the first offset from `offset` on that may have a record."""
        place = self.place_of(offset)
        if (batch := self.opened.get(place)) is not None:
            return batch.next_offset(offset)
        return max(offset, self.firsts[place]) if place < len(self.firsts) else self.stop

    def last_whole(self, place: int, first: int, stop: int, bytes_max: int) -> int:
        """Return the last place from `place` on whose batches hold each offset from `first`, and none from `stop`.

        The result is less than `place` if there is none. Only the first batch may exceed `bytes_max`.
        """
        if self.firsts[place] != first or self.shape(place)[1] != self.stops[place] - first:
            return place - 1
        fitting = max(self.last_within(place, bytes_max), place) + 1
        following = bisect_right(self._breaks, place)
        return min(bisect_right(self.stops, stop), fitting, *self._breaks[following : following + 1]) - 1

    def shape(self, place: int) -> tuple[int, int]:
        """Return the codec of a batch, and the number of its records."""
        header = HEADER.unpack_from(self.data, self._positions[place])
        return header[5] & CODEC_MASK, header[12]

    def keep(self, place: int, batch: OpenBatch | None) -> None:
        if self.size_bytes - len(self.data) > OPENED_BYTES_MAX:
            self.opened, self.size_bytes = {}, len(self.data)
        self.opened[place] = batch
        self.size_bytes += batch.size_bytes if batch else 0

    def batches(self, place: int, last: int) -> memoryview:
        return memoryview(self.data)[self._positions[place] : self._ends[last]]

    def last_within(self, place: int, bytes_max: int) -> int:
        """Return the last place up to which the batches from `place` on have at most so many bytes. It is less than `place` if none fits."""
        return bisect_right(self._ends, self._positions[place] + bytes_max) - 1

    # New records

    def needs_search(self) -> bool:
        """Return whether a record may be delayed or resent, which only `search_runs` finds."""
        return self._compressed or _NAME in self.data

    def find_runs(self) -> None:
        """Fill `runs` without a look at records."""
        first = stop = self.start
        for batch_first, batch_stop in zip(self.firsts, self.stops, strict=True):
            if batch_first > stop:
                self.add_run(first, stop, 0)
                first = batch_first
            stop = batch_stop
        self.add_run(first, stop, 0)

    def search_runs(self, expand: Callable[[int, Buffer], Buffer], wall_ms: int, topic: str = "") -> None:
        """Fill `runs`, with the due times of delayed jobs. `expand(codec, records)` decompresses. It must not run on the event loop."""
        searched = 0
        for place, (first, stop) in enumerate(zip(self.firsts, self.stops, strict=True)):
            batch = self.batches(place, place)
            try:
                plain = bytes(expand(HEADER.unpack_from(batch)[5] & CODEC_MASK, batch[HEADER_BYTES:]))
                searched += len(plain)
                self.search_batch(batch, plain, range(first, stop), wall_ms, topic)
            except CompressionError, RecordError:
                self.unreadable.append((first, "the batch is damaged or too large"))  # delivered as it is, so that consumers can reject it
                self.add_run(first, stop, 0)
            if searched > SEARCHED_BYTES_MAX:
                self.cut(stop)
                return

    def cut(self, stop: int) -> None:
        """End the window after the batch that ends at `stop`."""
        self.stop = stop
        place = self.place_of(stop)
        del self.firsts[place:], self.stops[place:]

    def search_batch(self, batch: Buffer, plain: bytes, offsets: range, wall_ms: int, topic: str) -> None:
        """Add the runs of one batch. `plain` is its records without compression."""
        if _NAME in plain:
            opened = rebuilt(batch, 0, plain, 0)
            self._add_delayed(opened, offsets.start, offsets.stop, wall_ms)
            if _DEDUPLICATION_NAME in plain:
                base_timestamp = HEADER.unpack_from(batch)[7]
                found = (copy_of(one, topic, base_timestamp) for one in read_batch(opened) if one.offset >= self.start and one.offset in offsets)
                self.copies.extend(filter(None, found))
        self.add_run(offsets.start, offsets.stop, 0)

    def _add_delayed(self, batch: Buffer, first: int, stop: int, wall_ms: int) -> None:
        for record in read_batch(batch):
            try:
                due_ms = due_time_ms(record.headers)
            except ValueError as error:
                if record.offset >= self.start:
                    self.unreadable.append((record.offset, str(error)))
                continue
            if due_ms > wall_ms and first <= record.offset < stop:
                self.add_run(first, record.offset, 0)
                self.add_run(record.offset, record.offset + 1, due_ms, _failure_of(record))
            elif due_ms > wall_ms - OVERDUE_MS_MAX and max(first, self.start) <= record.offset < stop and _is_retry(record):
                self.overdue_retries.append(record.offset)

    def add_run(self, first: int, stop: int, due_ms: int, failure: str = "") -> None:
        """Add those of the offsets that lie behind all `runs`."""
        runs = self.runs
        first = max(first, runs[-1].stop if runs else self.start)
        if first < stop:
            if runs and runs[-1].stop == first and runs[-1].due_ms == due_ms and runs[-1].failure == failure:
                first = runs.pop().first
            runs.append(Run(first, stop, 0, due_ms, failure=failure))


def _is_retry(record: Record) -> bool:
    """A resent dead letter can have the header of an earlier retry."""
    names = {name for name, _ in record.headers}
    return FAILURE_HEADER in names and DEDUPLICATION_HEADER not in names


def _failure_of(record: Record) -> str:
    value = dict(record.headers).get(FAILURE_HEADER)
    return headline_of(value.decode(errors="replace")) if value else ""
