"""Reads ranges of offsets of one topic, like a read_committed consumer."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import FetchOptions
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.committed import DamagedBatchError, OnDamage, committed_batches
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import OpenBatch, Record, RecordError
from gateway.console.sieve import Sieve, Skipped, sift
from gateway.node import Refused

Ranges = Mapping[int, range]
"""Offsets, by partition."""

WAIT_MS = 100
RESPONSE_BYTES = 1 << 20
SIFT_RECORDS_MIN = 3
"""Smaller batches are parsed faster than sifted."""
BYTES_PER_OFFSET = 512
"""A guess that keeps the fetches for short ranges small. A broker returns at least one batch."""


def read_ranges(
    client: Client, topic: str, ranges: Ranges, on_damage: OnDamage, sieve: Sieve | None = None
) -> Iterator[tuple[int, Record | Skipped]]:
    """Yields (partition, record). Each partition keeps its order."""
    partition_bytes = BYTES_PER_OFFSET * max(map(len, ranges.values()), default=0)
    with Fetcher(client, FetchOptions(WAIT_MS, min(max(partition_bytes, 16 << 10), RESPONSE_BYTES), RESPONSE_BYTES)) as fetcher:
        yield from _read(fetcher, topic, ranges, sieve, client.seconds, on_damage)


def _read(
    fetcher: Fetcher, topic: str, ranges: Ranges, sieve: Sieve | None, patience_s: float, on_damage: OnDamage
) -> Iterator[tuple[int, Record | Skipped]]:
    offsets = {(topic, number): span.start for number, span in ranges.items() if span}
    progress_s = time.monotonic()
    while offsets:
        if time.monotonic() > progress_s + patience_s:
            raise Refused("unavailable", f"no broker returns the records of {topic}", "a quota may be exceeded; try again")
        for place, found in fetcher.fetch(offsets):
            number, offset = place[1], offsets.pop(place)
            span = ranges[number]
            if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                nearest = fetcher.nearest(place, offset)
                following = nearest if nearest > offset else span.stop
            elif 0 <= found.last_stable_offset <= offset:
                following = span.stop
            else:
                following = offset
                for next_offset, batch in committed_batches(found):
                    if batch is not None and next_offset > following:
                        try:
                            yield from ((number, one) for one in _select(OpenBatch(batch), range(following, span.stop), sieve))
                        except RecordError as reason:
                            on_damage(DamagedBatchError(number, batch, reason))
                    following = max(following, next_offset)
                    if following >= span.stop:
                        break
            if following > offset:
                progress_s = time.monotonic()
            if following < span.stop:
                offsets[place] = following


def _select(batch: OpenBatch, span: range, sieve: Sieve | None) -> Iterator[Record | Skipped]:
    if batch.count < SIFT_RECORDS_MIN:
        return (record for record in batch if record.offset in span)
    return sift(batch, span, sieve)


def read_one(client: Client, topic: str, partition: int, offset: int) -> Record:
    damaged: list[DamagedBatchError] = []
    for _, record in read_ranges(client, topic, {partition: range(offset, offset + 1)}, damaged.append):
        if isinstance(record, Record):
            return record
    if damaged:
        raise damaged[0]
    raise Refused("not_found", f"{topic}-{partition} has no record at offset {offset}", "retention or compaction may have deleted it")
