"""What Fetch and ListOffsets tell a consumer of the gaps in a thinned partition. Offsets 1 to 3 and 5 to 7 are deleted."""

import pytest

from broker.partition.kept import Kept
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from chronik._kafka.protocol._generated.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic

EARLIEST, LATEST = -2, -1


@pytest.fixture(autouse=True)
def partition(world):
    found = world.broker.partitions.get("events", 0)
    found.batches = [b"x" * 70] * 12
    found.commit()
    found.kept = Kept.of(1, 8, [0, 1, 4, 5])
    return found


def connect(world, software="librdkafka"):
    client = world.client()
    client.connection.software = software, "2.16.0"
    return client


def is_told(client, offset):
    topics = [FetchTopic(topic="events", partitions=[FetchPartition(fetch_offset=offset, partition_max_bytes=100)])]
    response = client.call(FetchRequest(topics=topics), FetchResponse, 12)
    return {ErrorCode.NONE: False, ErrorCode.OFFSET_OUT_OF_RANGE: True}[response.responses[0].partitions[0].error_code]


def listed(client, timestamp, **more):
    topics = [ListOffsetsTopic(name="events", partitions=[ListOffsetsPartition(timestamp=timestamp, current_leader_epoch=-1)])]
    return client.call(ListOffsetsRequest(topics=topics, **more), ListOffsetsResponse, 6).topics[0].partitions[0]


@pytest.mark.parametrize("offset", range(10))
def test_a_consumer_that_would_pass_a_gap_is_told_once(world, offset):
    client = connect(world)
    assert [is_told(client, offset), is_told(client, offset)] == [0 < offset < 8, False]
    assert listed(client, LATEST).offset == 12


@pytest.mark.parametrize(("reset", "true_offset"), [(EARLIEST, 0), (LATEST, 12)])
def test_its_reset_leaves_it_where_it_is(world, reset, true_offset):
    client = connect(world)
    assert is_told(client, 2)
    assert listed(connect(world), reset).offset == true_offset
    assert [listed(client, reset).offset, listed(client, reset).offset] == [2, true_offset]
    assert not any(is_told(client, offset) for offset in (2, 5, 8))


def test_a_consumer_that_begins_at_the_start_is_told_only_of_later_thinning(world, partition):
    client = connect(world)
    assert not any(is_told(client, offset) for offset in (0, 1, 5, 8))
    partition.kept = Kept.of(2, 10, [0, 1, 4, 5])
    assert is_told(client, 8)


@pytest.mark.parametrize("software", ["", "sarama", "kgo", "chronik"])
def test_other_clients_pass_gaps(world, software):
    assert not is_told(connect(world, software), 2)


def test_the_intact_offset_is_only_for_those_who_ask(world):
    client = world.client()
    assert [listed(client, EARLIEST, include_intact=asks).intact_offset for asks in (False, True)] == [-1, 8]
