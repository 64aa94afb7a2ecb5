"""Compaction of a partition's log, as Apache Kafka's LogCleaner does it: of each key only the newest record stays. No files, no clock, no threads.

A pass has two phases. `collect` reads the entries that were not cleaned yet and notes the newest offset of each key. `clean` then goes through the
log from its first entry on and returns the new payload of each. The caller must replace older entries durably before newer ones: a tombstone may go
only when the values that it deletes are gone.

What stays:
- Base offset, last offset delta and sequence of a batch never change, so offsets keep their meaning.
- The batches by which active producers are known stay as empty batches. A replica that reads the cleaned log has the same producers as the others.
- A marker stays while the log has a batch of its transaction, while a segment begins with the transaction open, and while it is the last one of an
  active producer: it fences older coordinators. The last one of an expired producer stays until no reader can need it (`last_markers`).
- A batch that cannot be read stays as it is, and so do the tombstones after it, because they may delete its records.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import crc32c

from broker.partition.cleaning.last_markers import Census, packed, unpacked
from broker.partition.cleaning.scan import select_records
from broker.partition.cleaning.table import RECORDS_PER_STEP, KeyTable
from broker.partition.kept import Kept
from chronik._kafka.records.batch import (
    CODEC_MASK,
    CONTROL_BIT,
    CRC_START,
    HEADER,
    HEADER_BYTES,
    LOG_APPEND_TIME_BIT,
    LOG_OVERHEAD_BYTES,
    NO_TIMESTAMP,
    TRANSACTIONAL_BIT,
)
from chronik._kafka.records.builder import seal
from chronik._kafka.records.compression import compress, decompress
from chronik._kafka.records.reader import DEFAULT_MAX_DECOMPRESSED_BYTES
from wal.entry import Buffer

_NOTHING = b""
_CRC = slice(CRC_START - 4, CRC_START)
_LENGTH, _ATTRIBUTES, _BASE_TIMESTAMP, _MAX_TIMESTAMP, _RECORD_COUNT = 1, 5, 7, 8, 12
"""Places in the tuple of HEADER."""


class CleaningError(ValueError):
    """An entry cannot be read, so it stays as it is. The pass can go on."""


class Plan(NamedTuple):
    """The records that a pass may remove. Offsets refer to the partition's log.

    `start_offset`: the log below was cleaned before. `end_offset`: nothing from here on is touched; at most the last stable offset.
    `removable_below`: tombstones and markers below this offset may go, because delete.retention.ms has passed and no replica has older values.
    `producers`: the active producers with the base offsets of the batches by which they are known. `aborted`: (producer id, first offset, offset of
    the marker) of the aborted transactions. `shares_below`: commands of share groups with a lower number may go.
    `kept_from`: tombstones from this offset on stay, whatever their age. `thins_to`: the pass goes by these offsets, not by keys.
    """

    start_offset: int
    end_offset: int
    removable_below: int = 0
    producers: Mapping[int, Collection[int]] = {}
    aborted: Sequence[tuple[int, int, int]] = ()
    due_markers: bytes = b""
    """See `LastMarkers.due`."""
    shares_below: int = 0
    kept_from: int | None = None
    thins_to: Kept | None = None

    @property
    def scan_offset(self) -> int:
        """Where `collect` begins. Most markers go because a later one is known, which may be in the cleaned part of the log."""
        return 0 if self.removable_below else self.start_offset


class Batch(NamedTuple):
    """Header of a stored batch with its place in the payload."""

    start: int
    end: int
    base_offset: int
    attributes: int
    last_delta: int
    producer_id: int
    record_count: int

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.last_delta


class Compaction:
    """One pass over one log. `settled`: markers of aborted transactions of which no record is left. Consumers no longer need them; the
    next pass may remove them."""

    __slots__ = (
        "_aborted",
        "_aborted_markers",
        "_due_markers",
        "_last_markers",
        "_opened",
        "_plan",
        "_remaining",
        "_removable_below",
        "_seen",
        "_unreadable",
        "settled",
        "table",
    )

    def __init__(self, plan: Plan, max_table_bytes: int) -> None:
        """`max_table_bytes`: memory for keys."""
        self.table = KeyTable(plan.start_offset, max_table_bytes)
        self.settled: list[int] = []
        self._plan = plan
        self._aborted = _Ranges(plan.aborted)
        self._aborted_markers = {marker for _, _, marker in plan.aborted}
        self._removable_below = min(plan.removable_below, plan.end_offset)
        self._last_markers: dict[int, int] = {}  # offset of the last marker of each producer
        self._due_markers = frozenset(unpacked(plan.due_markers))
        self._remaining: set[int] = set()  # producers of which a transaction stays, or is open when a segment begins
        self._unreadable: set[int] = set()  # base offsets of entries that `collect` could not read
        self._seen: set[int] = set()  # producers with batches of the running transaction
        self._opened: set[int] = set()  # producers whose transaction was open when the segment began

    def collect(self, base_offset: int, record_count: int, payload: Buffer) -> bool:
        """Add the keys of the next data entry from `plan.scan_offset` on. Returns False when the table is full or the end reached: then clean.

        Raises CleaningError for an entry that cannot be read. `clean` will leave it alone; go on with the next one.
        """
        table, end_offset = self.table, self._plan.end_offset
        try:
            for batch in batches_of(payload, base_offset):
                if batch.last_offset >= end_offset:
                    return False
                if batch.attributes & CONTROL_BIT:
                    self._last_markers[batch.producer_id] = batch.base_offset
                elif batch.last_offset >= table.start_offset and batch.record_count and not self._is_aborted(batch):
                    table.add(self._records(payload, batch), batch.record_count, batch.base_offset, batch.last_delta)
                table.skip(batch.last_offset + 1)
                if table.end_offset <= batch.last_offset:
                    return False
        except (ValueError, IndexError) as cause:
            self._unreadable.add(base_offset)
            table.skip(base_offset + record_count)
            raise _error(base_offset, cause) from cause
        table.skip(min(base_offset + record_count, end_offset))
        return not table.full

    def begin_segment(self, opened: Iterable[int]) -> None:
        """Call this before the first entry of each segment. `opened`: producers with an open transaction in the state at the segment's start."""
        self._opened = set(opened)
        self._remaining |= self._opened

    def clean(self, base_offset: int, payload: Buffer) -> Buffer:
        """Return the new payload of the next data entry: `payload` itself if nothing changes, b"" if nothing is left.

        Raises CleaningError for an entry that cannot be read; it must stay as it is.
        """
        pieces: list[Buffer] = []
        changed = False
        settled_before = len(self.settled)
        try:
            if base_offset in self._unreadable:
                raise ValueError("its keys are unknown")
            view = memoryview(payload)
            for batch in batches_of(payload, base_offset):
                piece = self._clean_batch(view, batch)
                if piece is None:
                    pieces.append(view[batch.start : batch.end])
                else:
                    changed = True
                    pieces.append(piece)
                if pieces[-1] and batch.attributes & (TRANSACTIONAL_BIT | CONTROL_BIT) == TRANSACTIONAL_BIT:
                    self._remaining.add(batch.producer_id)
        except (ValueError, IndexError) as cause:
            # From here on, tombstones and markers stay: they may belong to records of this entry.
            self._removable_below = 0
            self._aborted_markers.clear()
            del self.settled[settled_before:]
            raise _error(base_offset, cause) from cause
        return b"".join(pieces) if changed else payload

    def census(self) -> Census:
        """Call this at the end of a pass that could read all entries."""
        last = self._last_markers
        needed = (offset for producer_id, offset in last.items() if producer_id in self._remaining)
        expired = last.keys() - self._remaining - self._plan.producers.keys()
        return Census(packed(sorted(needed)), packed(sorted(last[producer_id] for producer_id in expired)))

    def _clean_batch(self, payload: memoryview, batch: Batch) -> Buffer | None:
        """Return the new batch, b"" if it goes, None if it stays as it is."""
        producer_id = batch.producer_id
        if batch.attributes & CONTROL_BIT:
            return self._clean_marker(batch)
        if batch.attributes & TRANSACTIONAL_BIT:
            self._seen.add(producer_id)
        if batch.base_offset >= self.table.end_offset:
            return None
        if batch.record_count and not self._is_aborted(batch) and self.table.may_hold(batch.base_offset, batch.last_offset):
            records = self._records(payload, batch)
            runs, kept, max_delta = self._select(records, batch)
            if kept == batch.record_count:
                return None
            if kept:
                view = memoryview(records)
                remaining = b"".join([view[start:end] for start, end in zip(runs[::2], runs[1::2], strict=True)])
                return with_records(payload, batch, remaining, kept, max_delta)
        # No record is left.
        if batch.base_offset not in self._plan.producers.get(producer_id, ()):
            return _NOTHING
        return emptied(payload, batch) if batch.record_count else None

    def _clean_marker(self, batch: Batch) -> Buffer | None:
        """The module docstring has the rules."""
        producer_id, offset = batch.producer_id, batch.base_offset
        ends_batches = producer_id in self._seen or producer_id in self._opened
        self._seen.discard(producer_id)
        self._opened.discard(producer_id)
        is_last = self._last_markers.get(producer_id, -1) <= offset
        if is_last:
            self._last_markers[producer_id] = offset
        if offset in self._aborted_markers and not ends_batches:
            self.settled.append(offset)
            return None
        is_awaited = is_last and (producer_id in self._plan.producers or offset not in self._due_markers)
        if ends_batches or is_awaited or offset >= self._removable_below:
            return None
        if is_last:
            del self._last_markers[producer_id]
        return _NOTHING

    def _select(self, records: bytes, batch: Batch) -> tuple[list[int], int, int]:
        """Return (start and end of each run of records that stay, how many stay, their largest timestamp delta)."""
        runs: list[int] = []
        kept_from = self._plan.kept_from
        tombstones = self._removable_below if kept_from is None else min(self._removable_below, kept_from)
        offsets = (batch.base_offset, batch.last_delta, self.table.end_offset, tombstones)
        position = kept = 0
        max_delta = -1 << 62
        for start in range(0, batch.record_count, RECORDS_PER_STEP):
            step = min(batch.record_count - start, RECORDS_PER_STEP)
            position, more, largest = select_records(records, position, step, offsets, self.table.newest, runs)
            kept += more
            max_delta = max(max_delta, largest)
        if position != len(records):
            raise ValueError(f"{batch.record_count} records do not fill the batch at offset {batch.base_offset}")
        return runs, kept, max_delta

    def _records(self, payload: Buffer, batch: Batch) -> bytes:
        """Return the decompressed records of a batch, whose CRC is checked: a batch that is written again must not hide damage."""
        view = memoryview(payload)[batch.start : batch.end]
        if crc32c.crc32c(view[CRC_START:]) != int.from_bytes(view[_CRC], "big"):
            raise ValueError(f"the CRC of the batch at offset {batch.base_offset} does not match")
        return bytes(decompress(batch.attributes & CODEC_MASK, view[HEADER_BYTES:], DEFAULT_MAX_DECOMPRESSED_BYTES))

    def _is_aborted(self, batch: Batch) -> bool:
        return bool(batch.attributes & TRANSACTIONAL_BIT) and self._aborted.contain(batch.producer_id, batch.base_offset)


class _Ranges:
    """Aborted transactions by producer. Those of one producer never overlap."""

    __slots__ = ("_by_producer",)

    def __init__(self, aborted: Iterable[tuple[int, int, int]]) -> None:
        self._by_producer: dict[int, tuple[list[int], list[int]]] = {}
        for producer_id, first_offset, last_offset in sorted(aborted):
            firsts, lasts = self._by_producer.setdefault(producer_id, ([], []))
            firsts.append(first_offset)
            lasts.append(last_offset)

    def contain(self, producer_id: int, offset: int) -> bool:
        found = self._by_producer.get(producer_id)
        if found is None:
            return False
        place = bisect_right(found[0], offset) - 1
        return place >= 0 and offset < found[1][place]


def batches_of(payload: Buffer, expected: int) -> Iterator[Batch]:
    """Yield the batches of an entry, whose offsets begin with `expected`. Raises ValueError if they are damaged."""
    position, size = 0, len(payload)
    while position < size:
        if size - position < HEADER_BYTES:
            raise ValueError(f"{size - position} bytes after offset {expected} are not a batch")
        base_offset, length, _, _, _, attributes, last_delta, _, _, producer_id, _, _, count = HEADER.unpack_from(payload, position)
        end = position + LOG_OVERHEAD_BYTES + length
        if length < HEADER_BYTES - LOG_OVERHEAD_BYTES or end > size or base_offset < expected or last_delta < 0 or count < 0:
            raise ValueError(f"the header of the batch after offset {expected} is damaged")
        yield Batch(position, end, base_offset, attributes, last_delta, producer_id, count)
        position, expected = end, base_offset + last_delta + 1


def with_records(payload: memoryview, batch: Batch, records: bytes, count: int, max_delta: int) -> bytearray:
    """Return the batch with only these `count` records, compressed as before. `max_delta`: their largest timestamp delta."""
    fields = list(HEADER.unpack_from(payload, batch.start))
    if not batch.attributes & LOG_APPEND_TIME_BIT:
        fields[_MAX_TIMESTAMP] = fields[_BASE_TIMESTAMP] + max_delta
    fields[_RECORD_COUNT] = count
    return _sealed(fields, compress(batch.attributes & CODEC_MASK, records))


def emptied(payload: memoryview, batch: Batch) -> bytearray:
    """Return the batch without records. Its header keeps offsets, producer, sequence and largest timestamp."""
    fields = list(HEADER.unpack_from(payload, batch.start))
    fields[_ATTRIBUTES] = batch.attributes & ~CODEC_MASK
    fields[_BASE_TIMESTAMP] = NO_TIMESTAMP
    fields[_RECORD_COUNT] = 0
    return _sealed(fields, _NOTHING)


def _sealed(fields: list[int], body: Buffer) -> bytearray:
    """Return the batch with this header and body, after setting its length and CRC."""
    fields[_LENGTH] = HEADER_BYTES + len(body) - LOG_OVERHEAD_BYTES
    made = bytearray(HEADER.pack(*fields))
    made += body
    seal(made)
    return made


def _error(base_offset: int, cause: Exception) -> CleaningError:
    text = str(cause) if isinstance(cause, ValueError) else "a record ends behind its batch"
    return CleaningError(f"the entry at offset {base_offset} cannot be cleaned and stays as it is: {text}")
