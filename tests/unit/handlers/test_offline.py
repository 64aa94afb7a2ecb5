"""Responses name the brokers that are down as offline."""

from types import SimpleNamespace

import pytest

from broker.serving.nearest import nearest_reads
from broker.settings.broker import REPLICA_SELECTOR
from chronik._kafka.protocol._generated.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from chronik._kafka.protocol._generated.describe_topic_partitions import DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from tests.unit.handlers.fakes import World


def check_responses(client, online, offline):
    client.connection.software = "apache-kafka-java", "4.4.0"
    metadata = client.call(MetadataRequest(topics=None), MetadataResponse, 13)
    assert [one.node_id for one in metadata.brokers] == online
    assert [one.broker_id for one in client.call(DescribeClusterRequest(), DescribeClusterResponse, 2).brokers] == online
    everyone = client.call(DescribeClusterRequest(include_fenced_brokers=True), DescribeClusterResponse, 2).brokers
    assert [one.broker_id for one in everyone if one.is_fenced] == offline
    for response in metadata, client.call(DescribeTopicPartitionsRequest(cursor=None), DescribeTopicPartitionsResponse, 0):
        partition = response.topics[0].partitions[0]
        assert (partition.replica_nodes, partition.offline_replicas) == ([1, 2], offline)


def test_a_broker_is_offline_while_it_is_down():
    world = World()
    world.broker.add_topic("events")
    for online, offline in ([1, 2], []), ([1], [2]), ([1, 2], []):
        world.broker.administration.running = frozenset(online)
        check_responses(world.client(), online, offline)


def test_an_unreachable_broker_is_listed_while_it_leads():
    world = World()
    world.broker.add_topic("events", elsewhere=[0])
    world.broker.administration.running = frozenset({1})
    check_responses(world.client(), [1, 2], [])


@pytest.mark.interpreted("passes a stand-in for a request")
def test_no_consumer_is_sent_to_a_follower_that_has_just_stopped():
    world = World()
    world.broker.settings = {REPLICA_SELECTOR: "RackAwareReplicaSelector"}
    request = SimpleNamespace(connection=world.client().connection)
    assert nearest_reads(world.services, request, "b") is not None
    world.broker.administration.running = frozenset({1})
    assert nearest_reads(world.services, request, "b") is None
