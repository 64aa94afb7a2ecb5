"""The one Fetch request of the client. It names topics by id, so an offset of a deleted topic is never used for a new one with the same name."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.errors import check_leader
from chronik._kafka.client.partitions import TopicPartition, by_topic, last_version
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData

READ_COMMITTED = 1


class FetchOptions(NamedTuple):
    """A broker responds when it has `bytes_min`, or after `wait_ms`. The sizes limit a response, but that has at least one batch."""

    wait_ms: int = 500
    partition_bytes: int = 1 << 20
    response_bytes: int = 16 << 20
    bytes_min: int = 1
    isolation: int = READ_COMMITTED


class FetchPosition(NamedTuple):
    topic_id: bytes
    offset: int


class FetchResult(NamedTuple):
    """`partitions` may have errors of their own."""

    partitions: list[tuple[TopicPartition, PartitionData]]
    throttle_ms: int


class Fetch:
    """A request that is on its way to one leader. The first of the `positions` may fill the response."""

    def __init__(self, connection: Connection, positions: Mapping[TopicPartition, FetchPosition], options: FetchOptions) -> None:
        self.connection = connection
        self.positions = positions
        request = FetchRequest(
            max_wait_ms=options.wait_ms, min_bytes=options.bytes_min, max_bytes=options.response_bytes, isolation_level=options.isolation
        )
        for name, numbers in by_topic(positions).items():
            partitions = [
                FetchPartition(partition=number, fetch_offset=positions[name, number].offset, partition_max_bytes=options.partition_bytes)
                for number in numbers
            ]
            request.topics.append(FetchTopic(topic=name, topic_id=positions[name, numbers[0]].topic_id, partitions=partitions))
        self._names = {topic.topic_id: topic.topic for topic in request.topics}
        self._version = connection.version(request, last_version(self._names))
        connection.start(request, self._version)

    def finish(self) -> FetchResult:
        """Wait for the response."""
        answer = self.connection.finish(FetchResponse, self._version)
        check_leader(answer.error_code, "fetch records")
        partitions = []
        for topic in answer.responses:
            name = topic.topic or self._names[topic.topic_id]
            partitions += [((name, one.partition_index), one) for one in topic.partitions]
        return FetchResult(partitions, answer.throttle_time_ms)
