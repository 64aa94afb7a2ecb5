"""The addresses that clients get for the brokers, and the spellings of their own."""

import pytest
from msgspec import structs

from broker.metadata.advertised import ClientHosts, own_address
from broker.metadata.image import BrokerImage
from broker.security.acls import Rights
from chronik._base.address import canonical_host
from chronik._kafka.protocol._generated.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from chronik._kafka.security.acls import Operation, Permission, Resource
from cli.config import load, node_config
from tests.unit.handlers.fakes import World
from tests.unit.security.support import acl, rules


def brokers(*raft_hosts):
    return {number: BrokerImage(number, "", 9092, f"{host}:9093") for number, host in enumerate(raft_hosts, 1)}


@pytest.mark.parametrize(
    ("raft_hosts", "used", "expected"),
    [
        (["a", "b", "[fd00::3]"], "10.0.0.1", ["a", "b", "fd00::3"]),
        (["a", "a", "b", "b"], "127.0.0.1", ["a", "a", "b", "b"]),
        (["container"], "10.0.0.1", ["10.0.0.1"]),
        (["127.0.0.1", "127.0.0.1"], "10.0.0.1", ["10.0.0.1", "10.0.0.1"]),
        (["localhost", "127.0.0.1"], "10.0.0.1", ["10.0.0.1", "10.0.0.1"]),
        (["127.0.0.2", "127.0.0.3"], "127.0.0.2", ["127.0.0.2", "127.0.0.3"]),
    ],
)
def test_every_broker_reports_the_same_default_hosts(raft_hosts, used, expected):
    known = brokers(*raft_hosts)
    for answering in known:
        assert [ClientHosts(known, answering).of(one, used) for one in known.values()] == expected


def test_a_broker_with_a_host_does_not_lend_its_address_to_another():
    known = {**brokers("a", "b"), 1: BrokerImage(1, "public", 9092, "a:9093")}
    assert [ClientHosts(known, 1).of(one, "10.0.0.1") for one in known.values()] == ["public", "b"]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, ("", 9092)),
        ({"kafka_host": "::"}, ("", 9092)),
        ({"advertised_host": "public", "advertised_port": 30092, "kafka_host": "10.1.0.1"}, ("public", 30092)),
        ({"kafka_host": "10.1.0.1"}, ("10.1.0.1", 9092)),
        ({"kafka_host": "10.1.0.1", "cluster.node_addr": "10.1.0.1:9093"}, ("", 9092)),
        ({"kafka_host": "10.1.0.1", "kafka_tls.cert_file": "certificate"}, ("", 9092)),
    ],
)
def test_registered_address(changes, expected):
    assert own_address(node_config(load({"cluster.advertised_node_addr": "a:9093", **changes}, {}, None))) == expected


@pytest.mark.parametrize(
    ("request_", "response"), [(MetadataRequest(topics=[]), MetadataResponse), (DescribeClusterRequest(), DescribeClusterResponse)]
)
def test_responses_follow_a_cluster_that_grows_and_moves(request_, response):
    world = World()
    client = world.client()
    for raft_hosts, expected in (("a", ["10.0.0.1"]), ("ab", ["a", "b"]), ("ac", ["a", "c"])):
        world.broker.change_image(brokers=brokers(*raft_hosts))
        assert [one.host for one in client.call(request_, response, 1).brokers] == expected


def test_a_leader_hint_names_the_leaders_machine():
    world = World()
    world.broker.add_topic("events", 1, elsewhere=[0])
    world.broker.change_image(brokers=brokers("a", "b"))
    topic = FetchTopic(topic_id=world.broker.image.topics["events"].topic_id, partitions=[FetchPartition(partition=0)])
    found = world.client().call(FetchRequest(topics=[topic]), FetchResponse, 16)
    assert [(one.node_id, one.host) for one in found.node_endpoints] == [(2, "b")]


@pytest.mark.parametrize(
    ("typed", "peer"),
    [
        ("0:0:0:0:0:0:0:1", "::1"),
        ("[::1]", "::1"),
        ("FD00:0::00A", "fd00::a"),
        ("fe80:0:0:0:0:0:0:1%2", "fe80::1%eth0"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
        ("10.0.0.1", "::ffff:10.0.0.1"),
    ],
)
def test_an_acl_matches_every_spelling_of_its_host(typed, peer):
    found = rules(acl("ann", "events"), structs.replace(acl("ann", "events", permission=Permission.DENY), host=typed))
    assert not Rights(found, "ann", canonical_host(peer)).may(Operation.WRITE, Resource.TOPIC, "events")
    assert Rights(found, "ann", "::2").may(Operation.WRITE, Resource.TOPIC, "events")
