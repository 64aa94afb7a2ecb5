"""Builds record batches for internal topics, for topics that recompress, for the built-in producer, and for tests."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter

import crc32c

from chronik._kafka.protocol.primitives import Buffer
from chronik._kafka.records.batch import (
    CODEC_MASK,
    CRC_START,
    HEADER,
    HEADER_BYTES,
    LOG_OVERHEAD_BYTES,
    MAGIC,
    NO_PRODUCER_ID,
    NO_TIMESTAMP,
)
from chronik._kafka.records.compression import compress
from chronik._kafka.records.reader import Record
from chronik._kafka.records.record_scan import unsigned

REMEMBERED_MAX = 4096


def build_batch(
    records: Sequence[Record],
    codec: int = 0,
    producer: tuple[int, int, int] = (NO_PRODUCER_ID, -1, -1),
    base_offset: int = 0,
    leader_epoch: int = -1,
    attributes: int = 0,
) -> bytearray:
    """Build one batch. The records get the offsets base_offset, base_offset + 1, … `producer` = (id, epoch, base sequence)."""
    base_timestamp = records[0].timestamp if records else NO_TIMESTAMP
    newest = max(map(attrgetter("timestamp"), records), default=NO_TIMESTAMP)
    body = compress(codec, _encode(records, base_timestamp))
    producer_id, producer_epoch, base_sequence = producer
    batch = bytearray(HEADER_BYTES + len(body))
    batch[HEADER_BYTES:] = body
    HEADER.pack_into(
        batch,
        0,
        base_offset,
        len(batch) - LOG_OVERHEAD_BYTES,
        leader_epoch,
        MAGIC,
        0,
        attributes | codec,
        len(records) - 1,
        base_timestamp,
        newest,
        producer_id,
        producer_epoch,
        base_sequence,
        len(records),
    )
    seal(batch)
    return batch


class Packed(Record):
    """A finished batch in the place of a record, for a producer: `value` is the batch, which lacks only its producer and checksum."""

    @classmethod
    def of(cls, records: Buffer, count: int, base_timestamp: int, max_timestamp: int) -> Packed:
        """`records`: encoded, with the offset deltas 0, 1, 2 …"""
        length = HEADER_BYTES + len(records) - LOG_OVERHEAD_BYTES
        header = HEADER.pack(0, length, -1, MAGIC, 0, 0, count - 1, base_timestamp, max_timestamp, NO_PRODUCER_ID, -1, -1, count)
        return cls(0, max_timestamp, None, b"".join((header, records)))

    @property
    def length(self) -> int:
        """The number of its records."""
        return int(HEADER.unpack_from(self.value or b"")[-1])

    def batch(self, producer: tuple[int, int, int]) -> bytearray:
        made = bytearray(self.value or b"")
        fields = HEADER.unpack_from(made)
        HEADER.pack_into(made, 0, *fields[:-4], *producer, fields[-1])
        seal(made)
        return made


def gap_batch(base_offset: int, last_offset: int) -> bytearray:
    """Build a batch without records: it tells a consumer that there are none from `base_offset` to `last_offset`."""
    delta = min(last_offset - base_offset, 0x7FFFFFFF)
    batch = bytearray(HEADER.pack(base_offset, HEADER_BYTES - LOG_OVERHEAD_BYTES, -1, MAGIC, 0, 0, delta, NO_TIMESTAMP, NO_TIMESTAMP, -1, -1, -1, 0))
    seal(batch)
    return batch


def seal(batch: bytearray) -> None:
    """Recompute the CRC of a batch."""
    batch[17:21] = crc32c.crc32c(memoryview(batch)[CRC_START:]).to_bytes(4, "big")


def rebuilt(batch: Buffer, codec: int, body: Buffer, max_timestamp: int) -> bytearray:
    """Return `batch` with another largest timestamp, and with the records `body`, which are compressed with `codec`."""
    fields = list(HEADER.unpack_from(batch))
    fields[1] = HEADER_BYTES + len(body) - LOG_OVERHEAD_BYTES
    fields[5] = (fields[5] & ~CODEC_MASK) | codec
    fields[8] = max_timestamp
    made = bytearray(HEADER.pack(*fields))
    made += body
    seal(made)
    return made


def renumbered(records: bytes, count: int) -> bytearray:
    """Return `count` well-formed, decompressed records with the offset deltas 0, 1, 2 …"""
    output = bytearray()
    end = 0
    for place in range(count):
        length, start = unsigned(records, end)
        end = start + (length >> 1)
        delta_at = unsigned(records, start + 1)[1]
        body = records[start:delta_at] + varint(place) + records[unsigned(records, delta_at)[1] : end]
        output += varint(len(body)) + body
    return output


def _encode(records: Sequence[Record], base_timestamp: int) -> bytes:
    parts: list[bytes] = []
    varints, previous, head = _VARINTS, None, b""
    names = _Names()
    for offset_delta, (_, timestamp, key, value, headers) in enumerate(records):
        if timestamp != previous:
            previous, head = timestamp, b"\0" + varint(timestamp - base_timestamp)
        key_length, value_length = varints[-1 if key is None else len(key)], varints[-1 if value is None else len(value)]
        fields = [head, varints[offset_delta], key_length, key or b"", value_length, value or b"", varints[len(headers)]]
        for name, content in headers:
            fields += (names[name], varints[-1 if content is None else len(content)], content or b"")
        body = b"".join(fields)
        parts += (varints[len(body)], body)
    return b"".join(parts)


class _Varints(dict[int, bytes]):
    """Remembers the encodings of small numbers. A lookup costs much less than a call."""

    def __missing__(self, number: int) -> bytes:
        encoded = varint(number)
        if number < REMEMBERED_MAX:
            self[number] = encoded
        return encoded


_VARINTS = _Varints()


class _Names(dict[str, bytes]):
    """Remembers the encodings of the names of headers, which most records of a batch share."""

    def __missing__(self, name: str) -> bytes:
        encoded = name.encode()
        self[name] = varint(len(encoded)) + encoded
        return self[name]


def varint(number: int) -> bytes:
    if 0 <= number < 64:
        return (number << 1).to_bytes()
    if 0 <= number < 8192:
        return ((number & 63) << 9 | 0x8000 | number >> 6).to_bytes(2)
    value = (number << 1) ^ (number >> 63)
    out = bytearray()
    while value > 0x7F:
        out.append((value & 0x7F) | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)
