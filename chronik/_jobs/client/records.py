"""Reads the records of scattered jobs, and parses no others."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import suppress

from chronik._clock import monotonic
from chronik._jobs.queries import END, JobAnswer
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import FetchOptions
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.committed import committed_batches
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import HEADER
from chronik._kafka.records.reader import OpenBatch, Record, RecordError
from chronik._kafka.records.record_scan import position_after

FETCH_BYTES = 128 << 10
STEP_OFFSETS = 500
"""A search can stop after so many, also within a large batch."""


class JobRecords:
    """Reads one partition as its group does. The offsets that it is asked for must ascend. Raises ClientError."""

    def __init__(self, client: Client, tp: TopicPartition, answer: JobAnswer) -> None:
        options = FetchOptions(isolation=int(answer.read_committed), partition_bytes=FETCH_BYTES)
        self._fetcher = Fetcher(client, options, {tp[0]: answer.topic_id})
        self._patience_s = client.seconds
        self._tp = tp
        self._batches: deque[tuple[int, memoryview | None]] = deque()
        """It has the unread batches of the last fetch, each with the offset after it."""
        self._batch = _Batch(None)
        """It ends before `_stop`."""
        self._stop = 0

    def read(self, first: int, stop: int) -> Iterator[tuple[list[Record], int]]:
        """Yield the records from `first` to before `stop` in steps, each time with the offset at which to go on."""
        while first < stop:
            while self._stop <= first:
                if not self._batches:
                    self._fetch(first)
                self._stop, batch = self._batches.popleft()
                self._batch = _Batch(None if self._stop <= first else batch)
            reached = min(self._stop, stop, first + STEP_OFFSETS if self._batch.exists else stop)
            yield self._batch.records(first, reached), reached
            first = reached

    def _fetch(self, offset: int) -> None:
        """A broker answers without records while it waits for a slow disk or bucket."""
        until_s = monotonic() + self._patience_s
        while not self._batches:
            if monotonic() > until_s:
                what = f"offset {offset} of {self._tp[0]}-{self._tp[1]}"
                raise RefusedError(what, ErrorCode.REQUEST_TIMED_OUT, "no broker has returned it in time; check the cluster's health")
            for _, found in self._fetcher.fetch({self._tp: offset}):
                if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                    nearest = self._fetcher.nearest(self._tp, offset)
                    self._batches.append((nearest if nearest > offset else END, None))
                else:
                    self._batches.extend(committed_batches(found))


class _Batch:
    """Finds records by their offsets. The jobs of a damaged batch have no content, but can still be cancelled."""

    def __init__(self, data: memoryview | None) -> None:
        self.exists = data is not None
        self._opened: OpenBatch | None = None
        self._position = 0
        """The records before it lie below all offsets that are still to come."""
        self._has_gaps = False
        """Compaction has removed records, so an offset does not say how many come before it."""
        if data is not None:
            with suppress(RecordError):
                self._opened = OpenBatch(data)
                last_offset_delta = HEADER.unpack_from(data)[6]
                self._has_gaps = self._opened.count != last_offset_delta + 1

    def records(self, first: int, stop: int) -> list[Record]:
        if self._opened is not None:
            try:
                return self._parse(self._opened, first, stop)
            except ValueError, IndexError:
                self._opened = None
        return [Record(offset, -1, None, None) for offset in range(first, stop)] if self.exists else []

    def _parse(self, batch: OpenBatch, first: int, stop: int) -> list[Record]:
        records: list[Record] = []
        while self._position < len(batch.data):
            offset = batch.offset_at(self._position)
            if offset >= stop:
                break
            if offset >= first:
                records.append(batch.record_at(self._position))
            passed = 1 if offset >= first or self._has_gaps else first - offset
            self._position = position_after(batch.data, self._position, passed)
            if offset == stop - 1:
                break
        return records
