"""Appends the committed records of a closed partition to the source, each once. It runs on the partition's leader.

The stored cursor may be behind after a crash. So records that the source has beyond it are first compared with ours: equal ones were sent already,
and others mean that the source has diverged. Sequence numbers follow from the cursor, so the source refuses a late write of an earlier attempt.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from broker.metadata.mirrors import Cursor
from broker.mirror.comparing import PART_MS, READ_BYTES, read_own
from broker.mirror.connection import SourceError, check_code
from broker.mirror.source import EARLIEST, LATEST, Leader, Source, leaders_of
from broker.mirror.translating import add_range
from broker.mirror.writing import append
from broker.partition.partition import Partition
from broker.partition.positions import MappedRange
from chronik._kafka.committed import committed_records, size_in_memory
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.fetch import AbortedTransaction, PartitionData
from chronik._kafka.records.batch import HEADER_BYTES, MAX_SEQUENCE
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, RecordError
from raft.api import Clock

BATCH_BYTES, DECODED_BYTES = 512 << 10, 8 << 20
GZIP = 1


class ReturnRequest(msgspec.Struct, frozen=True):
    """Asks the leader of a partition to append its next records to the source."""

    mirror: str
    group: bytes
    cursor: Cursor
    keep_diverged: bool
    producer_id: int = -1
    """Id under which the records are sent. Without one, they are only compared."""
    marks: tuple[int, ...] = ()
    """Offsets of groups in this cluster."""
    closings: int = 0
    """Number of closings in the partition's log. Records are sent only while it has so many, so a cancelled attempt sends nothing more."""


class Returned(msgspec.Struct):
    """Reports how far the leader has come with a `ReturnRequest`."""

    cursor: Cursor
    marks: dict[int, int] = {}
    """The source's offset for each mark that was passed."""
    diverged: int | None = None
    """The first offset of a record that only the source has."""
    error: str = ""
    warning: str = ""
    stretches: list[MappedRange] = []
    """The source's offsets for all records that were passed."""


def deleted_text(offset: int, start_offset: int) -> str:
    return f"the offsets {offset} to {start_offset - 1} were deleted here, and do not reach the source"


def _ranges_of(records: Sequence[Record], source_offset: int) -> list[MappedRange]:
    if records and records[-1].offset - records[0].offset == len(records) - 1:
        return [MappedRange(records[0].offset, records[-1].offset + 1, source_offset)]
    return [MappedRange(record.offset, record.offset + 1, offset) for offset, record in enumerate(records, source_offset)]


class Returning:
    """Carries out one `ReturnRequest`."""

    def __init__(self, source: Source, partition: Partition, request: ReturnRequest) -> None:
        self._source = source
        self._partition = partition
        self._place = (partition.topic, partition.index)
        self._request = request
        self._result = Returned(request.cursor)
        self._marks = deque(sorted(mark for mark in request.marks if mark >= request.cursor.own))
        self._records: deque[Record] = deque()  # our next ones, from the cursor on

    async def run(self, clock: Clock) -> Returned:
        """Work for about PART_MS. The result has the progress, also after an error."""
        result = self._result
        try:
            leader = leaders_of((await self._source.topics([self._place[0]])).values()).get(self._place)
            if leader is None:
                raise SourceError("the source has no such partition")
            source_end = (await self._source.offsets({self._place: leader}, LATEST))[self._place]
            stop_ms = clock.now_ms() + PART_MS
            while clock.now_ms() < stop_ms and (result.diverged is None or self._request.keep_diverged):
                if not self._records and result.cursor.own < self._partition.last_stable_offset:
                    await self._read()
                elif result.cursor.source < source_end:
                    await self._compare(leader)
                elif self._records and self._request.producer_id >= 0 and self._partition.copy_state.closings == self._request.closings:
                    await self._send(leader)
                else:
                    break
        except (SourceError, KafkaError, RecordError) as error:
            result.error = str(error)
        return result

    async def _read(self) -> None:
        offset, start = self._result.cursor.own, self._partition.log_start_offset
        if offset < self._partition.intact_offset and not self._result.warning:
            self._result.warning = deleted_text(offset, self._partition.intact_offset)
        if offset < start:
            self._advance((), start)
            return
        found = await read_own(self._partition, offset, committed=True)
        aborted = [AbortedTransaction(producer_id=producer, first_offset=first) for producer, first in found.aborted_transactions]
        data = PartitionData(partition_index=self._partition.index, records=b"".join(found.chunks), aborted_transactions=aborted)
        next_offset, records = await asyncio.to_thread(committed_records, data, offset, DECODED_BYTES)
        self._records.extend(records)
        if not records:
            self._advance((), next_offset)

    async def _compare(self, leader: Leader) -> None:
        result, offset = self._result, self._result.cursor.source
        data = (await self._source.fetch(leader.broker, [(self._place, leader, offset)], READ_BYTES, PART_MS, committed=True)).get(self._place)
        if data is None:  # a quota makes the response empty
            return
        if data.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:  # the source has deleted records that cannot be compared any more
            start = (await self._source.offsets({self._place: leader}, EARLIEST))[self._place]
            result.diverged, result.cursor = offset, replace(result.cursor, source=max(offset, start))
            return
        check_code(data.error_code, f"reading offset {offset}")
        next_offset, theirs = await asyncio.to_thread(committed_records, data, offset, DECODED_BYTES)
        if next_offset == offset:
            raise SourceError("a transaction is open in the source")
        for record in theirs:
            result.cursor = replace(result.cursor, source=record.offset)
            if self._records and self._is_same(record, self._records[0]):
                own = self._records.popleft()
                self._advance([own], own.offset + 1)
                if not self._records:
                    return
            elif result.diverged is None:
                result.diverged = record.offset
                if not self._request.keep_diverged:
                    return
        result.cursor = replace(result.cursor, source=next_offset)

    def _is_same(self, theirs: Record, ours: Record) -> bool:
        same_time = theirs.timestamp == ours.timestamp or self._partition.config.log_append_time
        return same_time and (theirs.key, theirs.value, theirs.headers) == (ours.key, ours.value, ours.headers)

    async def _send(self, leader: Leader) -> None:
        cursor, records = self._result.cursor, [self._records.popleft()]
        room = min(BATCH_BYTES, self._partition.config.max_message_bytes) - HEADER_BYTES - size_in_memory(records[0])
        codec = GZIP if room < 0 else 0  # a large record may fit only if it is compressed
        while self._records and (room := room - size_in_memory(self._records[0])) >= 0:
            records.append(self._records.popleft())
        batch = await asyncio.to_thread(build_batch, records, codec, (self._request.producer_id, 0, cursor.sent & MAX_SEQUENCE))
        if await append(self._source, leader.broker, self._place, bytes(batch)) != cursor.source:
            raise SourceError("another producer writes to the source")
        self._advance(records, records[-1].offset + 1)

    def _advance(self, records: Sequence[Record], next_offset: int) -> None:
        """The source has these records from the cursor on, and we have no others below `next_offset`."""
        cursor = self._result.cursor
        while self._marks and self._marks[0] <= next_offset:
            mark = self._marks.popleft()
            self._result.marks[mark] = cursor.source + bisect_left(records, mark, key=lambda record: record.offset)
        for mapped in _ranges_of(records, cursor.source):
            add_range(self._result.stretches, mapped)
        self._result.cursor = Cursor(next_offset, cursor.source + len(records), cursor.sent + len(records))
