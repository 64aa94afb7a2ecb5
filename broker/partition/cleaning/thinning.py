"""Thinning: removes the batches whose offsets `Kept` has deleted, from segments and from tiered objects (docs/adr/0138). Pure.

A batch with one kept offset stays whole, so nothing is decompressed. These stay, too:
- The batches by which active producers are known, as empty batches.
- The marker of a transaction that has a batch left, and each producer's first marker, whose batches may be in an earlier file.
- Each producer's last marker, and all markers of aborts. A replica, backup or mirror that has older batches from before the thinning then
  ends their transaction, and never takes an aborted one for committed.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from broker.partition.cleaning.compaction import Batch, batches_of, emptied
from broker.partition.kept import Kept
from chronik._kafka.records.batch import CONTROL_BIT, TRANSACTIONAL_BIT
from chronik._kafka.records.control import markers_of
from wal.entry import Buffer

SMALL_BYTES = 256 << 10
"""A file of this size is written again for any gain."""


class File(NamedTuple):
    """A segment or a tiered object below `Kept.end_offset`. `thinned_to`: its kept offsets when it was last thinned, None if it never was."""

    first_offset: int
    end_offset: int
    size_bytes: int
    thinned_to: int | None

    def is_due(self, kept: Kept) -> bool:
        """After the first time, half of its offsets must go. So all rewrites together cost about twice the first."""
        left = kept.count(self.first_offset, self.end_offset)
        if self.thinned_to is None:
            return not left or left < self.end_offset - self.first_offset
        return left < self.thinned_to and (2 * left <= self.thinned_to or self.size_bytes <= SMALL_BYTES)


def next_rewrite(files: Sequence[File], kept: Kept, bytes_max: int) -> range:
    """The positions of the consecutive `files` that should become one now. Empty if there are none."""
    for first, file in enumerate(files):
        if file.is_due(kept):
            stop = first + 1
            room = bytes_max - file.size_bytes
            while stop < len(files) and files[stop].size_bytes <= room and files[stop].is_due(kept):
                room -= files[stop].size_bytes
                stop += 1
            return range(first, stop)
    return _next_merge(files, bytes_max)


def _next_merge(files: Sequence[File], bytes_max: int) -> range:
    """A file joins the later ones when they have half of its size. So a batch is copied a logarithmic number of times."""
    for last in reversed(range(len(files))):
        first = last
        size = files[last].size_bytes
        while first and files[first - 1].size_bytes <= min(2 * size, bytes_max - size):
            first -= 1
            size += files[first].size_bytes
        if first < last:
            return range(first, last + 1)
    return range(0)


class Thinning:
    """Makes one new file: `collect` gets all payloads, and then `clean`. Both raise ValueError for damaged batches.

    `producers`: see `Plan`. `_ended`: the producers that have had a marker, and no batch that stays since.
    """

    def __init__(self, kept: Kept, producers: Mapping[int, Collection[int]]) -> None:
        self._kept = kept
        self._producers = producers
        self._last_markers: dict[int, int] = {}
        self._ended: set[int] = set()

    def collect(self, payload: Buffer) -> None:
        for batch in batches_of(payload, 0):
            if batch.attributes & CONTROL_BIT:
                self._last_markers[batch.producer_id] = batch.base_offset

    def clean(self, payload: Buffer) -> Buffer:
        """Return what is left, which is `payload` itself if nothing changes."""
        view = memoryview(payload)
        pieces = [self._clean_batch(view, batch) for batch in batches_of(payload, 0)]
        return payload if sum(map(len, pieces)) == len(payload) else b"".join(pieces)

    def _clean_batch(self, payload: memoryview, batch: Batch) -> Buffer:
        whole = payload[batch.start : batch.end]
        is_kept = self._kept.count(batch.base_offset, batch.last_offset + 1) > 0
        if batch.attributes & CONTROL_BIT:
            stays = is_kept or self._is_needed(batch, whole)
            self._ended.add(batch.producer_id)
            return whole if stays else b""
        if not is_kept and batch.base_offset not in self._producers.get(batch.producer_id, ()):
            return b""
        if batch.attributes & TRANSACTIONAL_BIT:
            self._ended.discard(batch.producer_id)
        return whole if is_kept else emptied(payload, batch)

    def _is_needed(self, marker: Batch, data: Buffer) -> bool:
        if marker.producer_id not in self._ended or self._last_markers[marker.producer_id] == marker.base_offset:
            return True
        end = markers_of((data,)).get(marker.base_offset)
        return end is None or not end.commit
