"""Finds the records of a queue with `latest` that have an older value than their offset suggests: repeats of an id, and resent dead letters.

It reads all records before the key scheduler does, also finished ones. A new leader begins some way back, so nothing is stored.
Transactional records take no part, because an aborted one would make its retry look like a repeat.
"""

from __future__ import annotations

from contextlib import suppress

from broker.partition.runs import Run
from broker.shares.keys.key_reader import KEYS_PER_STEP
from broker.shares.reading.loader import Loader
from broker.shares.reading.open_batch import NO_KEY, OpenBatch, header_in
from broker.shares.reading.window import Window
from chronik._jobs.dead_letters import DEDUPLICATION_HEADER, copy_of, original_offset
from chronik._jobs.newest import REMEMBERED_RECORDS, NewestValues
from chronik._jobs.record_ids import ID_HEADER
from chronik._kafka.records.reader import RecordError

LOOK_BACK_BYTES = 16 << 20
"""The finder goes back over at most so many bytes of records that it has not read."""
_ID_NAME = ID_HEADER.encode()
_COPY_NAME = DEDUPLICATION_HEADER.encode()


class OutdatedFinder:
    """Reads the records of one partition in the order of their offsets, each once."""

    def __init__(self, loader: Loader) -> None:
        self.next_offset = 0
        self.values = NewestValues()
        self._loader = loader
        self._outdated: list[int] = []
        """These offsets ascend."""

    def take(self, first: int, stop: int) -> list[int]:
        """Return the outdated records from `first` to before `stop`, and forget them and all earlier ones."""
        taken = [offset for offset in self._outdated if first <= offset < stop]
        self._outdated = [offset for offset in self._outdated if offset >= stop]
        return taken

    def step(self, first: int, stop: int) -> int:
        """Take a step towards the record at `first`, and read on until `stop`. Return the cost, or 0 if it has to wait for the loader."""
        start = self.next_offset = max(self.next_offset, self._earliest_for(first))
        window = self._loader.find(start)
        if window is None:
            return self._loader.maybe_read_old(Run(start, stop))
        cost = self._read(window, min(stop, window.stop, start + KEYS_PER_STEP))
        self.values.forget_old(self.next_offset)
        return cost + self.next_offset - start

    def _earliest_for(self, first: int) -> int:
        partition = self._loader.partition
        count = REMEMBERED_RECORDS
        while partition.available_bytes(first - count) - partition.available_bytes(first) > LOOK_BACK_BYTES:
            count //= 2
        on_disk = max(partition.local_start_offset, partition.log_start_offset)
        return max(first - count, min(on_disk, first))

    def _read(self, window: Window, stop: int) -> int:
        cost = 0
        while self.next_offset < stop:
            existing = window.next_offset(self.next_offset)
            place = window.place_of(self.next_offset)
            if existing > self.next_offset:
                self.next_offset = min(existing, stop)
            elif place in window.opened:
                batch_stop = min(stop, window.stops[place])
                self._examine(window.opened[place], batch_stop)
                self.next_offset = batch_stop
            else:
                cost += self._loader.open(window, place)
                if place not in window.opened:
                    break
        return cost

    def _examine(self, batch: OpenBatch | None, stop: int) -> None:
        """The key reader reports a batch that cannot be read."""
        if batch is None or batch.is_transactional:
            return
        with suppress(IndexError, ValueError, RecordError):
            for offset, key, headers in batch.keys_and_headers(self.next_offset, stop):
                if key != NO_KEY and self._is_outdated(batch, offset, key, headers):
                    self._outdated.append(offset)

    def _is_outdated(self, batch: OpenBatch, offset: int, key: bytes, headers: bytes) -> bool:
        """A resent letter has no new value, whichever group it is for."""
        if _COPY_NAME in headers:
            record = batch.record(offset)
            if copy_of(record, self._loader.partition.topic, batch.base_timestamp) is not None:
                original = original_offset(record)
                return original is not None and self.values.has_newer(key, original)
        return self.values.add(offset, key, header_in(headers, _ID_NAME))
