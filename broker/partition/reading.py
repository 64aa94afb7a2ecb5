"""Reads the records of a partition for fetches.

`Reader` finds the entries, and `gather` cuts whole batches out of them, from the requested offset up to the high watermark. Compaction leaves gaps
between batches, and entries without any; then the result begins with the next batch.

Entries are in memory (many chunks) or from disk (one chunk), and a batch may span chunks. Positions are bytes in the entry's whole payload, so they
are the same in both cases. Results are views; nothing is copied.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from operator import itemgetter
from typing import Final

from broker.partition.api import CHUNKS_MAX, SLOW, ReadResult
from broker.partition.appending import Appender
from broker.partition.context import PartitionContext, Watermarks
from broker.partition.disk_reads import DiskReads
from broker.partition.producers import ProducerTable
from broker.partition.tier_state import Block
from chronik._base.errors import DamageError
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import HEADER_BYTES, WALK_BYTES, walk_header
from chronik._kafka.records.builder import gap_batch
from wal.entry import RANGE, Buffer, Entry, EntryKind, GroupId

_NO_ERROR: Final = ErrorCode.NONE
_CURSORS: Final = 64
EMPTY_READS_MAX: Final = 16
"""Reads of one fetch that may find nothing, so that its response is not late."""

Wanted = tuple[int, int, bool, bool, int, bool]
"""(offset, max bytes, read committed, at least one batch, reads that have found nothing, as a follower)."""


class Cursors:
    """Remembers where in an entry recent readers continue, so that reading a large entry in pieces does not scan it from the start each time.

    Only a hint: a position is used if the batch there has the remembered base offset.
    """

    __slots__ = ("_positions",)

    def __init__(self) -> None:
        self._positions: dict[tuple[int, int], int] = {}

    def find(self, index: int, offset: int) -> int:
        return self._positions.get((index, offset), 0)

    def remember(self, index: int, offset: int, position: int) -> None:
        positions = self._positions
        positions[(index, offset)] = position
        if len(positions) > _CURSORS:
            del positions[next(iter(positions))]

    def clear(self) -> None:
        self._positions.clear()


class Reader:
    """Reads one partition: recent entries from memory, older ones from the read cache or from segments.

    `appender` knows the Raft group and the end of the log. `_too_small`: by offset, a size limit that the batch there exceeds. Without it, each fetch
    would read a large batch of every partition from disk, and return only one of them.
    """

    __slots__ = ("_appender", "_disk", "_marks", "_producers", "_remote", "_too_small", "cursors")

    def __init__(self, context: PartitionContext, group_id: GroupId, marks: Watermarks, producers: ProducerTable, appender: Appender) -> None:
        self._disk = DiskReads(group_id, context.read_cache, context.clock)
        self._marks = marks
        self._remote = context.remote
        self._producers = producers
        self._appender = appender
        self._too_small: dict[int, int] = {}
        self.cursors = Cursors()

    @property
    def last_stable_offset(self) -> int:
        """First offset of the oldest open transaction, or the high watermark if none is open. Never below the log start."""
        marks = self._marks
        return max(marks.log_start_offset, min(self._producers.transactions.first_unstable_offset, marks.high_watermark))

    def fenced(self, current_leader_epoch: int) -> ErrorCode:
        """Check the client's leader epoch (KIP-320), and whether this replica may respond as leader."""
        group = self._appender.group
        if current_leader_epoch >= 0 and current_leader_epoch != group.term:
            return ErrorCode.FENCED_LEADER_EPOCH if current_leader_epoch < group.term else ErrorCode.UNKNOWN_LEADER_EPOCH
        serves = group.serving and group.lease_valid() and not self._appender.config.restoring
        return _NO_ERROR if serves else ErrorCode.NOT_LEADER_OR_FOLLOWER

    def _follower_error(self, offset: int, current_leader_epoch: int) -> ErrorCode:
        """Only errors that send clients back to the leader. After OFFSET_OUT_OF_RANGE some would reset their position; after UNKNOWN_LEADER_EPOCH
        Java's would stay here."""
        group = self._appender.group
        if 0 <= current_leader_epoch < group.term:
            return ErrorCode.FENCED_LEADER_EPOCH
        if self._appender.config.restoring:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        if current_leader_epoch <= group.term and group.follows_leader() and self._marks.local_start_offset <= offset <= group.log.next_offset:
            return _NO_ERROR
        return ErrorCode.NOT_LEADER_OR_FOLLOWER

    def redirect(self, offset: int, current_leader_epoch: int, brokers: Collection[int]) -> ReadResult | None:
        """See `broker.partition.api.Partition.redirect`."""
        group, marks = self._appender.group, self._marks
        if self.fenced(current_leader_epoch) is _NO_ERROR and marks.local_start_offset <= offset <= marks.high_watermark:
            for broker in group.current_followers():
                if broker in brokers:
                    group.hasten_commits(True)
                    return self._result(_NO_ERROR)._replace(preferred_replica=broker)
        return None

    def forget(self) -> None:
        """Forget what was remembered of entries: they are being replaced by compacted ones."""
        self.cursors.clear()
        self._too_small.clear()
        self._disk.forget()

    def read(
        self,
        offset: int,
        max_bytes: int,
        current_leader_epoch: int,
        read_committed: bool,
        min_one: bool,
        done: Callable[[ReadResult], None],
        empty_reads: int = 0,
        as_follower: bool = False,
    ) -> None:
        error = self._follower_error(offset, current_leader_epoch) if as_follower else self.fenced(current_leader_epoch)
        if error is _NO_ERROR and not as_follower:
            marks = self._marks
            # Below the log end, an offset is valid: a new leader may learn the high watermark later than the clients of its predecessor.
            if offset < marks.log_start_offset or (offset > marks.high_watermark and offset > self._appender.end_offset):
                error = ErrorCode.OFFSET_OUT_OF_RANGE
        if error is not _NO_ERROR:
            done(self._result(error))
            return
        visible = self.last_stable_offset if read_committed else self._marks.high_watermark
        if offset >= visible or (max_bytes <= 0 and not min_one):
            done(self._result(_NO_ERROR))
            return
        log = self._appender.group.log
        wanted = offset, max_bytes, read_committed, min_one, empty_reads, as_follower
        if offset < self._marks.tier.local_start_offset:
            self._read_remote(wanted, done)
            return
        index = log.index_of_offset(offset)
        entries: Sequence[Entry] | None = log.memory_slice(index, max(max_bytes, 1)) if index is not None else None
        if entries is not None:
            result, reached = self._gather(entries, wanted)
            if result.size:
                done(result)
            else:
                self._found_nothing(result, reached, wanted, done)
            return
        if not min_one and offset in self._too_small and max_bytes <= self._too_small[offset]:
            done(self._result(_NO_ERROR))
            return
        cached = self._disk.cached(offset, max_bytes)
        if not cached:
            self._read_disk((), offset, max(max_bytes, 1), wanted, done)
            return
        result, reached = self._gather(cached, wanted)
        full = result.size >= max_bytes or len(cached) >= CHUNKS_MAX
        if not result.size:
            self._found_nothing(result, reached, wanted, done)
        elif full or reached >= visible or reached < cached[-1].base_offset + cached[-1].record_count:
            done(result)
        else:
            self._read_disk(cached, reached, max_bytes - result.size, wanted, done)

    def _read_disk(self, head: Sequence[Entry], next_offset: int, size_bytes: int, wanted: Wanted, done: Callable[[ReadResult], None]) -> None:
        """Respond with the entries in `head`, and about `size_bytes` of those that follow at `next_offset`."""
        offset, max_bytes, read_committed, min_one, empty_reads, as_follower = wanted
        term = self._appender.group.term

        def finish(entries: Sequence[Entry] | None) -> None:
            # Meanwhile leadership may be lost or the records deleted.
            fenced = self._follower_error(offset, term) if as_follower else self.fenced(term)
            if fenced is not _NO_ERROR:
                done(self._result(ErrorCode.NOT_LEADER_OR_FOLLOWER))
            elif offset < self._marks.log_start_offset:
                done(self._result(ErrorCode.OFFSET_OUT_OF_RANGE))
            elif offset < self._marks.tier.local_start_offset:  # its aborted transactions are now in the bucket only
                self._read_remote(wanted, done)
            elif entries is not None and not entries:
                done(self._result(ErrorCode.KAFKA_STORAGE_ERROR))
            else:
                try:
                    if entries is None:
                        self.read(offset, max_bytes, -1, read_committed, min_one, done, empty_reads, as_follower)
                        return
                    result, reached = self._gather((*head, *entries), wanted)
                    if not result.size:
                        self._found_nothing(result, reached, wanted, done)
                        return
                except Exception:
                    done(self._result(ErrorCode.KAFKA_STORAGE_ERROR))  # exceptions are only logged here, so the client needs a response
                    raise
                done(result)

        self._disk.read(self._appender.group, next_offset, size_bytes, self._marks.high_watermark, finish)

    def _read_remote(self, wanted: Wanted, done: Callable[[ReadResult], None]) -> None:
        offset, term = wanted[0], self._appender.group.term

        def finish(blocks: Sequence[Block] | ErrorCode) -> None:
            if self.fenced(term) is not _NO_ERROR:
                done(self._result(ErrorCode.NOT_LEADER_OR_FOLLOWER))
            elif offset < self._marks.log_start_offset:
                done(self._result(ErrorCode.OFFSET_OUT_OF_RANGE))
            elif isinstance(blocks, ErrorCode):
                done(self._result(_NO_ERROR)._replace(error=SLOW) if blocks is SLOW else self._result(blocks))
            else:
                result, reached = self._gather([block.entry for block in blocks], wanted)
                if not result.size:
                    self._found_nothing(result, reached, wanted, done)
                else:
                    done(result._replace(aborted_transactions=_aborted(blocks, offset, reached)) if wanted[2] else result)

        if self._remote is None:
            finish(ErrorCode.KAFKA_STORAGE_ERROR)
        else:
            self._remote.read(self._marks.tier, offset, max(wanted[1], 1), finish)

    def _found_nothing(self, result: ReadResult, reached: int, wanted: Wanted, done: Callable[[ReadResult], None]) -> None:
        """Respond after a read without batches. If compaction has removed everything up to `reached`, go on there. If nothing follows soon, return a
        batch without records, which moves the consumer on: otherwise it would ask for the same offset again and again."""
        offset, max_bytes, read_committed, min_one, empty_reads, as_follower = wanted
        if reached == offset:
            if len(self._too_small) >= _CURSORS:
                self._too_small.clear()
            self._too_small[offset] = max_bytes
            done(result)
        elif empty_reads < EMPTY_READS_MAX and reached < (self.last_stable_offset if read_committed else self._marks.high_watermark):
            self.read(reached, max_bytes, -1, read_committed, min_one, done, empty_reads + 1, as_follower)
        else:
            bridge = gap_batch(max(offset, reached - 0x7FFFFFFF), reached - 1)
            done(result._replace(chunks=(bridge,), size=len(bridge)))

    def _gather(self, entries: Sequence[Entry], wanted: Wanted) -> tuple[ReadResult, int]:
        """Return the part of `entries` that may be returned, and the offset after it."""
        offset, max_bytes, read_committed, min_one, _, _ = wanted
        marks, stable = self._marks, self.last_stable_offset
        end = stable if read_committed else marks.high_watermark
        chunks, size, reached = gather(entries, offset, end, max_bytes, min_one, self.cursors)
        aborted = self._producers.transactions.aborted.overlapping(offset, reached) if read_committed and size else ()
        return ReadResult(_NO_ERROR, chunks, size, marks.high_watermark, stable, marks.log_start_offset, aborted), reached

    def _result(self, error: ErrorCode) -> ReadResult:
        """Return a result without records. As in Kafka, an error has no offsets: those of a replica that does not lead may be outdated."""
        if error is not _NO_ERROR:
            return ReadResult(error)
        marks = self._marks
        return ReadResult(error, (), 0, marks.high_watermark, self.last_stable_offset, marks.log_start_offset)


def _aborted(blocks: Sequence[Block], start_offset: int, end_offset: int) -> list[tuple[int, int]]:
    """Like `AbortedIndex.overlapping`. A transaction that spans blocks is in each of them."""
    found = {one for block in blocks if len(block.aborted) for one in block.aborted.overlapping(start_offset, end_offset)}
    return sorted(found, key=itemgetter(1))


def gather(entries: Sequence[Entry], offset: int, end_offset: int, max_bytes: int, min_one: bool, cursors: Cursors) -> tuple[list[Buffer], int, int]:
    """Return (chunks, bytes, next offset) of whole batches, from the one that contains `offset` or follows it, up to `end_offset`, where a batch must
    begin.

    At most `max_bytes`. With `min_one` the first batch is returned even if it is larger. Entries may overlap, if different reads have joined them.
    """
    chunks: list[Buffer] = []
    size = 0
    reached = offset
    for entry in entries:
        if entry.kind != EntryKind.DATA or entry.base_offset + entry.record_count <= reached:
            if entry.kind == RANGE:
                reached = max(reached, min(entry.base_offset + entry.record_count, end_offset))
            continue
        if entry.base_offset >= end_offset or len(chunks) >= CHUNKS_MAX:
            break
        start = _locate(entry, reached, cursors) if entry.base_offset < reached else 0
        left = max_bytes - size
        whole = entry.base_offset + entry.record_count <= end_offset
        if whole and entry.size - start <= left:
            chunks.extend(slice_chunks(entry.chunks, start, entry.size) if start else entry.chunks)
            size += entry.size - start
            reached = entry.base_offset + entry.record_count
            continue
        stop, next_offset = _cut(entry, start, end_offset, left, min_one and not size)
        reached = max(reached, next_offset)
        if stop > start:
            chunks.extend(slice_chunks(entry.chunks, start, stop))
            size += stop - start
            if stop < entry.size:
                cursors.remember(entry.index, next_offset, stop)
        break
    return chunks, size, reached


def slice_chunks(chunks: Sequence[Buffer], start: int, stop: int) -> list[Buffer]:
    """Return views of the payload's bytes [start, stop)."""
    found: list[Buffer] = []
    at = 0
    for chunk in chunks:
        end = at + len(chunk)
        if end > start:
            if at >= stop:
                break
            found.append(chunk if start <= at and end <= stop else memoryview(chunk)[max(start - at, 0) : min(stop, end) - at])
        at = end
    return found


def headers(chunks: Sequence[Buffer], size: int, position: int) -> Iterator[tuple[int, int, int, int]]:
    """Yield (position, base_offset, total size, last_offset) of the batches from `position` on, where a batch must begin."""
    start = 0
    for chunk in chunks:
        end = start + len(chunk)
        while position < end:
            if size - position < HEADER_BYTES:
                raise DamageError(f"payload of {size} bytes ends inside a batch at {position}")
            if end - position >= WALK_BYTES:
                base_offset, batch_size, last_offset = walk_header(chunk, position - start)
            else:
                base_offset, batch_size, last_offset = walk_header(b"".join(slice_chunks(chunks, position, position + WALK_BYTES)), 0)
            yield position, base_offset, batch_size, last_offset
            position += batch_size
        start = end


def _locate(entry: Entry, offset: int, cursors: Cursors) -> int:
    """Return the position of the batch that contains `offset` or follows it, the payload's end if none does."""
    hint = cursors.find(entry.index, offset)
    if 0 < hint <= entry.size - HEADER_BYTES:
        try:
            for position, base_offset, _, _ in headers(entry.chunks, entry.size, hint):
                if base_offset == offset:
                    return position
                break
        except DamageError:
            pass  # compaction has replaced the payload, and no batch begins at the remembered position now
    for position, _, _, last_offset in headers(entry.chunks, entry.size, 0):
        if last_offset >= offset:
            return position
    return entry.size


def _cut(entry: Entry, start: int, end_offset: int, max_bytes: int, min_one: bool) -> tuple[int, int]:
    """Return (position, offset) after the last whole batch that begins below `end_offset` and fits into `max_bytes`."""
    stop, next_offset = start, -1
    for position, base_offset, size, last_offset in headers(entry.chunks, entry.size, start):
        if base_offset >= end_offset:
            break
        if position + size - start > max_bytes and not (min_one and position == start):
            return stop, next_offset
        stop, next_offset = position + size, last_offset + 1
    return stop, min(end_offset, entry.base_offset + entry.record_count)
