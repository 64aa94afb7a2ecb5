"""Reads the records inside a batch, for lookups by time and for internal topics. Not for hot paths: one Python step per record.

Every length is checked against the remaining bytes. Source: Kafka's DefaultRecord (KIP-98, KIP-82).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from chronik._base.errors import DamageError
from chronik._kafka.protocol.primitives import Buffer
from chronik._kafka.records.batch import CODEC_MASK, HEADER, HEADER_BYTES, LOG_APPEND_TIME_BIT, LOG_OVERHEAD_BYTES, max_timestamp
from chronik._kafka.records.compression import CompressionError, decompress

DEFAULT_MAX_DECOMPRESSED_BYTES = 64 * 1024 * 1024
__all__ = ["DEFAULT_MAX_DECOMPRESSED_BYTES", "OpenBatch", "Record", "RecordError", "max_timestamp", "newest_timestamp", "read_batch", "read_batches"]


class Record(NamedTuple):
    """One record. `timestamp` in ms. `key` and `value` may be None (null)."""

    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]] = ()


class RecordError(ValueError):
    """The records of a batch are damaged, truncated, or exceed the size limit."""


class OpenBatch:
    """One whole batch, decompressed. `data`: its `count` records. `max_bytes` limits their size. Everything raises RecordError."""

    __slots__ = ("_base_offset", "_base_timestamp", "_fixed_timestamp", "count", "data")

    def __init__(self, batch: Buffer, max_bytes: int = DEFAULT_MAX_DECOMPRESSED_BYTES) -> None:
        view = memoryview(batch)
        if len(view) < HEADER_BYTES:
            raise RecordError(f"{len(view)} bytes are not a batch")
        self._base_offset, length, _, _, _, attributes, _, self._base_timestamp, newest, _, _, _, self.count = HEADER.unpack_from(view)
        if length + LOG_OVERHEAD_BYTES != len(view):
            raise RecordError(f"batch has {len(view)} bytes, but announces {length + LOG_OVERHEAD_BYTES}")
        try:
            self.data = bytes(decompress(attributes & CODEC_MASK, view[HEADER_BYTES:], max_bytes))
        except CompressionError as cause:
            raise RecordError(str(cause)) from cause
        self._fixed_timestamp = newest if attributes & LOG_APPEND_TIME_BIT else None

    def __iter__(self) -> Iterator[Record]:
        data, position = self.data, 0
        for _ in range(self.count):
            size, position = _varint(data, position)
            end = position + size
            if size < 0 or end > len(data):
                raise RecordError(f"record of {size} bytes, but only {len(data) - position} are left")
            yield _record(data, position, end, self._base_offset, self._base_timestamp, self._fixed_timestamp)
            position = end

    def record_at(self, position: int) -> Record:
        """`position`: one of `record_scan.record_positions`."""
        size, position = _varint(self.data, position)
        return _record(self.data, position, position + size, self._base_offset, self._base_timestamp, self._fixed_timestamp)

    def headers_at(self, position: int) -> tuple[int, int, int]:
        """Return where the fields of the record at `position` begin, where its count of headers is, and where its headers begin."""
        data = self.data
        size, fields = _varint(data, position)
        after_timestamp = _varint(data, fields + 1)[1]
        after_offset = _varint(data, after_timestamp)[1]
        after_key = _bytes(data, after_offset, fields + size)[1]
        after_value = _bytes(data, after_key, fields + size)[1]
        return fields, after_value, _varint(data, after_value)[1]

    def offset_at(self, position: int) -> int:
        after_timestamp = _varint(self.data, _varint(self.data, position)[1] + 1)[1]
        return int(self._base_offset + _varint(self.data, after_timestamp)[0])


def read_batch(batch: Buffer, max_bytes: int = DEFAULT_MAX_DECOMPRESSED_BYTES) -> Iterator[Record]:
    """Yield the records of one whole batch. `max_bytes` limits the decompressed size. Raises RecordError."""
    yield from OpenBatch(batch, max_bytes)


def read_batches(records: Buffer, max_bytes: int = DEFAULT_MAX_DECOMPRESSED_BYTES) -> Iterator[Record]:
    """Yield the records of consecutive batches, as a fetch returns them. A truncated batch at the end is ignored."""
    for batch in split_batches(records):
        yield from read_batch(batch, max_bytes)


def split_batches(records: Buffer) -> Iterator[memoryview]:
    """Yield each whole batch of a fetch, without a look at its records. Raises RecordError."""
    view = memoryview(records)
    position = 0
    while len(view) - position >= HEADER_BYTES:
        size = HEADER.unpack_from(view, position)[1] + LOG_OVERHEAD_BYTES
        if size < HEADER_BYTES:
            raise RecordError(f"batch of {size} bytes")
        if size > len(view) - position:
            return
        yield view[position : position + size]
        position += size


def _record(data: bytes, position: int, end: int, base_offset: int, base_timestamp: int, fixed_timestamp: int | None) -> Record:
    timestamp_delta, position = _varint(data, position + 1)
    offset_delta, position = _varint(data, position)
    key, position = _bytes(data, position, end)
    value, position = _bytes(data, position, end)
    header_count, position = _varint(data, position)
    if header_count < 0 or header_count > end - position:
        raise RecordError(f"{header_count} headers in {end - position} bytes")
    headers: list[tuple[str, bytes | None]] = []
    for _ in range(header_count):
        name, position = _bytes(data, position, end)
        if name is None:
            raise RecordError("header without a name")
        content, position = _bytes(data, position, end)
        headers.append((name.decode("utf-8", "replace"), content))
    if position != end:
        raise RecordError(f"record ends {end - position} bytes before its length")
    timestamp = base_timestamp + timestamp_delta if fixed_timestamp is None else fixed_timestamp
    return Record(base_offset + offset_delta, timestamp, key, value, tuple(headers))


def _bytes(data: bytes, position: int, end: int) -> tuple[bytes | None, int]:
    first = data[position] if position < len(data) else 0x80
    if first < 0x80:  # most fields are short, and a call would cost more than the rest
        length = (first >> 1) ^ -(first & 1)
        position += 1
    else:
        length, position = _varint(data, position)
    if length < 0:
        return None, position
    if length > end - position:
        raise RecordError(f"field of {length} bytes, but only {end - position} are left")
    return data[position : position + length], position + length


def _varint(data: bytes, position: int) -> tuple[int, int]:
    """Decode a zigzag varint of at most ten bytes. Returns (value, next position)."""
    if position < len(data) and (value := data[position]) < 0x80:  # most numbers have one byte
        return (value >> 1) ^ -(value & 1), position + 1
    if position + 1 < len(data) and data[position + 1] < 0x80:
        value = data[position] & 0x7F | data[position + 1] << 7
        return (value >> 1) ^ -(value & 1), position + 2
    value = shift = 0
    for position in range(position, min(position + 10, len(data))):  # noqa: B020
        byte = data[position]
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return (value >> 1) ^ -(value & 1), position + 1
        shift += 7
    raise RecordError("number is truncated or too long")


def newest_timestamp(chunks: Sequence[Buffer]) -> int:
    """Largest timestamp in ms of a stored payload, for the log's time index. -1 if it contains no record batches (`__meta`)."""
    try:
        return max_timestamp(chunks)
    except DamageError:
        return -1
