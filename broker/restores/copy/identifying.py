"""Writes the ids of records into their batch before it gets other offsets, because an id without a header is derived from the offset. Pure."""

from __future__ import annotations

from itertools import pairwise

from broker.partition.cleaning.compaction import batches_of, with_records
from chronik._jobs.record_ids import identified
from chronik._kafka.records.batch import CONTROL_BIT, HEADER
from chronik._kafka.records.builder import varint
from chronik._kafka.records.reader import OpenBatch, Record
from chronik._kafka.records.record_scan import record_positions
from wal.entry import Buffer

BASE_TIMESTAMP = 7
_MAX_TIMESTAMP = 8
"""Places in the tuple of HEADER."""


def with_ids(whole: Buffer, topic: str, partition: int) -> Buffer:
    """Return the batch with an id in the headers of each record. Everything else stays, also the offsets and the producer's sequence."""
    view = memoryview(whole)
    batch = next(batches_of(view, 0))
    if batch.attributes & CONTROL_BIT:
        return whole
    try:
        opened = OpenBatch(view)
        places = pairwise(record_positions(opened.data, opened.count))
        records = b"".join(_with_id(opened, start, stop, record, topic, partition) for (start, stop), record in zip(places, opened, strict=True))
    except ValueError, IndexError:  # no handler could read its records either
        return whole
    if len(records) == len(opened.data):
        return whole
    fields = HEADER.unpack_from(view)
    return with_records(view, batch, records, opened.count, fields[_MAX_TIMESTAMP] - fields[BASE_TIMESTAMP])


def _with_id(opened: OpenBatch, start: int, stop: int, record: Record, topic: str, partition: int) -> bytes:
    """The header is added at the end, where it outweighs an empty one."""
    data = opened.data
    changed = identified(record, topic, partition)
    if changed is record:
        return data[start:stop]
    name, content = changed.headers[-1]
    header = _sized(name.encode()) + _sized(content or b"")
    fields, count, headers = opened.headers_at(start)
    return _sized(data[fields:count] + varint(len(record.headers) + 1) + data[headers:stop] + header)


def _sized(data: bytes) -> bytes:
    return varint(len(data)) + data
