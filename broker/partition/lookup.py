"""Finds offsets by time: ListOffsets with a timestamp, and the record with the largest timestamp (KIP-734).

Reads and searches pieces of the log on a disk thread, one after the other, because the matching batch must be decompressed. Pieces and decompressed
batches have a size limit. The log's time index gives the first piece.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from broker.partition.context import Watermarks
from broker.partition.reading import slice_chunks
from broker.partition.tier_state import RemoteReads
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import HEADER, HEADER_BYTES, LOG_APPEND_TIME_BIT, LOG_OVERHEAD_BYTES
from chronik._kafka.records.contents import timed_batches
from chronik._kafka.records.reader import RecordError, read_batch
from raft.api import Group
from wal.api import GroupLog, ReadJob
from wal.entry import Entry, EntryKind
from wal.pauses import give_way

PIECE_BYTES = 4 * 1024 * 1024
ENTRIES_PER_STEP = 64


class Found(NamedTuple):
    timestamp: int
    offset: int
    leader_epoch: int


class Wanted(NamedTuple):
    """Find the first record with a timestamp ≥ `timestamp` ms and start_offset ≤ offset < end_offset. `max_bytes` limits a decompressed batch."""

    timestamp: int
    start_offset: int
    end_offset: int
    max_bytes: int


def search(entries: Sequence[Entry], wanted: Wanted) -> Found | None:
    """Return the wanted record, if it is in `entries`.

    A batch that cannot be decoded is returned as a whole, with its base offset: the client damaged it before sending, and consumers then start a
    little early.
    """
    for entry in entries:
        if entry.kind != EntryKind.DATA or entry.base_offset + entry.record_count <= wanted.start_offset:
            continue
        if entry.base_offset >= wanted.end_offset:
            return None
        if 0 <= entry.max_timestamp < wanted.timestamp:
            continue
        position = 0
        for base_offset, length, attributes, delta, newest, _, _, _ in timed_batches(entry.chunks):
            size = LOG_OVERHEAD_BYTES + length
            if base_offset >= wanted.end_offset:
                return None  # the last stable offset may be inside an entry
            if newest >= wanted.timestamp and base_offset + delta >= wanted.start_offset and size > HEADER_BYTES:
                batch = b"".join(slice_chunks(entry.chunks, position, position + size))
                found = _in_batch(batch, wanted, Found(newest, max(base_offset, wanted.start_offset), 0), attributes)
                if found is not None:
                    return found._replace(leader_epoch=int.from_bytes(batch[12:16], "big", signed=True))
            position += size
    return None


def _in_batch(batch: bytes, wanted: Wanted, whole: Found, attributes: int) -> Found | None:
    if attributes & LOG_APPEND_TIME_BIT and _is_complete(batch):
        return whole
    try:
        for record in read_batch(batch, wanted.max_bytes):
            if record.timestamp >= wanted.timestamp and record.offset >= wanted.start_offset:
                return Found(record.timestamp, record.offset, 0)
    except RecordError:
        return whole
    return None


def _is_complete(batch: bytes) -> bool:
    """Whether compaction has removed no record."""
    fields = HEADER.unpack_from(batch)
    return bool(fields[12] == fields[6] + 1)


class Newest:
    """Finds the first batch with the largest timestamp. Goes through the whole log."""

    __slots__ = ("base_offset", "timestamp")

    def __init__(self) -> None:
        self.timestamp = -1
        self.base_offset = -1

    def search(self, entries: Sequence[Entry], wanted: Wanted) -> Found | None:
        for entry in entries:
            if entry.kind != EntryKind.DATA or entry.base_offset >= wanted.end_offset or 0 <= entry.max_timestamp <= self.timestamp:
                continue
            for base_offset, length, _, delta, newest, _, _, _ in timed_batches(entry.chunks):
                has_records = length > HEADER_BYTES - LOG_OVERHEAD_BYTES
                if newest > self.timestamp and base_offset + delta >= wanted.start_offset and has_records:
                    self.timestamp, self.base_offset = newest, base_offset
        return None


Search = Callable[[Sequence[Entry], Wanted], Found | None]


class SearchJob:
    """Reads a piece of the log and searches it on the same thread. Without `job` it searches entries in memory."""

    __slots__ = ("_job", "_search", "_wanted", "entries", "found")

    def __init__(self, search: Search, wanted: Wanted, job: ReadJob | None, entries: Sequence[Entry] = ()) -> None:
        self._search = search
        self._wanted = wanted
        self._job = job
        self.entries: list[Entry] = list(entries)
        self.found: Found | None = None

    def run(self) -> None:
        if self._job is not None:
            self._job.run()
            self.entries = self._job.entries
        for start in range(0, len(self.entries), ENTRIES_PER_STEP):
            self.found = self._search(self.entries[start : start + ENTRIES_PER_STEP], self._wanted)
            if self.found is not None:
                return
            give_way()


class TimestampLookup:
    """One search, piece by piece, up to the high watermark. `done(error, found or None)` is called once."""

    __slots__ = ("_done", "_group", "_search", "_wanted")

    def __init__(self, group: Group, wanted: Wanted, done: Callable[[ErrorCode, Found | None], None], search: Search = search) -> None:
        self._group = group
        self._search = search
        self._wanted = wanted
        self._done = done

    def by_time(self) -> None:
        self._run(self._first_piece(), self._again)

    def _first_piece(self) -> SearchJob:
        return SearchJob(self._search, self._wanted, self._group.log.read_job_at_timestamp(self._wanted.timestamp))

    def _again(self) -> None:
        """The first piece had no entries: either there is none, or its segment was deleted before it was read, and the next one is wanted."""
        self._run(self._first_piece(), lambda: self._continue(first_in_memory(self._group.log)))

    def at_offset(self, offset: int) -> None:
        """Start with the entry that contains `offset`."""
        log = self._group.log
        index = log.index_of_offset(offset)
        if index is None:
            self._run(SearchJob(self._search, self._wanted, log.read_job_at_offset(offset, PIECE_BYTES)))
        else:
            self._continue(index)

    def _run(self, job: SearchJob, nothing: Callable[[], None] | None = None) -> None:
        """`nothing` is called if the job reads no entries. Without it this is an error: their segment was deleted meanwhile."""
        self._group.read(job, lambda error: self._on_read(job, error, nothing))

    def _on_read(self, job: SearchJob, error: BaseException | None, nothing: Callable[[], None] | None) -> None:
        if error is not None or (not job.entries and nothing is None):
            self._done(ErrorCode.KAFKA_STORAGE_ERROR, None)
        elif job.found is not None:
            self._done(ErrorCode.NONE, job.found)
        else:
            try:
                if job.entries or nothing is None:
                    self._continue(job.entries[-1].index + 1)
                else:
                    nothing()
            except Exception:
                self._done(ErrorCode.KAFKA_STORAGE_ERROR, None)  # exceptions are only logged here, so the client needs a response
                raise

    def _continue(self, index: int) -> None:
        log = self._group.log
        entries = log.memory_slice(index, PIECE_BYTES)
        if entries is None:
            self._run(SearchJob(self._search, self._wanted, log.read_job(index, PIECE_BYTES, for_client=True)))
        elif entries and entries[0].base_offset < self._wanted.end_offset:
            self._run(SearchJob(self._search, self._wanted, None, entries))
        else:
            self._done(ErrorCode.NONE, None)


class OffsetSearch:
    """One ListOffsets request by time, while this replica leads in the same term.

    `done(error, timestamp, offset, leader epoch)` is called once; offset -1 = not found.
    """

    __slots__ = ("_done", "_end_offset", "_group", "_high_watermark", "_max_bytes", "_start_offset", "_term")

    def __init__(self, group: Group, bounds: tuple[int, int, int], max_bytes: int, done: Callable[[ErrorCode, int, int, int], None]) -> None:
        """`bounds` = (log start offset, end of the records that the client may see, high watermark). `max_bytes` limits a decompressed batch."""
        self._group = group
        self._start_offset, self._end_offset, self._high_watermark = bounds
        self._max_bytes = max_bytes
        self._done = done
        self._term = group.term

    def by_time(self, timestamp_ms: int, unindexed_offset: int = -1) -> None:
        """Find the first record with a timestamp ≥ `timestamp_ms`. `unindexed_offset`: from here on the time index may miss it; -1 nowhere."""

        def finish(error: ErrorCode, found: Found | None) -> None:
            if error is ErrorCode.NONE and found is None:
                self._lookup(timestamp_ms, unindexed_offset, self._finish)
            else:
                self._finish(error, found)

        if 0 <= unindexed_offset < self._end_offset:
            TimestampLookup(self._group, Wanted(timestamp_ms, self._start_offset, unindexed_offset, self._max_bytes), finish).by_time()
        else:
            self._lookup(timestamp_ms, -1, self._finish)

    def newest(self, timestamp_ms: int, base_offset: int) -> None:
        """Find the record with the largest timestamp. It was `timestamp_ms`, in the batch at `base_offset` (-1: deleted). If it is gone, search the
        log."""

        def finish(error: ErrorCode, found: Found | None) -> None:
            if error is ErrorCode.NONE and found is None and base_offset < self._end_offset:
                self._search_newest()
            else:
                self._finish(error, found)

        if base_offset < 0:
            self._search_newest()
        else:
            self._lookup(timestamp_ms, base_offset, finish)

    def _search_newest(self) -> None:
        newest = Newest()

        def finish(error: ErrorCode, _: Found | None) -> None:
            if error is not ErrorCode.NONE or newest.base_offset < 0:
                self._finish(error, None)
            else:
                self._lookup(newest.timestamp, newest.base_offset, self._finish)

        if self._high_watermark == self._start_offset:
            self._finish(ErrorCode.NONE, None)
            return
        wanted = Wanted(0, self._start_offset, self._high_watermark, self._max_bytes)
        TimestampLookup(self._group, wanted, finish, newest.search).at_offset(self._start_offset)

    def _lookup(self, timestamp_ms: int, offset: int, done: Callable[[ErrorCode, Found | None], None]) -> None:
        """Find the first record from `offset` on (-1: from the log start) with a timestamp ≥ `timestamp_ms`."""
        start_offset = max(offset, self._start_offset)
        if self._end_offset <= start_offset:
            done(ErrorCode.NONE, None)
            return
        lookup = TimestampLookup(self._group, Wanted(timestamp_ms, start_offset, self._end_offset, self._max_bytes), done)
        if offset < 0:
            lookup.by_time()
        else:
            lookup.at_offset(start_offset)

    def _finish(self, error: ErrorCode, found: Found | None) -> None:
        group = self._group
        if group.term != self._term or not (group.serving and group.lease_valid()):
            self._done(ErrorCode.NOT_LEADER_OR_FOLLOWER, -1, -1, -1)
        elif error is not ErrorCode.NONE or found is None:
            self._done(error, -1, -1, -1)
        else:
            self._done(ErrorCode.NONE, found.timestamp, found.offset, found.leader_epoch)


Answer = Callable[[ErrorCode, int, int, int], None]


def search_tiers(marks: Watermarks, remote: RemoteReads | None, timestamp_ms: int, search_disk: Callable[[Answer], None], done: Answer) -> None:
    """Search the bucket and then the disk. Start again if records leave the disk meanwhile, because both searches would miss them."""
    border = marks.tier.local_start_offset

    def after_bucket(error: ErrorCode, timestamp: int, offset: int, epoch: int) -> None:
        def after_disk(disk_error: ErrorCode, disk_timestamp: int, disk_offset: int, disk_epoch: int) -> None:
            if marks.tier.local_start_offset != border:
                search_tiers(marks, remote, timestamp_ms, search_disk, done)
            elif disk_error is ErrorCode.NONE and offset >= 0 and timestamp >= disk_timestamp:
                done(error, timestamp, offset, epoch)
            else:
                done(disk_error, disk_timestamp, disk_offset, disk_epoch)

        if error is not ErrorCode.NONE or (offset >= 0 and timestamp_ms >= 0):
            done(error, timestamp, offset, epoch)
        else:
            search_disk(after_disk)

    if border <= marks.log_start_offset:
        after_bucket(ErrorCode.NONE, -1, -1, -1)
    elif remote is None:
        done(ErrorCode.KAFKA_STORAGE_ERROR, -1, -1, -1)
    else:
        remote.search(marks.tier.spans, marks.log_start_offset, border, timestamp_ms, after_bucket)


def first_in_memory(log: GroupLog) -> int:
    """Return the lowest index whose entry is in memory, last_index + 1 if none is."""
    low, high = log.first_index, log.last_index + 1
    while low < high:
        middle = (low + high) // 2
        if log.memory_slice(middle, 1) is None:
            low = middle + 1
        else:
            high = middle
    return low
