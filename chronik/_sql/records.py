"""Unpacks record batches into columns. Source: Kafka's DefaultRecord (KIP-98, KIP-82).

Python only finds where each record begins. Arrow then reads each field of all records at once, and keys and values are cut out when they are used.
`chronik._kafka.records.reader` is the plain form of this; a property compares the two.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from itertools import accumulate
from typing import NamedTuple

import crc32c
import pyarrow as pa
import pyarrow.compute as pc

from chronik._kafka.protocol.primitives import Buffer
from chronik._kafka.records.batch import CODEC_MASK, CRC_START, HEADER, HEADER_BYTES, LOG_APPEND_TIME_BIT, LOG_OVERHEAD_BYTES, MAGIC
from chronik._kafka.records.compression import CompressionError, decompress
from chronik._kafka.records.reader import DEFAULT_MAX_DECOMPRESSED_BYTES
from chronik._kafka.records.record_scan import record_positions, unsigned
from chronik._sql.cursors import ONE, ZERO, Cursors

Headers = tuple[tuple[str, bytes | None], ...]
_DAMAGE = (ValueError, IndexError, OverflowError, CompressionError)
"""Arrow's errors for an index or a sum that is too large are among these."""


class BatchError(ValueError):
    """A batch is damaged, or has a format from before Kafka 0.11."""


class Records:
    """Records of any partitions of a topic. `places` has their partition, offset and timestamp, and where in `data` their other parts are."""

    def __init__(self, data: bytes, places: pa.RecordBatch) -> None:
        self._data = data
        self._places = places
        self.partitions = places["partition"]
        self.offsets = places["offset"]
        self.timestamps = places["timestamp"]

    def __len__(self) -> int:
        return len(self.offsets)

    def filter(self, mask: pa.Array) -> Records:
        return Records(self._data, self._places.filter(mask))

    def take(self, rows: pa.Array) -> Records:
        return Records(self._data, self._places.take(rows))

    @cached_property
    def keys(self) -> list[bytes | None]:
        return self._cut("key")

    @cached_property
    def values(self) -> list[bytes | None]:
        return self._cut("value")

    @cached_property
    def headers(self) -> list[bytes | None]:
        """Still encoded; None for a record without any."""
        return self._cut("headers")

    @property
    def are_tombstones(self) -> pa.Array:
        return pc.less(self._places["value_end"], self._places["value_start"])

    def at_values(self) -> tuple[Cursors, pa.Array]:
        """Cursors at the starts of the values, and the ends of these."""
        return Cursors(self._data, self._places["value_start"]), self._places["value_end"]

    def values_as_lines(self, first: bytes, last: bytes) -> memoryview | None:
        """The values with line breaks between them. None unless all are UTF-8, begin with `first` and end with `last`."""
        cursors, ends = self.at_values()
        try:
            if self.are_tombstones.true_count or cursors.first_byte() != first[0]:
                return None
            values = cursors.read_bytes(pc.subtract(ends, cursors.at))
            if pc.starts_with(values, first).false_count or pc.ends_with(values, last).false_count:
                return None
            lines = pc.binary_join(pa.ListArray.from_arrays([0, len(values)], values), b"\n").cast(pa.string())
        except ValueError, IndexError:
            return None
        return memoryview(lines[0].as_buffer())

    def may_contain(self, text: bytes) -> bool:
        return text in self._data

    def _cut(self, part: str) -> list[bytes | None]:
        """A null ends before it starts."""
        starts = self._places[f"{part}_start"]
        ends = self._places[f"{part}_end"]
        if not pc.any(pc.less_equal(starts, ends)).as_py():
            return [None] * len(self)
        data = self._data
        return [data[start:end] if start <= end else None for start, end in zip(_numbers(starts), _numbers(ends), strict=True)]


class _Batch(NamedTuple):
    """`data`: its records, decompressed. `start`, `end`: the wanted offsets. `has_deltas`: each record has a timestamp of its own."""

    data: Buffer
    records: int
    partition: int
    base_offset: int
    last_offset: int
    base_timestamp: int
    has_deltas: bool
    start: int
    end: int


class Chunk:
    """Collects batches, which are unpacked together. Everything raises BatchError."""

    def __init__(self) -> None:
        self._batches: list[_Batch] = []
        self.count = 0
        self.size_bytes = 0

    def add(self, partition: int, batch: memoryview, start: int, end: int) -> None:
        """Of the records of `batch`, those with offsets from `start` to before `end` are wanted."""
        base_offset, _, _, magic, crc, attributes, last_delta, base_timestamp, max_timestamp, _, _, _, count = HEADER.unpack_from(batch)
        last_offset = base_offset + last_delta
        try:
            if magic != MAGIC:
                raise ValueError(f"it has the record format {magic}, and only format {MAGIC} is supported")
            if crc32c.crc32c(batch[CRC_START:]) != crc:
                raise ValueError("its checksum does not match")
            data = decompress(attributes & CODEC_MASK, batch[HEADER_BYTES:], DEFAULT_MAX_DECOMPRESSED_BYTES)
            if count < 0 or bool(count) != bool(len(data)):
                raise ValueError(f"it announces {count} records in {len(data)} bytes")
        except _DAMAGE as error:
            raise _damaged(partition, base_offset, last_offset, error) from None
        if count:
            has_deltas = not attributes & LOG_APPEND_TIME_BIT
            timestamp = base_timestamp if has_deltas else max_timestamp
            self._batches.append(_Batch(data, count, partition, base_offset, last_offset, timestamp, has_deltas, start, end))
            self.count += count
            self.size_bytes += len(data)

    def unpack(self) -> Records:
        """Needs at least one record."""
        try:
            return _unpack(self._batches)
        except _DAMAGE:
            self.drop_damaged(_raise)
            raise

    def drop_damaged(self, on_damage: Callable[[BatchError], None]) -> None:
        """Remove and report the batches that cannot be unpacked. It tries each alone, so call it only after `unpack` has failed."""
        for one in list(self._batches):
            try:
                _unpack([one])
            except _DAMAGE:
                on_damage(_damaged(one.partition, one.base_offset, one.last_offset, "its records do not match their lengths"))
                self._batches.remove(one)
                self.count -= one.records
                self.size_bytes -= len(one.data)


def _raise(error: BatchError) -> None:
    raise error from None


def _damaged(partition: int, base_offset: int, last_offset: int, why: object) -> BatchError:
    return BatchError(f"the batch with the offsets {base_offset} to {last_offset} of partition {partition} cannot be read: {why}")


def _unpack(batches: Sequence[_Batch]) -> Records:
    data = b"".join([one.data for one in batches])
    counts = list(accumulate(one.records for one in batches))
    positions = array("q", record_positions(data, counts[-1]))
    if [positions[count] for count in counts] != list(accumulate(len(one.data) for one in batches)):
        raise ValueError("a record crosses the end of its batch")
    bounds = pa.Array.from_buffers(pa.int64(), len(positions), [None, pa.py_buffer(positions)])
    ends = bounds[1:]
    batch_numbers = pc.run_end_decode(pa.RunEndEncodedArray.from_arrays(pa.array(counts, pa.int64()), pa.arange(0, len(batches))))

    def of_batch(name: str, kind: pa.DataType) -> pa.Array:
        return pa.array([getattr(one, name) for one in batches], kind).take(batch_numbers)

    cursors = Cursors(data, bounds[:-1])
    cursors.read_number()  # the length
    cursors.skip(ONE)  # the attributes
    time_deltas = pc.if_else(of_batch("has_deltas", pa.bool_()), cursors.read_number(), ZERO)
    places = {"partition": of_batch("partition", pa.int32()), "timestamp": pc.add(of_batch("base_timestamp", pa.int64()), time_deltas)}
    places["offset"] = pc.add(of_batch("base_offset", pa.int64()), cursors.read_number())
    for part in ("key", "value"):
        lengths = cursors.read_number()
        places[f"{part}_start"] = cursors.at
        places[f"{part}_end"] = pc.add_checked(cursors.at, lengths)
        cursors.skip(pc.max_element_wise(lengths, ZERO))
    places["headers_start"] = cursors.at
    places["headers_end"] = pc.if_else(pc.equal(cursors.read_number(), ZERO), ZERO, ends)
    if pc.any(pc.greater(cursors.at, ends)).as_py():
        raise ValueError("the fields of a record exceed its length")

    records = Records(data, pa.record_batch(places))
    if all(one.start <= one.base_offset and one.last_offset < one.end for one in batches):
        return records
    offsets = records.offsets
    return records.filter(pc.and_(pc.greater_equal(offsets, of_batch("start", pa.int64())), pc.less(offsets, of_batch("end", pa.int64()))))


def _numbers(values: pa.Array) -> memoryview:
    """An array of int64 without nulls, in the form that Python reads fastest."""
    return memoryview(values.buffers()[1]).cast("B")[8 * values.offset : 8 * (values.offset + len(values))].cast("q")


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
    except IndexError, ValueError:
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
