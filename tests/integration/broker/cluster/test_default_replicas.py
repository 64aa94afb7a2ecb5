"""Topics that name no replication factor, on real nodes without a Kafka setting, and with clients that have none either."""

import asyncio
import json

import aiokafka
import confluent_kafka
import confluent_kafka.admin
import kafka
import pytest

import chronik
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow


def unconfigured(directory):
    cluster = ProcessCluster(directory, 3)
    for node in cluster.nodes.values():
        del node.environment["CHRONIK_KAFKA__DEFAULT_REPLICATION_FACTOR"]
    return cluster


def replicas_in_sync(node):
    """The numbers of replicas and of those in sync, by topic."""
    found = {}
    for one in json.loads(node.get("/admin/cluster/partitions")[1]):
        if one["topic"] != "__meta":
            found.setdefault(one["topic"], set()).add((len(one["replicas"]), len(one["isr"])))
    return found


async def send_with_aiokafka(bootstrap, topic):
    async with aiokafka.AIOKafkaProducer(bootstrap_servers=bootstrap) as producer:
        await producer.send_and_wait(topic, b"paid")


def test_every_client_gets_three_replicas_although_the_first_node_died_when_the_cluster_was_ready(tmp_path):
    with unconfigured(tmp_path) as cluster:
        cluster.nodes[1].kill()
        bootstrap = cluster.bootstrap.split(",", 1)[1]
        chronik.Topic("library", int, url=bootstrap, timeout=WAIT_S).send(1)
        asyncio.run(send_with_aiokafka(bootstrap, "automatic"))
        admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": bootstrap})
        admin.create_topics([confluent_kafka.admin.NewTopic("confluent")])["confluent"].result(WAIT_S)
        names = ("library", "automatic", "confluent")
        wait_until("the replicas", lambda: all(replicas_in_sync(cluster.nodes[2]).get(name) == {(3, 2)} for name in names))

        broker = confluent_kafka.admin.ConfigResource("broker", "2")
        assert admin.describe_configs([broker])[broker].result(WAIT_S)["default.replication.factor"].value == "3"


def test_a_topic_of_a_single_node_outlives_it_when_the_cluster_has_grown(tmp_path):
    cluster = unconfigured(tmp_path)
    first, second, third = cluster.nodes.values()
    all_seeds = first.seeds
    first.seeds = json.dumps(json.loads(all_seeds)[:1])
    try:
        first.start()
        first.wait_ready()
        with Client(parse_servers(f"{first.host}:{first.kafka}")) as client:
            topics.create(client, "orders", 2, -1, {})
            topics.create(client, "scratch", 1, 1, {})
        chronik.Topic("orders", int, url=f"{first.host}:{first.kafka}", timeout=WAIT_S).send(7)
        for node in (second, third):  # one after the other, as a tool does that waits until each is ready
            node.start()
            node.wait_ready()
        wait_until("three replicas", lambda: replicas_in_sync(second)["orders"] == {(3, 3)})
        assert replicas_in_sync(second)["scratch"] == {(1, 1)}
        admin = kafka.KafkaAdminClient(bootstrap_servers=cluster.bootstrap)
        wait_until("the votes of the new replicas", lambda: not admin.list_partition_reassignments())
        assert admin.create_topics(["kafka-python"])["topics"][0]["replication_factor"] == 3
        admin.close()
        first.kill()
        assert [record.value for record in chronik.Topic("orders", int, url=cluster.bootstrap, timeout=WAIT_S).read()] == [7]
    finally:
        for node in cluster.nodes.values():
            node.kill()
