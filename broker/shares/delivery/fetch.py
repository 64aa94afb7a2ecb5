"""The limits of one ShareFetch, and the records that it gets from one partition. Pure."""

from __future__ import annotations

from typing import NamedTuple

from broker.shares.reading.open_batch import OpenBatch
from chronik._kafka.sharing import CallRules
from wal.entry import Buffer


class Demand:
    """Tracks what one ShareFetch may still get, across its partitions."""

    __slots__ = ("asked", "calls", "exact", "member", "prefetches", "records", "size_bytes", "taken")

    def __init__(self, member: str, records: int, size_bytes: int, exact: bool, prefetches: bool, calls: CallRules) -> None:
        self.member = member
        self.asked = self.records = records
        """The request has `asked` for so many records, and so many `records` and `size_bytes` are left."""
        self.size_bytes = size_bytes
        self.exact = exact
        """A batch is divided even if whole ones nearly fill the request (KIP-1206)."""
        self.prefetches = prefetches
        """The request has the mode PREFETCH."""
        self.calls = calls
        self.taken = 0

    def spend(self, size_bytes: int) -> bool:
        """Take so many bytes, and return whether they fit. The first records may be larger than the limit (KIP-74)."""
        if self.taken and size_bytes > self.size_bytes:
            self.records = 0  # the response is full, so further partitions need not be read
            return False
        self.size_bytes -= size_bytes
        return True


class Acquired(NamedTuple):
    """A range of jobs that a response has locked, with the number of this delivery and the `Ending` of the one before."""

    first: int
    stop: int
    delivery: int
    ending: int


class Delivery:
    """Collects the records that one ShareFetch gets from one partition, in the order of their offsets."""

    __slots__ = ("_batches", "_count", "_pieces", "_source", "acquired", "is_quiet", "is_urgent", "stop", "takes_starts")

    def __init__(self) -> None:
        self.acquired: list[Acquired] = []
        self.is_urgent = False
        """Other jobs wait for the verdicts on these."""
        self.is_quiet = False
        """No job waits for these verdicts, and none is likely to."""
        self.takes_starts = False
        """The member may give `Verdict.START` for these jobs."""
        self.stop = self._count = 0
        """This offset follows the last record."""
        self._batches: list[Buffer] = []
        self._pieces: list[memoryview] = []
        """These hold `_count` records of the batch `_source`, which become a batch of their own."""
        self._source: OpenBatch | None = None

    def add_batches(self, batches: memoryview, stop: int) -> None:
        self._end_batch()
        self._batches.append(batches)
        self.stop = stop

    def add_records(self, source: OpenBatch, records: memoryview, first: int, count: int) -> None:
        if source is not self._source:
            self._end_batch()
        self._pieces.append(records)
        self._source, self._count, self.stop = source, self._count + count, first + count

    def _end_batch(self) -> None:
        if self._source is not None:
            self._batches.append(memoryview(self._source.build(self._pieces, self._count, self.stop)))
            self._source, self._pieces, self._count = None, [], 0

    def records(self) -> Buffer:
        self._end_batch()
        return self._batches[0] if len(self._batches) == 1 else b"".join(self._batches)
