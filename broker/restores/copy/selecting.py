"""Chooses the later records that are kept, and gives them their offsets. Pure.

A record outside a transaction counts by its own timestamp. A transaction counts as a whole, by the timestamp of its marker, which is the same in all
partitions. A skipped one loses its records, and its marker becomes an abort, which also hides those of its records that the backup has.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Container, Iterator
from typing import NamedTuple

from broker.partition.cleaning.compaction import Batch, batches_of, with_records
from broker.restores.copy.identifying import BASE_TIMESTAMP, with_ids
from chronik._kafka.records.batch import CONTROL_BIT, HEADER, TRANSACTIONAL_BIT, stored_batches
from chronik._kafka.records.control import Marker, marker_batch, read_marker
from chronik._kafka.records.reader import OpenBatch
from chronik._kafka.records.record_scan import record_positions
from wal.entry import Buffer

_OFFSET_BYTES = 8


class Selection(NamedTuple):
    """The rule by which later records are kept and shifted."""

    start_offset: int
    """First offset that is kept."""
    span: range
    """Times of the records that are left out."""
    skipped: Container[int]
    """Base offsets of the batches and markers of skipped transactions."""
    shift: int
    place: tuple[str, int] | None = None
    """Topic and partition from which the ids of shifted records are derived."""


class Markers:
    """The markers ahead of the copy, up to `end_offset`. `decided`: the producers whose first marker is of a commit before the backup."""

    def __init__(self, start_offset: int, span: range, decided: Collection[int]) -> None:
        self.end_offset = start_offset
        self._span = span
        self._decided = set(decided)
        self._ahead: dict[int, deque[bool]] = {}  # by producer, whether each of its transactions is skipped

    def note(self, batches: bytes) -> None:
        for base_offset, _, attributes, last_delta, time_ms, producer_id, *_ in stored_batches((batches,)):
            if attributes & CONTROL_BIT and base_offset >= self.end_offset:
                is_skipped = time_ms in self._span and producer_id not in self._decided
                self._decided.discard(producer_id)
                self._ahead.setdefault(producer_id, deque()).append(is_skipped)
            self.end_offset = max(self.end_offset, base_offset + last_delta + 1)

    def has_end(self, producer_id: int) -> bool:
        return producer_id in self._ahead

    def is_skipped(self, batch: Batch) -> bool:
        """Call it for each batch of a transaction, in order. A transaction that has no end yet is kept."""
        ahead = self._ahead.get(batch.producer_id)
        if ahead is None:
            return False
        if not batch.attributes & CONTROL_BIT:
            return ahead[0]
        if len(ahead) == 1:
            del self._ahead[batch.producer_id]
        return ahead.popleft()


def transactional(batches: bytes) -> Iterator[Batch]:
    """Yield the batches of transactions, with their markers."""
    return (batch for batch in batches_of(batches, 0) if batch.attributes & TRANSACTIONAL_BIT)


def offsets_of(batches: bytes) -> range:
    found = list(batches_of(batches, 0))
    return range(found[0].base_offset, found[-1].last_offset + 1)


def select(batches: bytes, selection: Selection) -> bytearray:
    """Return the kept batches at their new offsets. Decompressing them can take long."""
    view = memoryview(batches)
    kept = bytearray()
    for batch in batches_of(batches, 0):
        rest: Buffer | None = _rest_of(view, batch, selection)
        if rest and selection.shift and selection.place is not None:
            rest = with_ids(rest, *selection.place)
        if rest:
            kept += (batch.base_offset + selection.shift).to_bytes(_OFFSET_BYTES)  # the checksum does not cover it
            kept += rest[_OFFSET_BYTES:]
    return kept


def holes_after(batches: bytes, selection: Selection) -> list[range]:
    """Return the offsets from the selection's start to the end of `batches` that have no record after it. Its shift must be 0."""
    kept = memoryview(select(batches, selection))
    holes = []
    reached = selection.start_offset
    for batch in batches_of(kept, 0):
        for stored in _stored_offsets(kept, batch):
            holes.append(range(reached, stored.start))
            reached = max(reached, stored.stop)
    holes.append(range(reached, offsets_of(batches).stop))
    return [hole for hole in holes if hole]


def _stored_offsets(view: memoryview, batch: Batch) -> list[range]:
    is_whole = batch.record_count == batch.last_delta + 1
    if is_whole:
        return [range(batch.base_offset, batch.last_offset + 1)]
    return [range(record.offset, record.offset + 1) for record in OpenBatch(view[batch.start : batch.end])]


def _rest_of(view: memoryview, batch: Batch, selection: Selection) -> memoryview | bytearray | None:
    whole = view[batch.start : batch.end]
    if not batch.record_count:
        return None
    if batch.base_offset in selection.skipped:
        return _aborted(whole) if batch.attributes & CONTROL_BIT else None
    span = range(0) if batch.attributes & TRANSACTIONAL_BIT else selection.span
    _, _, _, _, newest_ms, *_ = next(stored_batches((whole,)))
    is_unset = newest_ms <= 0  # some clients date only the records
    may_be_in_span = bool(span) and (newest_ms >= span.start or is_unset)
    if batch.base_offset >= selection.start_offset and not may_be_in_span:
        return whole
    try:
        return _without(view, batch, selection.start_offset, span)
    except ValueError, IndexError:  # produce requests are checked by their headers only
        return None if newest_ms in span else whole


def _without(view: memoryview, batch: Batch, start_offset: int, span: range) -> memoryview | bytearray | None:
    whole = view[batch.start : batch.end]
    opened = OpenBatch(whole)
    kept = {place: record.timestamp for place, record in enumerate(opened) if record.offset >= start_offset and record.timestamp not in span}
    if len(kept) == opened.count:
        return whole
    if not kept:
        return None
    positions = record_positions(opened.data, opened.count)
    records = b"".join(opened.data[positions[place] : positions[place + 1]] for place in kept)
    return with_records(view, batch, records, len(kept), max(kept.values()) - HEADER.unpack_from(whole)[BASE_TIMESTAMP])


def _aborted(marker: memoryview) -> memoryview | bytearray:
    end = read_marker(marker)
    if end is None or not end.commit:
        return marker
    _, _, _, _, time_ms, producer_id, epoch, _ = next(stored_batches((marker,)))
    return marker_batch(Marker(producer_id, epoch, end.coordinator_epoch, commit=False), time_ms)
