"""Checks the batches that another cluster returns for a fetch, by their headers and checksums.

Unlike a producer's batches, they have offsets with gaps, may be transaction markers, and may have lost some or all records to compaction.
"""

from __future__ import annotations

from struct import Struct
from typing import NamedTuple

import crc32c

from chronik._base.errors import DamageError
from chronik._kafka.records.batch import CONTROL_BIT, CRC_START, HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES, MAGIC, MAGIC_POSITION
from chronik._kafka.records.control import read_marker

SPAN_MAX = 0x7FFFFFFF
"""Offsets in one run."""
_MARKER_BYTES_MAX = 1024
_EPOCH = Struct(">i")


class UnusableBatchError(Exception):
    """The batch cannot be stored, however often it is fetched."""


class DamagedBatchError(Exception):
    """The bytes are no valid batch. Another attempt or another replica may return a good one."""


class RunLimits(NamedTuple):
    """A run has at least one batch, even if that exceeds `size_bytes`."""

    size_bytes: int
    batches: int
    batch_bytes: int


class Run(NamedTuple):
    """Batches that follow each other and have the same leader epoch in the source. `records`: a copy with our term, without the empty batches.

    `read_bytes`: their size in the response. `complete`: every offset, from the expected one on, has a record.
    """

    records: bytearray
    read_bytes: int
    batches: int
    base_offset: int
    end_offset: int
    epoch: int
    complete: bool


def next_run(data: memoryview, expected: int, term: int, limits: RunLimits) -> Run | None:
    """The first run of `data`, which must not begin below the offset `expected`. None if there is no whole batch: Kafka cuts off the last one.

    An error is raised only for the first batch, so that everything before a bad one is copied.
    """
    kept: list[memoryview] = []
    position = batches = 0
    first_offset = run_epoch = -1
    complete = True
    while position < len(data) and batches < limits.batches:
        try:
            header = _checked(data[position:], expected, limits.batch_bytes)
        except UnusableBatchError, DamagedBatchError:
            if not batches:
                raise
            break
        if header is None:
            break
        size, base_offset, end_offset, epoch, count = header
        if not batches:
            first_offset, run_epoch = base_offset, epoch
        elif epoch != run_epoch or position + size > limits.size_bytes or end_offset - first_offset > SPAN_MAX:
            break
        if count:  # an empty batch only keeps the sequence of a producer, and those are forgotten at the promotion
            kept.append(data[position : position + size])
        complete = complete and count == end_offset - expected
        position += size
        batches += 1
        expected = end_offset
    return Run(_stamped(kept, term), position, batches, first_offset, expected, run_epoch, complete) if batches else None


def _checked(data: memoryview, expected: int, bytes_max: int) -> tuple[int, int, int, int, int] | None:
    """(size, base offset, next offset, leader epoch, record count) of the first batch, None if it is cut off."""
    if len(data) > MAGIC_POSITION and data[MAGIC_POSITION] < MAGIC:
        raise UnusableBatchError(f"the records from offset {expected} on have the format of Kafka before 0.11, which Chronik does not store")
    if len(data) < HEADER_BYTES:
        return None
    base_offset, length, epoch, magic, crc, attributes, last_delta, _, _, _, _, _, count = HEADER.unpack_from(data)
    size = LOG_OVERHEAD_BYTES + length
    if size > len(data):
        return None
    if magic != MAGIC or size < HEADER_BYTES or last_delta < 0 or count < 0 or crc32c.crc32c(data[CRC_START:size]) != crc:
        raise DamagedBatchError(f"the source sent a damaged batch for offset {expected}")
    if size > bytes_max:
        raise UnusableBatchError(f"the batch at offset {base_offset} has {size} bytes; the limit here is {bytes_max}")
    if base_offset < expected:
        raise UnusableBatchError(f"the source was rewritten: it has a batch from offset {base_offset} on, but the copy ends at {expected}")
    if attributes & CONTROL_BIT and count:
        _check_marker(data[:size], base_offset)
    return size, base_offset, base_offset + last_delta + 1, epoch, count


def _check_marker(batch: memoryview, offset: int) -> None:
    """Every replica decodes it, and would stop if that failed."""
    try:
        read_marker(batch[:_MARKER_BYTES_MAX])
    except DamageError as error:
        raise UnusableBatchError(f"the transaction marker at offset {offset} is not valid") from error


def _stamped(batches: list[memoryview], term: int) -> bytearray:
    records = bytearray().join(batches)
    position = 0
    for batch in batches:
        _EPOCH.pack_into(records, position + LOG_OVERHEAD_BYTES, term)
        position += len(batch)
    return records
