"""DeleteRecords (key 21)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from tests.unit.handlers.fakes import World, batch


def build_request(*wanted: tuple[str, int, int]) -> DeleteRecordsRequest:
    topics = [
        DeleteRecordsTopic(name=name, partitions=[DeleteRecordsPartition(partition_index=index, offset=offset)]) for name, index, offset in wanted
    ]
    return DeleteRecordsRequest(topics=topics, timeout_ms=1000)


@pytest.mark.parametrize("version", range(3))
async def test_each_partition_has_its_own_result(world: World, version: int) -> None:
    world.broker.add_topic("keys", 1, {"cleanup.policy": "compact"})
    for _ in range(5):
        world.broker.partitions.get("events", 0).append(memoryview(bytearray(batch())), 1, lambda result: None)
    request = build_request(("events", 0, 3), ("events", 1, 1), ("events", 2, 0), ("events", 7, 0), ("nope", 0, 0), ("keys", 0, 0), ("events", 0, -1))
    response = await world.client().acall(request, DeleteRecordsResponse, version)
    told = [(topic.partitions[0].error_code, topic.partitions[0].low_watermark) for topic in response.topics]
    assert told == [
        (0, 3),
        (ErrorCode.OFFSET_OUT_OF_RANGE, -1),
        (ErrorCode.NOT_LEADER_OR_FOLLOWER, -1),
        (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, -1),
        (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, -1),
        (ErrorCode.POLICY_VIOLATION, -1),
        (0, 5),
    ]


async def test_an_unconfirmed_deletion_times_out(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(type(world.broker.partitions.get("events", 0)), "advance_log_start", lambda self, offset, done: None)
    monkeypatch.setattr("broker.handlers.delete_records.TIMEOUT_MS_MIN", 1)
    request = build_request(("events", 0, 0))
    request.timeout_ms = 1
    response = await world.client().acall(request, DeleteRecordsResponse, 2)
    assert response.topics[0].partitions[0].error_code == ErrorCode.REQUEST_TIMED_OUT
