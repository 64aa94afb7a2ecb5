"""The requests that wait until the node's leases are confirmed. `tests.simulation.firewall` shows what they would be told otherwise."""

import pytest

from broker.node.apis import SERVED_APIS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchResponse
from chronik._kafka.protocol.api_keys import ApiKey
from tests.unit.handlers.fakes import decode_answer
from tests.unit.handlers.fetching import flat, put, request


@pytest.fixture
def partition(world):
    world.broker.add_topic("watched", 1)
    partition = world.broker.partitions.get("watched", 0)
    put(partition, b"a")
    return partition


def test_no_api_that_waits_is_pipelined():
    """A later request of the connection would overtake it."""
    waiting = [api for api in SERVED_APIS.values() if api.reads_leaders]
    assert {ApiKey.LIST_OFFSETS, ApiKey.OFFSET_FETCH} <= {api.key for api in waiting}
    assert not any(api.pipelined for api in waiting)


@pytest.mark.parametrize(("offset", "wait_ms", "is_first"), [(0, 500, True), (0, 0, False), (7, 500, False)])
def test_a_fetch_that_tells_the_end_waits_and_then_finds_the_lease_gone(world, partition, offset, wait_ms, is_first):
    client, partitions = world.client(), world.broker.partitions
    if not is_first:
        client.call(request(("watched", 0, 0)), FetchResponse, 12)
    partitions.leases.is_held = True
    sent = client.send(1, 12, request(("watched", 0, offset), max_wait_ms=wait_ms).encode(12))
    assert not client.answers()
    partition.leads = False
    partitions.lost_leases += 1
    partitions.leases.release()
    response = decode_answer(*client.answers(), sent, FetchResponse, 12)
    assert [error for _, _, error, _ in flat(response)] == [ErrorCode.NOT_LEADER_OR_FOLLOWER]


def test_a_consumer_gets_further_records_without_waiting(world, partition):
    client = world.client()
    client.call(request(("watched", 0, 0)), FetchResponse, 12)
    world.broker.partitions.leases.is_held = True
    put(partition, b"b")
    ((_, _, error, records),) = flat(client.call(request(("watched", 0, 1), max_wait_ms=500), FetchResponse, 12))
    assert records and not error
