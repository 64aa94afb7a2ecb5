"""Chooses the partition of each record, as Kafka's Java client does. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from struct import unpack_from
from zlib import crc32

from chronik._kafka.client.connection.metadata import TopicMetadata
from chronik._kafka.records.reader import Record


def murmur2(data: bytes) -> int:
    """The hash by which Kafka's Java clients choose the partition of a key."""
    mask, factor = 0xFFFFFFFF, 0x5BD1E995
    length = len(data)
    found = 0x9747B28C ^ length
    whole = length & ~3
    for plain in unpack_from(f"<{length >> 2}I", data):
        word = plain * factor & mask
        found = (found * factor ^ (word ^ word >> 24) * factor) & mask
    if length > whole:
        found = (found ^ int.from_bytes(data[whole:], "little")) * factor & mask
    found = (found ^ found >> 13) * factor & mask
    return found ^ found >> 15


KEY_HASHES: Mapping[str, Callable[[bytes], int]] = {"murmur2": lambda key: murmur2(key) & 0x7FFFFFFF, "crc32": crc32}
"""By partitioner: that of Kafka's Java client, and librdkafka's default."""


def partition_of(key: bytes, count: int) -> int:
    return (murmur2(key) & 0x7FFFFFFF) % count


def choose_partitions(topic: TopicMetadata, records: Sequence[Record], given: Sequence[int | None], turn: int) -> list[int]:
    """`given`: a partition or None for each record. Records without a key stay together, in the partition with a leader whose `turn` it is."""
    count = len(topic.partitions)
    keyless = turn % count
    if keyless not in topic.leaders and topic.leaders:
        keyless = sorted(topic.leaders)[turn % len(topic.leaders)]
    chosen = []
    for record, number in zip(records, given, strict=True):
        if number is None:
            number = keyless if record.key is None else partition_of(record.key, count)
        chosen.append(number)
    return chosen
