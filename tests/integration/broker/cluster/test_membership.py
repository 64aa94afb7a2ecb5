"""Lost disks, removed brokers and damaged replicas on real processes. A node that has lost votes or records must not return with its old identity."""

from __future__ import annotations

import json
import shutil
import time
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from broker.metadata.operations.operations import UnregisterBroker
from tests.integration.support.clients import lead_again, terminate_with_checkpoint
from tests.integration.support.nodes import exit_of, leader_of_metadata, partition, submit
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow

VALUE = b"v" * 1000


def produce(bootstrap: str, topic: str, first: int, count: int) -> None:
    failed: list[str] = []
    producer = Producer({"bootstrap.servers": bootstrap, "acks": "all", "enable.idempotence": True, "linger.ms": 5})
    for number in range(first, first + count):
        producer.produce(topic, VALUE, str(number).encode(), partition=0, on_delivery=lambda error, _: failed.append(str(error)) if error else None)
        producer.poll(0)
    assert producer.flush(60) == 0
    assert failed == []


def consume_all(bootstrap: str, topic: str, count: int, seconds: float = WAIT_S) -> list[int]:
    """Read keys from the beginning, until there are `count`."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    keys: list[int] = []
    end = time.monotonic() + seconds
    try:
        while len(keys) < count and time.monotonic() < end:
            keys += [int(message.key()) for message in consumer.consume(1000, 0.5) if message.error() is None]
    finally:
        consumer.close()
    return keys


def test_a_lost_disk_is_refused_until_its_broker_is_removed_and_then_filled_again(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic("kept", 1, 3)])["kept"].result(WAIT_S)
        produce(cluster.bootstrap, "kept", 0, 3000)
        lost = cluster.nodes[next(n for n in cluster.nodes if n != leader_of_metadata(cluster.nodes[1]))]
        others = [node for node in cluster.nodes.values() if node is not lost]
        data = lost.directory / "data"
        lost.kill()
        shutil.move(data, lost.directory / "old-data")

        lost.start()
        text = exit_of(lost)
        assert f"unregister {lost.node}" in text
        assert "Traceback" not in text

        controller = cluster.nodes[leader_of_metadata(others[0])]
        wait_until("the controller to remove the broker", lambda: submit(controller, UnregisterBroker(lost.node)).result.error == 0)
        lost.start()  # the refused start has left files, but no data, in its directory
        cluster.wait_ready()
        identity = json.loads((data / "node.json").read_text())
        assert identity["generation"] == 1
        promoted = f"replica of broker {lost.node} has caught up"
        wait_until("its replica to vote again", lambda: any(promoted in node.log.read_text() for node in others))
        wait_until("the new replica to be in sync", lambda: lost.node in partition(others[0], "kept")["isr"])
        members = json.loads(others[0].get("/admin/cluster/members")[1])
        wait_until("three members of __meta", lambda: len(json.loads(others[0].get("/admin/cluster/partitions")[1])[0]["replicas"]) == 3)
        assert {member["node_id"] for member in members} == set(cluster.nodes)

        others[0].kill()  # acknowledged records are on the new disk and one other
        produce(",".join(f"127.0.0.1:{node.kafka}" for node in (others[1], lost)), "kept", 3000, 100)
        assert consume_all(f"127.0.0.1:{others[1].kafka},127.0.0.1:{lost.kafka}", "kept", 3100) == list(range(3100))
        others[0].start()
        cluster.wait_ready()

        lost.kill()  # start the node with its old disk: it must be refused
        shutil.move(data, lost.directory / "new-data")
        shutil.move(lost.directory / "old-data", data)
        lost.start()
        text = exit_of(lost)
        assert "is registered with data directory" in text
        shutil.rmtree(data)
        shutil.move(lost.directory / "new-data", data)
        lost.start()
        cluster.wait_ready()
        assert consume_all(cluster.bootstrap, "kept", 3100) == list(range(3100))
        assert cluster.surprises() == []


def test_a_damaged_replica_is_replaced_from_its_peers(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic("bits", 1, replica_assignment=[[3, 1, 2]])])["bits"].result(WAIT_S)
        produce(cluster.bootstrap, "bits", 0, 4000)
        sick = cluster.nodes[3]
        terminate_with_checkpoint(sick, "bits", 4000)
        segment = min((sick.directory / "data" / "wal" / "bits").glob("wal_0_*.log"))
        content = bytearray(segment.read_bytes())
        content[len(content) // 2] ^= 0x10
        segment.write_bytes(content)

        sick.start()
        cluster.wait_ready()
        wait_until("the damaged replica to lead", lambda: cluster.partition_leader("bits") == 3)
        assert consume_all(cluster.bootstrap, "bits", 4000) == list(range(4000))
        assert "quarantined" in sick.log.read_text()
        wait_until("the replica to be rebuilt", lambda: "rebuilding the damaged replica" in sick.log.read_text())
        wait_until("it to be in sync again", lambda: 3 in partition(cluster.nodes[1], "bits")["isr"])
        wait_until("its health", lambda: "quarantined" not in sick.get("/health")[1])
        kept = list((sick.directory / "data" / "quarantine").rglob(segment.name))
        assert len(kept) == 1
        assert kept[0].read_bytes() == bytes(content)

        sick.kill()  # the new replica id survives a crash
        sick.start()
        cluster.wait_ready()
        lead_again(cluster, "bits", 3)
        cluster.nodes[1].kill()
        produce(cluster.bootstrap, "bits", 4000, 100)
        assert consume_all(f"127.0.0.1:{sick.kafka},127.0.0.1:{cluster.nodes[2].kafka}", "bits", 4100) == list(range(4100))
        assert cluster.surprises() == []


@pytest.mark.long
def test_damage_that_nobody_reads_is_found_and_healed(tmp_path: Path) -> None:
    environment = {
        "CHRONIK_CLUSTER_STORAGE_SCRUB_INTERVAL_SECS": "1",
        "CHRONIK_CLUSTER_STORAGE_WAL_SEGMENT_SIZE": "65536",
        "CHRONIK_KAFKA__REPLICA_LAG_TIME_MAX_MS": "3000",
    }
    with ProcessCluster(tmp_path, environment=environment) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic("old", 1, replica_assignment=[[1, 2, 3]])])["old"].result(WAIT_S)
        sick = cluster.nodes[3]
        folder = sick.directory / "data" / "wal" / "old"
        for start in range(0, 4000, 1000):
            produce(cluster.bootstrap, "old", start, 1000)
        wait_until("three segments", lambda: len(list(folder.glob("wal_0_*.log"))) >= 3)
        segment = min(folder.glob("wal_0_*.log"))
        middle = segment.stat().st_size // 2
        with segment.open("r+b") as file:
            file.seek(middle)
            byte = file.read(1)[0]
            file.seek(middle)
            file.write(bytes([byte ^ 0x10]))
        wait_until("the replica to be rebuilt", lambda: "rebuilding the damaged replica" in sick.log.read_text())
        wait_until("it to be in sync again", lambda: 3 in partition(cluster.nodes[1], "old")["isr"])
        wait_until("its health", lambda: "quarantined" not in sick.get("/health")[1])
        assert cluster.surprises() == []


def test_a_member_whose_metadata_is_gone_does_not_start_empty(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, nodes=1) as cluster:
        node = cluster.nodes[1]
        node.terminate()
        data = node.directory / "data"
        identity = (data / "node.json").read_bytes()
        shutil.rmtree(data)
        data.mkdir()
        (data / "node.json").write_bytes(identity)
        node.start()
        assert "is missing" in exit_of(node)
