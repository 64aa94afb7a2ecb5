"""ListOffsets (key 2)."""

from __future__ import annotations

import pytest

from broker.handlers.list_offsets import LOOKUPS_MAX
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic
from tests.unit.handlers.fakes import World, batch, decode_answer


def ask(*timestamps: int, partition: int = 0, topic: str = "events") -> ListOffsetsRequest:
    parts = [ListOffsetsPartition(partition_index=partition, timestamp=one) for one in timestamps]
    return ListOffsetsRequest(replica_id=-1, topics=[ListOffsetsTopic(name=topic, partitions=parts)])


@pytest.mark.parametrize("version", range(1, 12))
def test_returns_earliest_and_latest_offset(world: World, version: int) -> None:
    partition = world.broker.partitions.get("events", 0)
    partition.append(memoryview(bytearray(batch())), 1, lambda result: None)
    response = world.client().call(ask(-1, -2), ListOffsetsResponse, version)
    latest, earliest = response.topics[0].partitions
    assert (latest.offset, earliest.offset) == (1, 0)
    assert latest.leader_epoch == (3 if version >= 4 else -1)


@pytest.mark.parametrize(
    ("version", "timestamp", "code"), [(6, -3, 35), (7, -4, 35), (8, -5, 35), (10, -6, 35), (11, -7, 35), (11, -6, 0), (9, -5, 0)]
)
def test_special_timestamps_are_accepted_from_their_version_on(world: World, version: int, timestamp: int, code: int) -> None:
    response = world.client().call(ask(timestamp), ListOffsetsResponse, version)
    assert response.topics[0].partitions[0].error_code == code


def test_an_offset_by_time_is_read_from_disk(world: World) -> None:
    client = world.client()
    sent = client.send(2, 7, ask(50, -1).encode(7))
    assert client.answers() == []
    world.broker.partitions.get("events", 0).disk.pop()()
    response = decode_answer(client.answers()[0], sent, ListOffsetsResponse, 7)
    assert [(one.timestamp, one.offset) for one in response.topics[0].partitions] == [(77, 0), (-1, 0)]


def test_unknown_partitions_and_other_leaders_are_errors(world: World) -> None:
    client = world.client()
    for partition, topic, code in ((2, "events", 6), (9, "events", 3), (0, "nope", 3)):
        response = client.call(ask(-1, partition=partition, topic=topic), ListOffsetsResponse, 7)
        assert response.topics[0].partitions[0].error_code == code
    assert client.call(ListOffsetsRequest(topics=[]), ListOffsetsResponse, 7).topics == []


@pytest.mark.parametrize(("version", "code"), [(4, ErrorCode.LEADER_NOT_AVAILABLE), (5, ErrorCode.OFFSET_NOT_AVAILABLE)])
def test_a_new_leader_returns_a_retriable_error(world: World, version: int, code: ErrorCode, monkeypatch: pytest.MonkeyPatch) -> None:
    """KIP-207: clients know OFFSET_NOT_AVAILABLE from v5 on."""
    partition = world.broker.partitions.get("events", 0)
    monkeypatch.setattr(partition, "list_offset", lambda *asked: asked[-1](ErrorCode.OFFSET_NOT_AVAILABLE, -1, -1, -1))
    answer = world.client().call(ask(-1), ListOffsetsResponse, version).topics[0].partitions[0]
    assert (answer.error_code, answer.offset) == (code, -1)


def test_an_encoding_error_after_a_disk_read_fails_the_request(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    client = world.client()
    sent = client.send(2, 7, ask(50).encode(7))
    monkeypatch.setattr(ListOffsetsResponse, "encode", lambda *_: 1 // 0)
    world.broker.partitions.get("events", 0).disk.pop()()
    monkeypatch.undo()
    assert client.answers() or client.transport.closing, f"request {sent} has no response"


def test_lookups_by_time_do_not_fill_the_queue_of_the_disk(world: World) -> None:
    """All clients share it, and a request can name hundreds of partitions."""
    world.broker.add_topic("wide", 50)
    partitions = [world.broker.partitions.get("wide", index) for index in range(50)]
    asked = [ListOffsetsPartition(partition_index=index, timestamp=5) for index in range(50)]
    client = world.client()
    sent = client.send(2, 7, ListOffsetsRequest(topics=[ListOffsetsTopic(name="wide", partitions=asked)]).encode(7))
    while reads := [partition.disk for partition in partitions if partition.disk]:
        assert len(reads) <= LOOKUPS_MAX and not client.answers()
        reads[0].pop()()
    response = decode_answer(client.answers()[0], sent, ListOffsetsResponse, 7)
    assert [one.offset for one in response.topics[0].partitions] == [0] * 50
