"""One Fetch of a consumer from one leader, and its records."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.settings import ConsumerSettings
from chronik._kafka.client.errors import RefusedError, check
from chronik._kafka.client.partitions import TopicPartition, by_topic
from chronik._kafka.committed import committed_records, size_in_memory
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData
from chronik._kafka.records.reader import Record, RecordError

TOPIC_IDS_VERSION = 13
"""First version of Fetch with ids. A position of a deleted topic can then not be used for a new one with the same name."""
PARTITION_BYTES = 1 << 20
MEMORY_BYTES = 16 << 20
"""The rest of a response that unpacks to more is fetched again."""


class Asked(NamedTuple):
    topic_id: bytes
    offset: int


class Piece(NamedTuple):
    next_offset: int
    records: list[Record]


class Fetched(NamedTuple):
    pieces: dict[TopicPartition, Piece | Exception]
    throttle_ms: int


def fetch(
    client: Client, node: int, address: tuple[str, int], asked: Mapping[TopicPartition, Asked], settings: ConsumerSettings, wait_ms: int
) -> Fetched:
    """One attempt. The first partitions of `asked` may fill the response."""
    topics = []
    for name, numbers in by_topic(asked).items():
        partitions = [FetchPartition(partition=one, fetch_offset=asked[name, one].offset, partition_max_bytes=PARTITION_BYTES) for one in numbers]
        topics.append(FetchTopic(topic=name, topic_id=asked[name, numbers[0]].topic_id, partitions=partitions))
    request = FetchRequest(
        max_wait_ms=wait_ms, min_bytes=settings.fetch_bytes_min, max_bytes=settings.fetch_bytes_max, isolation_level=settings.isolation, topics=topics
    )
    client.brokers[node] = address
    answer = client.broker(node).ask(request, FetchResponse, TOPIC_IDS_VERSION)
    check(answer.error_code, "fetch records")
    names = {one.topic_id: one.topic for one in topics}
    pieces: dict[TopicPartition, Piece | Exception] = {}
    left_bytes = MEMORY_BYTES
    for topic in answer.responses:
        for found in topic.partitions:
            tp = topic.topic or names[topic.topic_id], found.partition_index
            if found.error_code:
                pieces[tp] = RefusedError(f"records of {tp[0]}-{tp[1]}", found.error_code)
            elif left_bytes > 0:
                piece = _unpack(tp, found, asked[tp].offset, left_bytes)
                pieces[tp] = piece
                left_bytes -= sum(map(size_in_memory, piece.records)) if isinstance(piece, Piece) else 0
    return Fetched(pieces, answer.throttle_time_ms)


def _unpack(tp: TopicPartition, found: PartitionData, offset: int, bytes_max: int) -> Piece | RecordError:
    """An error only if the first batch is unreadable, so that the records before such a batch arrive."""
    try:
        return Piece(*committed_records(found, offset, bytes_max))
    except RecordError as error:
        if bytes_max:
            return _unpack(tp, found, offset, 0)
        return RecordError(f"the batch at offset {offset} of {tp[0]}-{tp[1]} cannot be read: {error}; set a position after it")
