"""What Fetch and ListOffsets tell a consumer of the gaps in a thinned partition. Offsets 1 to 3 and 5 to 7 are deleted."""

from functools import partial

import pytest

from broker.partition.kept import Kept
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from chronik._kafka.protocol._generated.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic

EARLIEST, LATEST = -2, -1
ASKING = b"billing-chronik-report-gaps"


@pytest.fixture(autouse=True)
def partition(world):
    found = world.broker.partitions.get("events", 0)
    found.batches = [b"x" * 70] * 12
    found.commit()
    found.kept = Kept.of(1, 8, [0, 1, 4, 5])
    return found


def connect(world, client_id):
    client = world.client()
    client.frame = partial(client.frame, client_id=client_id)
    client.connection.software = "librdkafka", "2.16.0"
    return client


def is_told(client, offset):
    topics = [FetchTopic(topic="events", partitions=[FetchPartition(fetch_offset=offset, partition_max_bytes=100)])]
    response = client.call(FetchRequest(topics=topics), FetchResponse, 12)
    return {ErrorCode.NONE: False, ErrorCode.OFFSET_OUT_OF_RANGE: True}[response.responses[0].partitions[0].error_code]


def listed(client, timestamp, **more):
    topics = [ListOffsetsTopic(name="events", partitions=[ListOffsetsPartition(timestamp=timestamp, current_leader_epoch=-1)])]
    return client.call(ListOffsetsRequest(topics=topics, **more), ListOffsetsResponse, 6).topics[0].partitions[0]


@pytest.mark.parametrize("offset", range(10))
@pytest.mark.parametrize(("client_id", "start"), [(b"billing", 0), (None, 0), (ASKING, 8)])
def test_the_log_begins_after_the_gaps_only_for_a_consumer_that_asks(world, client_id, start, offset):
    client = connect(world, client_id)
    for _ in range(2):
        assert is_told(client, offset) == (offset < start)
        assert [listed(client, which).offset for which in (LATEST, EARLIEST)] == [12, start]


def test_the_intact_offset_is_only_for_those_who_ask(world):
    client = world.client()
    assert [listed(client, EARLIEST, include_intact=asks).intact_offset for asks in (False, True)] == [-1, 8]
