"""Checks the records inside a batch, as Kafka's LogValidator does, and finds their real timestamps. One step per record: not for ordinary batches."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol.primitives import Buffer
from chronik._kafka.records.batch import CODEC_MASK, HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES, stored_batches
from chronik._kafka.records.compression import CompressionError, decompress
from chronik._kafka.records.reader import DEFAULT_MAX_DECOMPRESSED_BYTES
from chronik._kafka.records.record_scan import RecordScan

RECORDS_PER_STEP = 10_000
"""Compiled code holds the GIL until it returns. Between steps the loop thread can take it."""
ANY_TIME = (-1 << 63, 1 << 63)
_BASE_TIMESTAMP, _RECORD_COUNT = 7, 12


def scan_records(records: bytes, count: int, base_timestamp: int, allowed: tuple[int, int] = ANY_TIME, most: int = 0) -> RecordScan:
    """Read `count` decompressed records; see `RecordScan`. Raises KafkaError if they are malformed."""
    scan = RecordScan(records, base_timestamp, allowed, most)
    try:
        for start in range(0, count, RECORDS_PER_STEP):
            scan.read(start, min(start + RECORDS_PER_STEP, count))
        complete = scan.position == len(records)
    except IndexError:
        complete = False
    except ValueError as cause:
        raise KafkaError(ErrorCode.INVALID_RECORD, f"the batch is malformed: {cause}") from cause
    if not complete:
        raise KafkaError(ErrorCode.INVALID_RECORD, f"the batch announces {count} records, which do not match its {len(records)} bytes")
    return scan


def has_unset_timestamp(chunks: Sequence[Buffer]) -> bool:
    """Whether a batch of a stored payload has timestamps, but no largest one in its header. Reads only headers."""
    payload, position = b"".join(chunks), 0
    for header in stored_batches((payload,)):
        if header[4] <= 0 < HEADER.unpack_from(payload, position)[_BASE_TIMESTAMP]:
            return True
        position += LOG_OVERHEAD_BYTES + header[1]
    return False


def timed_batches(chunks: Sequence[Buffer]) -> Iterator[tuple[int, int, int, int, int, int, int, int]]:
    """Like `stored_batches`, but a largest timestamp that the header lacks is taken from the records. Not for the loop thread."""
    payload, position = b"", 0
    for header in stored_batches(chunks):
        start, position = position, position + LOG_OVERHEAD_BYTES + header[1]
        if header[4] > 0:
            yield header
        else:
            payload = payload or b"".join(chunks)
            yield (*header[:4], max(header[4], _newest_record(payload[start:position], header[2] & CODEC_MASK)), *header[5:])


def _newest_record(batch: bytes, codec: int) -> int:
    """Largest timestamp of the records; the base timestamp if they cannot be decoded."""
    fields = HEADER.unpack_from(batch)
    try:
        records = bytes(decompress(codec, batch[HEADER_BYTES:], DEFAULT_MAX_DECOMPRESSED_BYTES))
        return scan_records(records, fields[_RECORD_COUNT], fields[_BASE_TIMESTAMP]).max_timestamp
    except CompressionError, KafkaError:
        return int(fields[_BASE_TIMESTAMP])
