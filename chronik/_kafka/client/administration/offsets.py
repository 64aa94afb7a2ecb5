"""First, last and timed offsets of partitions, from their leaders."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import check_leader
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.gaps import Retained
from chronik._kafka.protocol._generated.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from chronik._kafka.security.rights import on_topic

EARLIEST, LATEST = -2, -1


def list_offsets(client: Client, wanted: Mapping[TopicPartition, int], isolation: int = 0) -> dict[TopicPartition, int]:
    """Offsets by partition. `wanted`: EARLIEST, LATEST, or a time in ms: the first record from then on, -1 if there is none.

    LATEST is the high watermark; with isolation 1 (read_committed) the last stable offset.
    """
    return {tp: one.offset for tp, one in _ask(client, wanted, isolation).items()}


def retained(client: Client, tps: Iterable[TopicPartition]) -> dict[TopicPartition, Retained]:
    """Ask what retention has deleted of these partitions, at their starts or inside."""
    return {tp: Retained.of(one) for tp, one in _ask(client, dict.fromkeys(tps, EARLIEST), include_intact=True).items()}


def _ask(
    client: Client, wanted: Mapping[TopicPartition, int], isolation: int = 0, include_intact: bool = False
) -> dict[TopicPartition, ListOffsetsPartitionResponse]:
    def attempt() -> dict[TopicPartition, ListOffsetsPartitionResponse]:
        found: dict[TopicPartition, ListOffsetsPartitionResponse] = {}
        for node, tps in client.leaders(wanted).items():
            topics: dict[str, ListOffsetsTopic] = {}
            for name, number in tps:
                asked = ListOffsetsPartition(partition_index=number, timestamp=wanted[name, number])
                topics.setdefault(name, ListOffsetsTopic(name=name)).partitions.append(asked)
            request = ListOffsetsRequest(replica_id=-1, isolation_level=isolation, topics=list(topics.values()), include_intact=include_intact)
            answer = client.broker(node, tps).ask(request, ListOffsetsResponse)
            for topic in answer.topics:
                for partition in topic.partitions:
                    needs = client.access.needs(on_topic(topic.name, "describe"))
                    check_leader(partition.error_code, f"offsets of {topic.name}-{partition.partition_index}", needs=needs)
                    found[topic.name, partition.partition_index] = partition
        return found

    return client.retry(attempt)


def offsets_from_time(client: Client, tps: Iterable[TopicPartition], time_ms: int) -> dict[TopicPartition, int]:
    """Offset of the first record at `time_ms` or later; the end of the partition if there is none."""
    found = list_offsets(client, dict.fromkeys(tps, time_ms))
    ends = list_offsets(client, {tp: LATEST for tp, offset in found.items() if offset < 0})
    return found | ends
