"""Cuts single records out of a batch, so that a member receives only what is locked for it. The result looks like a compacted batch. Pure."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence

from chronik._jobs.queries import KEY_BYTES_MAX, short_key
from chronik._kafka.records.batch import CODEC_MASK, HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import seal
from chronik._kafka.records.reader import Record, read_batch
from chronik._kafka.records.record_scan import record_positions, unsigned
from wal.entry import Buffer

NO_KEY = bytes(KEY_BYTES_MAX + 1)
"""This stands for the key of a record without one. `short_key` returns nothing as long."""


class OpenBatch:
    """A batch whose records can be taken one by one. Record `n` has the offset `offsets[n]`."""

    def __init__(self, header: tuple[int, ...], records: bytes, positions: array[int], offsets: Sequence[int]) -> None:
        self._header = header
        self._data = records
        self._records = memoryview(records)
        self._positions = positions
        self.offsets = offsets
        self._has_gaps = not isinstance(offsets, range)
        self.size_bytes = len(records) + 12 * len(offsets)

    @staticmethod
    def of(batch: Buffer, records: bytes) -> OpenBatch:
        """Index `records`, which are those of `batch`, decompressed. Raises IndexError or ValueError if they are malformed."""
        header = HEADER.unpack_from(batch)
        first, span, count = header[0], header[6] + 1, header[12]
        positions = array("I", record_positions(records, count))
        if count == span:
            return OpenBatch(header, records, positions, range(first, first + span))
        deltas = [_offset_delta(records, position) for position in positions[:-1]]
        if deltas != sorted(set(deltas)) or deltas[-1] >= span:
            raise ValueError("the offsets of the records do not match their batch")
        return OpenBatch(header, records, positions, array("q", [first + delta for delta in deltas]))

    def next_offset(self, offset: int) -> int:
        """Return the first offset from `offset` on that has a record, or else the end of the batch."""
        if not self._has_gaps and offset in self.offsets:
            return offset
        place = bisect_left(self.offsets, offset)
        return self.offsets[place] if place < len(self.offsets) else int(self._header[0] + self._header[6] + 1)

    def take(self, first: int, count: int, bytes_max: int) -> tuple[memoryview, int]:
        """Return the record at `first` and those that follow without a gap, up to `count` and `bytes_max`, with their number."""
        offsets, positions = self.offsets, self._positions
        place = bisect_left(offsets, first) if self._has_gaps else first - offsets[0]
        if count > 1:
            fitting = bisect_right(positions, positions[place] + bytes_max) - 1 - place
            count = max(min(count, fitting), 1)
        if self._has_gaps:
            count = bisect_right(range(count), first, key=lambda step: offsets[place + step] - step)
        return self._records[positions[place] : positions[place + count]], count

    def part(self, first: int, bytes_max: int) -> OpenBatch | None:
        """Return a copy with the records from `first` on that fit into `bytes_max`, or None if not even one does."""
        place = bisect_left(self.offsets, first)
        start = self._positions[place]
        stop = bisect_right(self._positions, start + bytes_max) - 1
        if stop == place:
            return None
        positions = array("I", map(start.__rsub__, self._positions[place : stop + 1]))
        return OpenBatch(self._header, self._data[start : self._positions[stop]], positions, self.offsets[place:stop])

    def keys(self, first: int, stop: int) -> list[bytes | None]:
        """Return the key at each offset, or None where there is no record. Raises IndexError or ValueError if a record is malformed."""
        places = slice(bisect_left(self.offsets, first), bisect_left(self.offsets, stop))
        data = self._data
        keys: list[bytes | None] = [_key(data, position) for position in self._positions[places]]
        if len(keys) == stop - first:
            return keys
        by_offset = dict(zip(self.offsets[places], keys, strict=True))
        return [by_offset.get(offset) for offset in range(first, stop)]

    @property
    def is_transactional(self) -> bool:
        return bool(self._header[5] & TRANSACTIONAL_BIT)

    @property
    def base_timestamp(self) -> int:
        return int(self._header[7])

    def keys_and_headers(self, first: int, stop: int) -> list[tuple[int, bytes, bytes]]:
        """Return the offset and the key of each record, and the encoded headers of those with a key. Raises as `keys` does."""
        data = self._data
        positions = self._positions
        places = range(bisect_left(self.offsets, first), bisect_left(self.offsets, stop))
        return [(self.offsets[place], *_key_and_headers(data, positions[place], positions[place + 1])) for place in places]

    def record(self, offset: int) -> Record:
        """Parse one record whole. Raises RecordError."""
        encoded, _ = self.take(offset, 1, 0)
        return next(iter(read_batch(self.build([encoded], 1, offset + 1))))

    def build(self, pieces: Sequence[memoryview], count: int, stop: int) -> bytearray:
        """Return an uncompressed batch of `count` taken records, of which the last lies before `stop`."""
        fields = list(self._header)
        fields[1] = HEADER_BYTES - LOG_OVERHEAD_BYTES + sum(map(len, pieces))
        fields[5] &= ~CODEC_MASK
        fields[6], fields[12] = stop - 1 - fields[0], count
        batch = bytearray().join((HEADER.pack(*fields), *pieces))
        seal(batch)
        return batch


def header_in(headers: bytes, name: bytes) -> bytes | None:
    """Return the last value with this short name in the encoded headers of a record. Raises IndexError or ValueError if they are malformed."""
    _, found, rest = headers.rpartition(b"%c%b" % (2 * len(name), name))
    if not found:
        return None
    length, at = unsigned(rest, 0)
    return None if length & 1 else rest[at : at + (length >> 1)]


def _key_and_headers(records: bytes, at: int, stop: int) -> tuple[bytes, bytes]:
    while records[at] & 0x80:  # the length
        at += 1
    at += 2  # its last byte, and the attributes
    while records[at] & 0x80:  # the timestamp
        at += 1
    at += 1
    while records[at] & 0x80:  # the offset
        at += 1
    length, at = unsigned(records, at + 1)
    if length & 1:
        return NO_KEY, b""
    key_stop = at + (length >> 1)
    key = short_key(records[at:key_stop])
    length, at = unsigned(records, key_stop)
    value_stop = at if length & 1 else at + (length >> 1)
    if value_stop > stop:
        raise ValueError("a value is longer than its record")
    return key, records[value_stop:stop]


def _offset_delta(records: bytes, position: int) -> int:
    timestamp_at = unsigned(records, position)[1] + 1
    return unsigned(records, unsigned(records, timestamp_at)[1])[0] >> 1


def _key(records: bytes, at: int) -> bytes:
    while records[at] & 0x80:  # the length
        at += 1
    at += 2  # its last byte, and the attributes
    while records[at] & 0x80:  # the timestamp
        at += 1
    at += 1
    while records[at] & 0x80:  # the offset
        at += 1
    length = records[at + 1]
    at += 2
    if length & 0x80:
        length, at = unsigned(records, at - 1)
    if length & 1:
        return NO_KEY
    return short_key(records[at : at + (length >> 1)])
