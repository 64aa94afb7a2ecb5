"""A transaction that sends its offsets while the group's partition elects a leader."""

from __future__ import annotations

import signal
import threading
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from tests.integration.support.clients import QUIET, wait_known
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until


@pytest.mark.long
def test_librdkafka_sends_offsets_while_the_group_has_no_coordinator(tmp_path: Path) -> None:
    """It gave up after three quick COORDINATOR_NOT_AVAILABLE, without an error, and the call never returned."""
    with ProcessCluster(tmp_path) as cluster:
        common = {"bootstrap.servers": f"{cluster.nodes[1].host}:{cluster.nodes[1].kafka}", **QUIET}
        admin = AdminClient(common)
        for name, replicas in {GROUPS_TOPIC: [3, 1, 2], TRANSACTIONS_TOPIC: [1, 2, 3], "events": [1, 2, 3]}.items():
            admin.create_topics([NewTopic(name, 1, replica_assignment=[replicas])])[name].result(WAIT_S)
            wait_known(cluster, name)
            cluster.wait_leader(name, node=replicas[0], seconds=60)
        consumer, producer = Consumer({"group.id": "g", **common}), Producer({"transactional.id": "t", **common})
        producer.init_transactions(WAIT_S)
        producer.begin_transaction()
        producer.produce("events", b"value")
        assert producer.flush(WAIT_S) == 0
        offsets = [TopicPartition("events", 0, 1)]
        sending = threading.Thread(target=producer.send_offsets_to_transaction, args=(offsets, consumer.consumer_group_metadata(), 30), daemon=True)
        cluster.nodes[3].send(signal.SIGSTOP)
        wait_until("node 1 to miss node 3", lambda: cluster.partition_leader(GROUPS_TOPIC) != 3)
        sending.start()
        sending.join(WAIT_S)
        assert not sending.is_alive()
        cluster.nodes[3].kill()
        producer.commit_transaction(WAIT_S)
        assert consumer.committed([TopicPartition("events", 0)], WAIT_S)[0].offset == 1
        consumer.close()
