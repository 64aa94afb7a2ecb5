"""Fetches for a consumer in a group, and unpacks the records within a bound of memory."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import Fetch, FetchOptions, FetchPosition
from chronik._kafka.client.errors import LeaderRefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.committed import DamagedBatchError, committed_records, size_in_memory
from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.records.reader import Record
from chronik._kafka.security.rights import on_topic

MEMORY_BYTES = 16 << 20
"""The rest of a response that unpacks to more is fetched again."""


class PartitionRecords(NamedTuple):
    next_offset: int
    records: list[Record]


class Fetched(NamedTuple):
    partitions: dict[TopicPartition, PartitionRecords | Exception]
    throttle_ms: int


def fetch_records(client: Client, node: int, positions: Mapping[TopicPartition, FetchPosition], options: FetchOptions) -> Fetched:
    """One attempt."""
    result = Fetch(client.broker(node, positions), positions, options).finish()
    partitions: dict[TopicPartition, PartitionRecords | Exception] = {}
    left_bytes = MEMORY_BYTES
    for tp, found in result.partitions:
        if found.error_code:
            partitions[tp] = LeaderRefusedError(f"records of {tp[0]}-{tp[1]}", found.error_code, needs=client.access.needs(on_topic(tp[0], "read")))
        elif left_bytes > 0:
            unpacked = _unpack(tp, found, positions[tp].offset, left_bytes)
            partitions[tp] = unpacked
            left_bytes -= sum(map(size_in_memory, unpacked.records)) if isinstance(unpacked, PartitionRecords) else 0
    return Fetched(partitions, result.throttle_ms)


def _unpack(tp: TopicPartition, found: PartitionData, offset: int, bytes_max: int) -> PartitionRecords | DamagedBatchError:
    """An error only if the first batch is unreadable, so that the records before such a batch arrive."""
    try:
        return PartitionRecords(*committed_records(found, offset, bytes_max))
    except DamagedBatchError as error:
        error.args = (f"topic {tp[0]}: {error}; set a position after it",)
        return error
