"""min.insync.replicas is capped at the replicas of a partition."""

from confluent_kafka import Consumer, TopicPartition

from tests.integration.support.clients import QUIET, make_topic, produce, producer_of
from tests.support.processes import ProcessCluster


def test_a_single_node_with_the_minimum_of_production_takes_records_and_commits(tmp_path):
    with ProcessCluster(tmp_path, 1, {"CHRONIK_KAFKA__MIN_INSYNC_REPLICAS": "2"}) as cluster:
        make_topic(cluster, "orders", replicas=1)
        assert produce(producer_of(cluster), "orders", [b"espresso"]) == [0]
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "billing", **QUIET})
        [committed] = consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
        consumer.close()
        assert committed.error is None
        assert "min.insync.replicas" not in cluster.nodes[1].get("/health")[1]
