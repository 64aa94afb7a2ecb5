"""Fetch requests, and records for them to find."""

from __future__ import annotations

from typing import Any

from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from tests.unit.handlers.fakes import FakePartition, World, batch


def request(*parts: tuple[str, int, int], **fields: Any) -> FetchRequest:
    limit = fields.pop("partition_max_bytes", 1 << 20)
    epoch = fields.pop("current_leader_epoch", -1)
    topics = [
        FetchTopic(
            topic=name,
            topic_id=name.encode().ljust(16, b"\0"),
            partitions=[FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=limit, current_leader_epoch=epoch)],
        )
        for name, index, offset in parts
    ]
    return FetchRequest(**{"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 24, "session_epoch": -1, "topics": topics, **fields})


def flat(response: FetchResponse) -> list[tuple[str, int, int, bytes]]:
    return [
        (topic.topic or topic.topic_id.rstrip(b"\0").decode(), one.partition_index, one.error_code, bytes(one.records or b""))
        for topic in response.responses
        for one in topic.partitions
    ]


def log(world: World, index: int = 0) -> FakePartition:
    found = world.broker.partitions.get("events", index)
    assert found is not None
    return found


def put(partition: FakePartition, *values: bytes) -> list[bytes]:
    for value in values:
        partition.append(memoryview(bytearray(batch(value))), 1, lambda result: None)
    return partition.batches[-len(values) :]
