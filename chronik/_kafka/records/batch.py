"""Headers of Kafka's record batches, version 2: check what a client sent, walk what is stored, stamp offsets in place.

Never parses the records themselves: the cost is one Struct call per batch. Knows no partition, no clock and no compression.
Layout (big endian): base_offset 0 i64 · length 8 i32 (bytes after it) · leader_epoch 12 i32 · magic 16 i8 · crc 17 u32 (CRC32C from byte 21) ·
attributes 21 i16 · last_offset_delta 23 i32 · base_timestamp 27 i64 · max_timestamp 35 i64 · producer_id 43 i64 · producer_epoch 51 i16 ·
base_sequence 53 i32 · record count 57 i32 · records 61.

The record count of a compressed batch is compared with last_offset_delta only. Kafka decompresses every batch, which would cost more here than the
rest of a produce request. A wrong count harms only the readers of that batch, because offsets follow the header on every replica.
`broker.partition.preparing` says which batches are checked record by record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from struct import Struct
from typing import Final

import crc32c

from chronik._base.errors import DamageError, check
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol.primitives import Buffer

LOG_OVERHEAD_BYTES: Final = 12
CRC_START: Final = 21
HEADER_BYTES: Final = 61
MIN_RECORD_BYTES: Final = 7  # length, attributes, timestamp delta, offset delta, key length, value length, header count: one byte each
MAGIC: Final = 2
MAGIC_POSITION: Final = 16
ATTRIBUTES_POSITION: Final = 21
MAX_BATCHES: Final = 50
"""Limit for one partition in one request. Kafka allows one batch; each costs time on every replica, however small it is."""
MAX_SEQUENCE: Final = 0x7FFFFFFF
NO_PRODUCER_ID: Final = -1
NO_TIMESTAMP: Final = -1

CODEC_MASK: Final = 0x07
LOG_APPEND_TIME_BIT: Final = 0x08
TRANSACTIONAL_BIT: Final = 0x10
CONTROL_BIT: Final = 0x20
LAST_CODEC: Final = 4

HEADER: Final = Struct(">qiibIhiqqqhii")
"""All header fields, in the order of the module docstring."""
_APPLIED: Final = Struct(">qi9xhi8xqqhi")
_WALK: Final = Struct(">qi11xi")
_CRC: Final = Struct(">I")
_OFFSET: Final = Struct(">q")
_EPOCH: Final = Struct(">i")
_ATTRIBUTES: Final = Struct(">h")
_PRODUCER: Final = Struct(">qh")
_SEQUENCE: Final = Struct(">qhi")

Stored = tuple[int, int, int, int, int, int, int, int]
"""See `stored_batches`."""

# Compiled code reaches these without a lookup by name, and knows the types of what they return.
_unpack_header: Final[Callable[[Buffer, int], tuple[int, int, int, int, int, int, int, int, int, int, int, int, int]]] = HEADER.unpack_from
_unpack_stored: Final[Callable[[Buffer, int], Stored]] = _APPLIED.unpack_from
_unpack_walk: Final[Callable[[Buffer, int], tuple[int, int, int]]] = _WALK.unpack_from
_unpack_length_and_attributes: Final[Callable[[Buffer, int], tuple[int, int]]] = Struct(">8xi9xh").unpack_from
_pack_offset_into: Final = _OFFSET.pack_into
_pack_epoch_into: Final = _EPOCH.pack_into


class BatchInfo:
    """A checked batch of a produce request. `position` and `size` are bytes in the request's records."""

    __slots__ = (
        "attributes",
        "base_sequence",
        "base_timestamp",
        "max_timestamp",
        "position",
        "producer_epoch",
        "producer_id",
        "record_count",
        "size",
    )

    def __init__(
        self,
        position: int,
        size: int,
        record_count: int,
        attributes: int,
        base_timestamp: int,
        max_timestamp: int,
        producer_id: int,
        producer_epoch: int,
        base_sequence: int,
    ) -> None:
        self.position = position
        self.size = size
        self.record_count = record_count
        self.attributes = attributes
        self.base_timestamp = base_timestamp
        self.max_timestamp = max_timestamp
        self.producer_id = producer_id
        self.producer_epoch = producer_epoch
        self.base_sequence = base_sequence

    @property
    def codec(self) -> int:
        return self.attributes & CODEC_MASK


def check_batches(records: memoryview, max_batch_bytes: int, max_set_bytes: int) -> list[BatchInfo]:
    """Check the batch headers of one produce request for one partition. Raises KafkaError with Kafka's error codes.

    `max_batch_bytes` is max.message.bytes; `max_set_bytes` limits all batches together. The checks are Kafka's (LogValidator, DefaultRecordBatch),
    except for the records inside, see the module docstring.
    """
    total = len(records)
    if total == 0:
        raise KafkaError(ErrorCode.INVALID_RECORD, "no record batch; a produce request needs at least one batch for each partition")
    if total > max_set_bytes and LOG_OVERHEAD_BYTES + int.from_bytes(records[8:12], "big") <= max_batch_bytes:  # otherwise MESSAGE_TOO_LARGE
        raise KafkaError(ErrorCode.RECORD_LIST_TOO_LARGE, f"{total} bytes for one partition; the limit is {max_set_bytes}, send smaller requests")
    found: list[BatchInfo] = []
    position = 0
    while position < total:
        left = total - position
        if left <= MAGIC_POSITION:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{left} bytes after the last batch are not a batch")
        magic = records[position + MAGIC_POSITION]
        if magic != MAGIC:
            _refuse_magic(magic)
        if left < HEADER_BYTES:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{left} bytes are left, but a batch header has {HEADER_BYTES}")
        (base_offset, length, _, _, crc, attributes, last_delta, base_timestamp, max_timestamp, producer_id, epoch, sequence, count) = _unpack_header(
            records, position
        )
        size = LOG_OVERHEAD_BYTES + length
        if size < HEADER_BYTES or size > left:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"batch length {length} does not match the {left} remaining bytes")
        if size > max_batch_bytes:
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, f"batch of {size} bytes; max.message.bytes is {max_batch_bytes}")
        end = position + size
        if crc32c.crc32c(records[position + CRC_START : end]) != crc:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, "the CRC32C of the batch does not match: it was damaged in transit, retry")
        if base_offset != 0 and not found:
            raise KafkaError(ErrorCode.INVALID_RECORD, f"base offset is {base_offset}; producers must send 0")
        if count <= 0 or last_delta != count - 1:
            raise KafkaError(ErrorCode.INVALID_RECORD, f"record count {count} does not match the last offset delta {last_delta}")
        if attributes & (CONTROL_BIT | CODEC_MASK):
            _check_attributes(attributes)
        if attributes & LOG_APPEND_TIME_BIT:
            raise KafkaError(ErrorCode.INVALID_TIMESTAMP, "a producer must not set the timestamp type to LogAppendTime")
        if producer_id >= 0:
            if sequence < 0 or epoch < 0:
                raise KafkaError(ErrorCode.INVALID_RECORD, f"producer id {producer_id} with epoch {epoch} and sequence {sequence}; both must be ≥ 0")
        elif attributes & TRANSACTIONAL_BIT:
            raise KafkaError(ErrorCode.INVALID_RECORD, "a transactional batch needs a producer id")
        if not attributes & CODEC_MASK:
            _check_uncompressed(records, position, size, count)
        found.append(BatchInfo(position, size, count, attributes, base_timestamp, max_timestamp, producer_id, epoch, sequence))
        position = end
        if position < total and len(found) >= MAX_BATCHES:
            raise KafkaError(ErrorCode.INVALID_RECORD, f"more than {MAX_BATCHES} batches for one partition in one request")
    return found


def has_transactional(records: memoryview) -> bool:
    """Whether one of the batches belongs to a transaction. Does not check them: `check_batches` refuses what is not looked at here."""
    position = 0
    for _ in range(MAX_BATCHES):
        if len(records) - position < HEADER_BYTES:
            return False
        length, attributes = _unpack_length_and_attributes(records, position)
        if attributes & TRANSACTIONAL_BIT:
            return True
        position += LOG_OVERHEAD_BYTES + max(length, 0)
    return False


def prepared_batches(records: memoryview) -> Iterator[BatchInfo]:
    """Return the batches that the broker itself has built. Raises InvariantError if they are invalid."""
    position = 0
    while position < len(records):
        check(len(records) - position >= HEADER_BYTES, f"{len(records) - position} bytes of a prepared append are not a batch")
        _, length, _, _, _, attributes, last_delta, base_timestamp, max_timestamp, producer_id, epoch, sequence, count = HEADER.unpack_from(
            records, position
        )
        size = LOG_OVERHEAD_BYTES + length
        check(
            HEADER_BYTES <= size <= len(records) - position and count == last_delta + 1 > 0, f"invalid prepared batch: {size} bytes, {count} records"
        )
        yield BatchInfo(position, size, count, attributes, base_timestamp, max_timestamp, producer_id, epoch, sequence)
        position += size


def _refuse_magic(magic: int) -> None:
    if magic in (0, 1):
        raise KafkaError(
            ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT, f"message format {magic} is not served since Kafka 4.0; use a client of 0.11 or newer"
        )
    raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"magic byte {magic} is not a message format")


def _check_attributes(attributes: int) -> None:
    if attributes & CONTROL_BIT:
        raise KafkaError(ErrorCode.INVALID_RECORD, "clients may not write control batches")
    if attributes & CODEC_MASK > LAST_CODEC:
        raise KafkaError(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, f"compression codec {attributes & CODEC_MASK} is unknown")


def _check_uncompressed(records: memoryview, position: int, size: int, count: int) -> None:
    """Cheap check of a record count: the first record must leave room for the others, and fill the batch if it is the only one."""
    room = size - HEADER_BYTES
    if count * MIN_RECORD_BYTES > room:
        raise KafkaError(ErrorCode.INVALID_RECORD, f"{count} records do not fit {room} bytes")
    at = position + HEADER_BYTES
    value = shift = 0
    while True:
        byte = records[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
        shift += 7
        if shift > 28 or at >= position + size:
            raise KafkaError(ErrorCode.INVALID_RECORD, "the first record's length is not a valid varint")
    length = (value >> 1) ^ -(value & 1)
    left = position + size - at
    if length < MIN_RECORD_BYTES - 1 or length > left - (count - 1) * MIN_RECORD_BYTES or (count == 1 and length != left):
        raise KafkaError(ErrorCode.INVALID_RECORD, f"the first record's length {length} does not match {count} records in {room} bytes")


def stamp(records: memoryview, batches: Sequence[BatchInfo], base_offset: int, leader_epoch: int) -> int:
    """Write base offset and leader epoch into each batch in place; the CRC does not cover them. Returns the offset after the last record."""
    offset = base_offset
    for batch in batches:
        _pack_offset_into(records, batch.position, offset)
        _pack_epoch_into(records, batch.position + 12, leader_epoch)
        offset += batch.record_count
    return offset


def stamp_log_append_time(records: memoryview, batches: Sequence[BatchInfo], now_ms: int) -> None:
    """Set timestamp type and largest timestamp of each batch, and recompute its CRC (message.timestamp.type=LogAppendTime, KIP-32)."""
    for batch in batches:
        _ATTRIBUTES.pack_into(records, batch.position + 21, batch.attributes | LOG_APPEND_TIME_BIT)
        _OFFSET.pack_into(records, batch.position + 35, now_ms)
        _CRC.pack_into(records, batch.position + 17, crc32c.crc32c(records[batch.position + CRC_START : batch.position + batch.size]))


def producer_of(records: Buffer) -> tuple[int, int]:
    """Return (producer id, epoch) of the first batch, whose header must be complete."""
    return _PRODUCER.unpack_from(records, 43)


def sequence_of(records: Buffer) -> tuple[int, int, int]:
    """Return (producer id, epoch, base sequence) of the first batch, whose header must be complete."""
    return _SEQUENCE.unpack_from(records, 43)


def is_ahead(sequence: int, other: int) -> bool:
    """Whether `sequence` follows `other`, also across the wrap to 0."""
    return 0 < (sequence - other) & MAX_SEQUENCE < MAX_SEQUENCE // 2


def last_sequence(base_sequence: int, record_count: int) -> int:
    """Return the sequence of the last record. Sequences wrap to 0 after 2^31 - 1."""
    return (base_sequence + record_count - 1) & MAX_SEQUENCE


def stored_batches(chunks: Sequence[Buffer]) -> Iterator[Stored]:
    """Yield (base_offset, length, attributes, last_offset_delta, max_timestamp, producer_id, epoch, base_sequence) of each batch in a stored payload.

    A batch may span chunks; the rest is then joined once. Raises DamageError if the payload is not a sequence of whole batches.
    """
    for number, chunk in enumerate(chunks):
        position, end = 0, len(chunk)
        while position < end:
            if end - position < HEADER_BYTES:
                break
            header = _unpack_stored(chunk, position)
            behind = position + LOG_OVERHEAD_BYTES + header[1]
            if behind > end:
                break
            if header[1] < HEADER_BYTES - LOG_OVERHEAD_BYTES:
                raise DamageError(f"stored batch at byte {position} of a payload has length {header[1]}")
            yield header
            position = behind
        if position < end:
            yield from _spanning(chunks, number, position)
            return


def _spanning(chunks: Sequence[Buffer], number: int, position: int) -> Iterator[Stored]:
    if number == len(chunks) - 1:
        raise DamageError(f"stored payload ends inside a batch ({len(chunks[number]) - position} bytes remain)")
    rest = b"".join([memoryview(chunks[number])[position:], *chunks[number + 1 :]])
    yield from stored_batches((rest,))


def max_timestamp(chunks: Sequence[Buffer]) -> int:
    """Return the largest timestamp of a stored payload in ms, -1 for none. The log's time index consists of these."""
    largest = NO_TIMESTAMP
    for header in stored_batches(chunks):
        if header[4] > largest:
            largest = header[4]
    return largest


def walk_header(chunk: Buffer, position: int) -> tuple[int, int, int]:
    """Return (base_offset, total size in bytes, last_offset) of the batch whose first 27 bytes are at `position`."""
    base_offset, length, delta = _unpack_walk(chunk, position)
    if length < HEADER_BYTES - LOG_OVERHEAD_BYTES:
        raise DamageError(f"stored batch {base_offset} has length {length}")
    return base_offset, length + LOG_OVERHEAD_BYTES, base_offset + delta


WALK_BYTES: Final = _WALK.size
