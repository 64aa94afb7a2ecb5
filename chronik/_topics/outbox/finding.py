"""Looks for a batch in a partition's log, when the broker's memory of its producer cannot say whether it is there."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from chronik._kafka.client.administration.offsets import LATEST, list_offsets, retained
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import FetchOptions
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.client.errors import UnreachableError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.protocol.primitives import Buffer
from chronik._kafka.records.batch import HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES

_UNCOMMITTED = FetchOptions(wait_ms=2000, partition_bytes=4 << 20, isolation=0)


class _Header(NamedTuple):
    producer: tuple[int, int]
    base_offset: int
    next_offset: int
    records: int


def find_batch(client: Client, tp: TopicPartition, floor: int, producer: tuple[int, int]) -> bool | None:
    """Whether the partition has a batch of this producer id and epoch at `floor` or later.

    None: records are gone where it may have been. The leader knows what retention has deleted, but compaction shows only as a gap.
    """
    left = retained(client, [tp])[tp]
    end = list_offsets(client, {tp: LATEST})[tp]
    offset = max(floor, left.log_start_offset)
    has_gap = bool(left.gone_from(floor))
    with Fetcher(client, _UNCOMMITTED) as fetcher:
        while offset < end:
            batches = [one for _, found in fetcher.fetch({tp: offset}) for one in _batches(found.records or b"")]
            if not batches:
                raise UnreachableError(f"the records of {tp[0]}-{tp[1]} from offset {offset} have not arrived")
            for batch in batches:
                if batch.producer == producer:
                    return True
                has_gap = has_gap or batch.base_offset > offset or batch.records == 0
                offset = batch.next_offset
    return None if has_gap else False


def _batches(records: Buffer) -> Iterator[_Header]:
    position = 0
    while position + HEADER_BYTES <= len(records):
        base_offset, length, _, _, _, _, last_delta, _, _, producer_id, epoch, _, count = HEADER.unpack_from(records, position)
        yield _Header((producer_id, epoch), base_offset, base_offset + last_delta + 1, count)
        position += LOG_OVERHEAD_BYTES + length
