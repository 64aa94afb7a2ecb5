"""Reads the records of scattered jobs, and parses only the batches that contain one."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from operator import attrgetter

from chronik._clock import monotonic
from chronik._jobs.queries import END, JobAnswer, JobSpan
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import FetchOptions
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.committed import committed_batches
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record, RecordError, read_batch

FETCH_BYTES = 128 << 10
_OFFSET = attrgetter("offset")


class JobRecords:
    """Reads one partition as its group does. The offsets that it is asked for must ascend. Raises ClientError."""

    def __init__(self, client: Client, tp: TopicPartition, answer: JobAnswer) -> None:
        options = FetchOptions(isolation=int(answer.read_committed), partition_bytes=FETCH_BYTES)
        self._fetcher = Fetcher(client, options, {tp[0]: answer.topic_id})
        self._patience_s = client.seconds
        self._tp = tp
        self._batches: deque[tuple[int, memoryview | None]] = deque()
        """It has the unread batches of the last fetch, each with the offset after it."""
        self._records: list[Record] = []
        """They are from the batch that ends before `_stop`."""
        self._stop = 0

    def read(self, span: JobSpan) -> Iterator[tuple[list[Record], int]]:
        """Yield the span's records batch by batch, each time with the offset at which to go on."""
        first = span.first
        while first < span.stop:
            while self._stop <= first:
                if not self._batches:
                    self._fetch(first)
                self._stop, batch = self._batches.popleft()
                self._records = [] if batch is None or self._stop <= first else _parsed(batch, range(first, self._stop))
            low = bisect_left(self._records, first, key=_OFFSET)
            high = bisect_left(self._records, span.stop, key=_OFFSET)
            first = min(self._stop, span.stop)
            yield self._records[low:high], first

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


def _parsed(batch: memoryview, offsets: range) -> list[Record]:
    """The jobs of a damaged batch have no content, but can still be cancelled."""
    try:
        return list(read_batch(batch))
    except RecordError:
        return [Record(offset, -1, None, None) for offset in offsets]
