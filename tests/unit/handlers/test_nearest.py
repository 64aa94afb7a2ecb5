"""Which replica serves a Fetch with a rack. This node is 1 in rack a; node 2 is in rack b."""

from dataclasses import replace

import pytest

from broker.metadata.leaders import LeaderTable
from broker.partition.api import ReadResult
from broker.serving.nearest import RETURN_MS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, ReplicaState

AS_FOLLOWER = 77


@pytest.fixture(autouse=True)
def racks(world):
    broker = world.broker
    broker.settings["replica.selector.class"] = "RackAwareReplicaSelector"
    broker.image.brokers[1] = replace(broker.image.brokers[1], rack="a")
    broker.leaders.isr_of = lambda group: (1, 2)
    partition = broker.partitions.get("events", 0)
    partition.redirect = lambda offset, epoch, brokers: ReadResult(ErrorCode.NONE, preferred_replica=min(brokers))
    partition.read_replica = lambda *call: call[-1](ReadResult(ErrorCode.NONE, high_watermark=AS_FOLLOWER))


def fetch(world, rack, version=12, client=None, **more):
    topics = [FetchTopic(topic="events", partitions=[FetchPartition(partition_max_bytes=100)])]
    response = (client or world.client()).call(FetchRequest(topics=topics, rack_id=rack, min_bytes=1, **more), FetchResponse, version)
    return response.responses[0].partitions[0]


@pytest.mark.parametrize("version", [11, 12])
def test_a_client_is_sent_on_without_waiting_also_within_a_session(world, version):
    assert fetch(world, "b", version, max_wait_ms=60_000, session_epoch=0).preferred_read_replica == 2
    assert fetch(world, "b", version, session_id=101, session_epoch=1).preferred_read_replica == 2


def test_a_client_that_comes_back_is_served_until_the_leader_would_know_of_a_dead_follower(world):
    client = world.client()
    for _ in range(2):
        assert fetch(world, "b", client=client).preferred_read_replica == 2
        world.clock.advance(5_000)
        assert fetch(world, "b", client=client).preferred_read_replica == -1
        world.clock.advance(RETURN_MS - 1)
        assert fetch(world, "b", client=client).preferred_read_replica == -1
        world.clock.advance(1)


@pytest.mark.parametrize("reason", ["other rack", "no selector", "out of sync", "older version"])
def test_the_leader_keeps_the_client(world, reason):
    broker = world.broker
    if reason == "no selector":
        broker.settings["replica.selector.class"] = None
    elif reason == "out of sync":
        broker.leaders.isr_of = lambda group: (1,)
    elif reason == "older version":
        broker.image.brokers[2] = replace(broker.image.brokers[2], feature_level=6)
    found = fetch(world, "c" if reason == "other rack" else "b")
    assert (found.error_code, found.preferred_read_replica) == (0, -1)


@pytest.mark.parametrize(
    ("name", "version", "replica"),
    [("librdkafka", "2.0.2", -1), ("confluent-kafka-python", "1.9.2-rdkafka-1.9.2", -1), ("librdkafka", "2.1.0", 2), ("kgo", "1.18.0", 2)],
)
def test_a_client_that_would_stay_with_a_dead_follower_is_not_sent_there(world, name, version, replica):
    client = world.client()
    client.call(ApiVersionsRequest(client_software_name=name, client_software_version=version), ApiVersionsResponse, 3)
    assert fetch(world, "b", client=client).preferred_read_replica == replica


def test_a_follower_serves_its_rack_while_it_is_in_sync(world):
    assert fetch(world, "a").high_watermark == AS_FOLLOWER
    world.broker.leaders.isr_of = lambda group: (2,)
    assert fetch(world, "a").high_watermark != AS_FOLLOWER


@pytest.mark.parametrize("version", [4, 11, 12, 15, 18])
@pytest.mark.parametrize(("replica_id", "is_served"), [(-2, True), (-1, False), (2, False)])
def test_a_follower_serves_the_debugging_replica_id_without_a_rack(world, version, replica_id, is_served):
    topic_id = world.broker.image.topics["events"].topic_id
    topics = [FetchTopic(topic="events", topic_id=topic_id, partitions=[FetchPartition(partition_max_bytes=100)])]
    replica = {"replica_state": ReplicaState(replica_id=replica_id), "cluster_id": "first tag"} if version >= 15 else {"replica_id": replica_id}
    found = world.client().call(FetchRequest(topics=topics, **replica), FetchResponse, version).responses[0].partitions[0]
    assert (found.high_watermark == AS_FOLLOWER) == is_served


@pytest.mark.parametrize("rack", "ab")
def test_acls_apply(world, rack):
    world.enforce()
    assert fetch(world, rack).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED


@pytest.mark.parametrize(("epoch", "back"), [(3, 2), (4, -1)])
def test_a_cut_off_node_names_the_leader_that_has_sent_the_client(world, epoch, back):
    leaders = world.broker.leaders = LeaderTable(1)
    leaders.set(world.broker.image.partition("events", 2).group_id, 3, 2)
    leaders.node_silent(2)
    topics = [FetchTopic(topic="events", partitions=[FetchPartition(partition=2, current_leader_epoch=epoch)])]
    found = world.client().call(FetchRequest(topics=topics, rack_id="a"), FetchResponse, 12).responses[0].partitions[0]
    assert (found.error_code, found.preferred_read_replica) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, back)
