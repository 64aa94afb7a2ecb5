"""Unpacks record batches into one list for each part of a record. Source: Kafka's DefaultRecord (KIP-98, KIP-82).

`chronik._kafka.records.reader` is the plain form of this loop, and several times slower. A property compares the two.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import compress

import crc32c

from chronik._kafka.records.batch import CODEC_MASK, CRC_START, HEADER, HEADER_BYTES, LOG_APPEND_TIME_BIT, LOG_OVERHEAD_BYTES, MAGIC
from chronik._kafka.records.compression import CompressionError, decompress
from chronik._kafka.records.reader import DEFAULT_MAX_DECOMPRESSED_BYTES
from chronik._kafka.records.record_scan import unsigned

Headers = tuple[tuple[str, bytes | None], ...]


class BatchError(ValueError):
    """A batch is damaged, or has a format from before Kafka 0.11."""


@dataclass(slots=True)
class Records:
    """Records of any partitions of a topic; the lists have the same length. `headers` are still encoded, and None for a record without any."""

    partitions: list[int] = field(default_factory=list)
    offsets: list[int] = field(default_factory=list)
    timestamps: list[int] = field(default_factory=list)
    keys: list[bytes | None] = field(default_factory=list)
    values: list[bytes | None] = field(default_factory=list)
    headers: list[bytes | None] = field(default_factory=list)
    size_bytes: int = 0

    def __len__(self) -> int:
        return len(self.offsets)

    def select(self, mask: Sequence[object]) -> Records:
        """The records whose element of `mask` is true."""
        lists = (self.partitions, self.offsets, self.timestamps, self.keys, self.values, self.headers)
        return Records(*(list(compress(one, mask)) for one in lists))  # type: ignore[arg-type]

    def add(self, partition: int, batch: memoryview, start: int, end: int) -> None:
        """Append the records of one batch whose offsets are from `start` to before `end`. Raises BatchError."""
        base_offset, _, _, magic, crc, attributes, last_delta, base_timestamp, max_timestamp, _, _, _, count = HEADER.unpack_from(batch)
        before = len(self.offsets)
        try:
            if magic != MAGIC:
                raise ValueError(f"it has the record format {magic}, and only format {MAGIC} is supported")
            if crc32c.crc32c(batch[CRC_START:]) != crc:
                raise ValueError("its checksum does not match")
            data = bytes(decompress(attributes & CODEC_MASK, batch[HEADER_BYTES:], DEFAULT_MAX_DECOMPRESSED_BYTES))
            self._unpack(data, count, base_offset, base_timestamp, is_dense=count == last_delta + 1)
        except (ValueError, IndexError, CompressionError) as error:
            why = "it ends inside a record" if isinstance(error, IndexError) else error
            raise BatchError(f"the batch with the offsets {base_offset} to {base_offset + last_delta} cannot be read: {why}") from None
        if base_offset < start or base_offset + last_delta >= end:
            self._trim(before, start, end)
        added = len(self.offsets) - before
        if attributes & LOG_APPEND_TIME_BIT:
            self.timestamps[before:] = [max_timestamp] * added
        self.partitions += [partition] * added
        self.size_bytes += len(data)

    def _unpack(self, data: bytes, count: int, base_offset: int, base_timestamp: int, is_dense: bool) -> None:
        """Numbers are zigzag varints; an odd length means null. Those of one and two bytes are decoded in place, because a call costs more.

        `is_dense`: compaction has removed no record, so the offsets need not be read.
        """
        offsets = self.offsets
        timestamps = self.timestamps
        keys = self.keys
        values = self.values
        headers = self.headers
        at = 0
        for _ in range(count):
            number = data[at]
            if number < 128:
                at += 1
            elif data[at + 1] < 128:
                number += (data[at + 1] << 7) - 128
                at += 2
            else:
                number, at = unsigned(data, at)
            record_end = at + (number >> 1)

            delta = data[at + 1]  # after the attributes
            if delta < 128:
                at += 2
            elif data[at + 2] < 128:
                delta += (data[at + 2] << 7) - 128
                at += 3
            else:
                delta, at = unsigned(data, at + 1)

            if not is_dense:
                number, at = unsigned(data, at)
                offsets.append(base_offset + (number >> 1))
            elif data[at] < 128:
                at += 1
            elif data[at + 1] < 128:
                at += 2
            else:
                _, at = unsigned(data, at)
            timestamps.append(base_timestamp + (~(delta >> 1) if delta & 1 else delta >> 1))

            number = data[at]
            if number < 128:
                at += 1
            else:
                number, at = unsigned(data, at)
            if number & 1:
                keys.append(None)
            else:
                key_start = at
                at += number >> 1
                keys.append(data[key_start:at])

            number = data[at]
            if number < 128:
                at += 1
            elif data[at + 1] < 128:
                number += (data[at + 1] << 7) - 128
                at += 2
            else:
                number, at = unsigned(data, at)
            if number & 1:
                values.append(None)
            else:
                value_start = at
                at += number >> 1
                values.append(data[value_start:at])

            if at >= record_end:
                raise ValueError("the fields of a record do not match its length")
            headers.append(data[at:record_end] if data[at] else None)
            at = record_end
        if at != len(data):
            raise ValueError("the records do not fill it")
        if is_dense:
            offsets += range(base_offset, base_offset + count)

    def _trim(self, before: int, start: int, end: int) -> None:
        """Of the records from the index `before` on, keep those with offsets from `start` to before `end`."""
        first = bisect_left(self.offsets, start, before)
        after = bisect_left(self.offsets, end, first)
        for one in (self.offsets, self.timestamps, self.keys, self.values, self.headers):
            del one[after:]
            del one[before:first]


def split_batches(batches: bytes) -> Iterator[memoryview]:
    """Raises BatchError."""
    view = memoryview(batches)
    at = 0
    while at < len(view):
        size = LOG_OVERHEAD_BYTES + int.from_bytes(view[at + 8 : at + LOG_OVERHEAD_BYTES])
        if not HEADER_BYTES <= size <= len(view) - at:
            raise BatchError(f"a batch has {size} bytes; only the record format of Kafka 0.11 and later is supported")
        yield view[at : at + size]
        at += size


def read_headers(data: bytes | None) -> Headers:
    """Decode an element of `Records.headers`. Raises BatchError."""
    if data is None:
        return ()
    found = []
    try:
        count, at = unsigned(data, 0)
        for _ in range(count >> 1):
            name, at = _field(data, at)
            value, at = _field(data, at)
            found.append(((name or b"").decode(errors="replace"), value))
    except (IndexError, ValueError):
        at = -1
    if at != len(data):
        raise BatchError("the headers of a record are damaged")
    return tuple(found)


def _field(data: bytes, at: int) -> tuple[bytes | None, int]:
    number, at = unsigned(data, at)
    if number & 1:
        return None, at
    end = at + (number >> 1)
    return data[at:end], end
