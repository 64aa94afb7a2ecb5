"""librdkafka reads from the follower in its rack, and misses nothing while that follower lags or dies, or the leader does."""

import json
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow

SETTINGS = {
    "CHRONIK_KAFKA__REPLICA_SELECTOR_CLASS": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    "CHRONIK_KAFKA__REPLICA_LAG_TIME_MAX_MS": "1000",
    "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "1",
    "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1",
}


class Orders:
    """A producer, and a read_committed consumer for which a reset of its position is an error."""

    def __init__(self, bootstrap, rack):
        self.sent, self.received, self.source = [], [], None
        common = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 200}
        self.producer = Producer({**common, "transactional.id": "orders"})
        self.producer.init_transactions(60)
        reading = {"group.id": "g", "client.rack": rack, "auto.offset.reset": "error", "enable.auto.commit": False}
        self.consumer = Consumer({**common, **reading, "statistics.interval.ms": 50, "stats_cb": self.note_source})
        self.consumer.assign([TopicPartition("orders", 0, 0)])

    def note_source(self, text):
        self.source = json.loads(text)["topics"].get("orders", {}).get("partitions", {}).get("0", {}).get("broker")

    def exchange(self):
        """One aborted and one committed record. Returns the broker that the consumer reads from."""
        self.sent.append(b"%d" % len(self.sent))
        for value, end in ((b"aborted", self.producer.abort_transaction), (self.sent[-1], self.producer.commit_transaction)):
            self.producer.begin_transaction()
            self.producer.produce("orders", value)
            assert self.producer.flush(60) == 0
            end(60)
        wait_until("the record", self.poll)
        return self.source

    def poll(self):
        self.received += [message.error() or message.value() for message in self.consumer.consume(10, 0.05)]
        return self.sent[-1] in self.received

    def close(self):
        self.consumer.close()


def test_a_consumer_stays_in_its_rack_while_that_is_possible(tmp_path):
    cluster = ProcessCluster(tmp_path, 3, SETTINGS, faulty_disks=True)
    for node in cluster.nodes.values():
        node.environment["CHRONIK_KAFKA__BROKER_RACK"] = f"rack-{node.node}"
    with cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic("orders", 1, replica_assignment=[[1, 2, 3]])])["orders"].result(60)
        leader = cluster.wait_leader("orders")
        near = cluster.nodes[2 if leader == 3 else 3]
        with closing(Orders(cluster.bootstrap, f"rack-{near.node}")) as orders:
            wait_until("reads from the follower", lambda: orders.exchange() == near.node)
            near.faults(flush_delay_ms=4000)
            wait_until("the lagging follower is left", lambda: orders.exchange() != near.node)
            near.faults()
            wait_until("the follower has caught up", lambda: orders.exchange() == near.node)
            near.kill()
            wait_until("the dead follower is left", lambda: orders.exchange() != near.node)
            near.start()
            wait_until("the follower is back", lambda: orders.exchange() == near.node)
            cluster.nodes[leader].kill()
            wait_until("reads in the rack under a new leader", lambda: orders.exchange() == near.node)
            assert orders.received == orders.sent
