"""Compares a partition with the source's, at the offsets that both sides have.

Equal batches are not decoded. Each side compacts by itself, so in a compacted topic a record may exist on one side only.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import msgspec

from broker.metadata.mirrors import Handover
from broker.mirror.connection import SourceError, check_code
from broker.mirror.source import EARLIEST, LATEST, Source, leaders_of
from broker.partition.api import SLOW, ReadResult
from broker.partition.partition import Partition
from chronik._kafka.errors import KafkaError
from chronik._kafka.records.batch import CONTROL_BIT, HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES, MAGIC_POSITION
from chronik._kafka.records.reader import Record, RecordError, read_batch
from raft.api import Clock
from wal.entry import Buffer

READ_BYTES = 1 << 20
PART_MS = 2_000


class Comparison(msgspec.Struct):
    """Compared up to `next_offset`; both sides reach `end_offset`. `records`: equal ones, without markers. `compacted`: those of one side only.

    `missing`: offsets that only the source reaches. `difference`: the first one. `error`: why nothing could be compared.
    """

    next_offset: int
    end_offset: int
    records: int = 0
    compacted: int = 0
    missing: int = 0
    difference: str = ""
    error: str = ""


async def compare(source: Source, partition: Partition, offset: int, clock: Clock, handover: Handover | None) -> Comparison:
    """Compare from `offset` on, for about PART_MS. Raises SourceError or KafkaError."""
    place, own_end = (partition.topic, partition.index), partition.high_watermark
    leader = leaders_of((await source.topics([partition.topic])).values()).get(place)
    if leader is None:
        raise SourceError("the source has no such partition")
    start, end = [(await source.offsets({place: leader}, which))[place] for which in (EARLIEST, LATEST)]
    result = Comparison(max(offset, start, partition.log_start_offset), min(end, own_end), missing=max(0, end - max(own_end, start)))
    if handover is not None and handover.cursors:  # a revert does not keep offsets; `Completeness` judges what lies beyond
        result.end_offset, result.missing = min(result.end_offset, handover.end(partition.index)), 0
    if partition.config.mirror and own_end > end:
        result.difference = f"the copy ends at offset {own_end}, but the source at {end}"
    stop_ms = clock.now_ms() + PART_MS
    while result.next_offset < result.end_offset and not result.difference and clock.now_ms() < stop_ms:
        theirs = (await source.fetch(leader.broker, [(place, leader, result.next_offset)], READ_BYTES, 0)).get(place)
        if theirs is not None:  # a quota makes the response empty
            check_code(theirs.error_code, "reading the partition")
            ours = b"".join((await read_own(partition, result.next_offset)).chunks)
            has_gaps = partition.config.compacted or result.next_offset < partition.kept.end_offset
            await asyncio.to_thread(compare_batches, theirs.records or b"", ours, has_gaps, result)
    return result


async def read_own(partition: Partition, offset: int, committed: bool = False) -> ReadResult:
    while True:
        future: asyncio.Future[ReadResult] = asyncio.get_running_loop().create_future()
        partition.read(offset, READ_BYTES, -1, committed, True, future.set_result)
        if (found := await asyncio.shield(future)).error is not SLOW:
            break
        await asyncio.sleep(0.1)  # a download that hangs ends with another error
    if found.error:
        raise KafkaError(found.error, f"the copy cannot be read at offset {offset}: {found.error.name}")
    return found


def compare_batches(theirs: Buffer, ours: Buffer, compacted: bool, result: Comparison) -> None:
    """Compare two reads from `result.next_offset`, as far as both reach, and advance `result`."""
    (source, source_end), (copy, copy_end) = _batches(theirs), _batches(ours)
    wanted = range(result.next_offset, min(source_end, copy_end, result.end_offset))
    if not wanted:
        result.difference = f"{'the copy' if source else 'the source'} returns no batch for offset {wanted.start}"
        return
    for base_offset in sorted(base for base in {*source, *copy} if base < wanted.stop):
        one, other = source.get(base_offset, b""), copy.get(base_offset, b"")
        _, _, _, _, _, attributes, last_delta, *_, count = HEADER.unpack_from(one or other)
        if one[MAGIC_POSITION:] == other[MAGIC_POSITION:] and base_offset in wanted and base_offset + last_delta in wanted:
            result.records += 0 if attributes & CONTROL_BIT else count
            continue
        is_thinned = not one or not count  # the source has deleted these finished jobs
        try:
            _compare_records(_records(one, wanted), _records(other, wanted), compacted or is_thinned, result)
        except RecordError as error:
            result.difference = f"the batch at offset {base_offset} cannot be compared: {error}"
        if result.difference:
            return
    result.next_offset = wanted.stop


def _batches(data: Buffer) -> tuple[dict[int, bytes], int]:
    """The whole batches by base offset, and the offset after them."""
    found, position, end_offset = {}, 0, -1
    while len(data) - position >= HEADER_BYTES:
        base_offset, length, _, _, _, _, last_delta, *_ = HEADER.unpack_from(data, position)
        size = LOG_OVERHEAD_BYTES + length
        if not HEADER_BYTES <= size <= len(data) - position:
            break
        found[base_offset] = bytes(data[position : position + size])
        position, end_offset = position + size, base_offset + last_delta + 1
    return found, end_offset


def _records(batch: bytes, wanted: range) -> dict[int, Record]:
    records: Iterable[Record] = read_batch(batch) if batch else ()
    return {record.offset: record for record in records if record.offset in wanted}


def _compare_records(source: dict[int, Record], copy: dict[int, Record], compacted: bool, result: Comparison) -> None:
    for offset in sorted({*source, *copy}):
        both = offset in source and offset in copy
        if both and source[offset] == copy[offset]:
            result.records += 1
        elif compacted and not both:
            result.compacted += 1
        else:
            side = "the source" if offset in source else "the copy"
            result.difference = f"the records at offset {offset} differ" if both else f"only {side} has this record at offset {offset}"
            return
