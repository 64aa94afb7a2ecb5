"""Compacted topics on three real nodes: every client ends with the newest value of each key, while segments are written again and after restarts."""

from __future__ import annotations

import random
import re
import sys
import time
from collections.abc import Iterator
from functools import partial

import psutil
import pytest
from aiokafka import AIOKafkaConsumer
from aiokafka import TopicPartition as AsyncPartition
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType
from kafka import KafkaConsumer
from kafka import TopicPartition as PythonPartition
from kafka.admin import KafkaAdminClient

from broker.partition.cleaning.cleaner import HELPER_BYTES
from tests.integration.support.clients import disk_bytes
from tests.integration.support.compacted import CONFIG, ENVIRONMENT, TOPIC, read_all
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow

KEYS = 200
Values = dict[bytes, bytes]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("compaction"), environment=ENVIRONMENT) as running:
        yield running
        assert running.surprises() == []


def with_confluent(cluster: ProcessCluster, topic: str = TOPIC) -> Values:
    return {key: value for key, value in read_all(cluster, topic).items() if value is not None}


def with_kafka_python(cluster: ProcessCluster) -> Values:
    consumer = KafkaConsumer(
        bootstrap_servers=cluster.bootstrap.split(","),
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        metadata_max_age_ms=1_000,  # `end_offsets` learns of a new leader in no other way (docs/reference/client-issues.md)
    )
    partition = PythonPartition(TOPIC, 0)
    consumer.assign([partition])
    consumer.seek_to_beginning(partition)
    end = consumer.end_offsets([partition])[partition]
    found: dict[bytes, bytes | None] = {}
    deadline = time.monotonic() + 60
    try:
        while consumer.position(partition) < end:
            assert time.monotonic() < deadline, f"the consumer is stuck at {consumer.position(partition)} of {end}"
            for records in consumer.poll(timeout_ms=500).values():
                found.update({record.key: record.value for record in records})
    finally:
        consumer.close()
    return {key: value for key, value in found.items() if value is not None}


async def with_aiokafka(cluster: ProcessCluster) -> Values:
    consumer = AIOKafkaConsumer(bootstrap_servers=cluster.bootstrap, enable_auto_commit=False, isolation_level="read_committed")
    await consumer.start()
    partition = AsyncPartition(TOPIC, 0)
    found: dict[bytes, bytes | None] = {}
    try:
        consumer.assign([partition])
        await consumer.seek_to_beginning(partition)
        end = (await consumer.end_offsets([partition]))[partition]
        deadline = time.monotonic() + 60
        while await consumer.position(partition) < end:
            assert time.monotonic() < deadline, "the consumer is stuck"
            for records in (await consumer.getmany(timeout_ms=500)).values():
                found.update({record.key: record.value for record in records})
    finally:
        await consumer.stop()
    return {key: value for key, value in found.items() if value is not None}


def compacted(cluster: ProcessCluster) -> int:
    """How many passes the nodes have logged, at the node with the fewest."""
    return min(len(re.findall(rf"{TOPIC}-0: compacted up to offset", node.log.read_text())) for node in cluster.nodes.values())


def has_compacted(cluster: ProcessCluster, passes: int) -> bool:
    return compacted(cluster) > passes


async def test_clients_end_with_the_newest_values(cluster: ProcessCluster) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(TOPIC, 1, 3, config=CONFIG)])[TOPIC].result(WAIT_S)
    source = random.Random(4)
    expected: Values = {}
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "linger.ms": 2, "compression.type": "lz4"})

    def write(count: int, keys: int = KEYS) -> None:
        for _ in range(count):
            key = b"key-%d" % source.randrange(keys)
            value = None if source.random() < 0.1 else source.randbytes(400)
            producer.produce(TOPIC, value, key)
            producer.poll(0)
            if value is None:
                expected.pop(key, None)
            else:
                expected[key] = value
        assert producer.flush(60) == 0

    async def check() -> None:
        assert with_confluent(cluster) == expected
        assert with_kafka_python(cluster) == expected
        assert await with_aiokafka(cluster) == expected

    for round_ in cluster.nodes:
        write(5_000)
        await check()
        before = compacted(cluster)
        write(3_000, keys=20)
        wait_until("all replicas have compacted their logs", partial(has_compacted, cluster, before))
        await check()
        node = cluster.nodes[round_]
        node.kill()
        node.start()
        node.wait_ready()
        await check()

    deleted = [key for key, value in read_all(cluster).items() if value is None]
    assert deleted

    def tombstones_are_gone() -> bool:
        write(500, keys=1)
        return not set(deleted) & (read_all(cluster).keys() - expected.keys() - {b"key-0"})

    wait_until("the tombstones to go, because all replicas have compacted their logs", tombstones_are_gone)
    await check()


def test_new_replica_catches_up_with_a_compacted_log(cluster: ProcessCluster) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic("moved", 1, replica_assignment=[[1, 2]], config=CONFIG)])["moved"].result(WAIT_S)
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    expected: Values = {}
    for number in range(6_000):
        key, value = b"key-%d" % (number % 50 if number > 100 else number), b"%d" % number * 100
        producer.produce("moved", value, key)
        producer.flush(60) if number % 100 == 0 else producer.poll(0)  # many entries
        expected[key] = value
    assert producer.flush(60) == 0
    wait_until("a pass on the leader", lambda: "moved-0: compacted up to" in cluster.nodes[cluster.partition_leader("moved")].log.read_text())
    mover = KafkaAdminClient(bootstrap_servers=cluster.bootstrap.split(","))
    try:
        mover.alter_partition_reassignments({PythonPartition("moved", 0): [3]})
        wait_until("the end of the move", lambda: not mover.list_partition_reassignments())
    finally:
        mover.close()
    cluster.wait_leader("moved", 0, 3)
    assert with_confluent(cluster, "moved") == expected


@pytest.mark.skipif(sys.platform != "linux", reason="no process is started elsewhere")
def test_a_large_log_is_compacted_by_another_process(cluster: ProcessCluster) -> None:
    topic, size = "large", 2 * HELPER_BYTES
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(topic, 1, 3, config={**CONFIG, "min.cleanable.dirty.ratio": "1"})])[topic].result(WAIT_S)  # not yet
    source = random.Random(5)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 5})
    expected: Values = {}
    for _ in range(size // 10_000):
        key = b"key-%d" % source.randrange(KEYS)
        expected[key] = source.randbytes(10_000)
        producer.produce(topic, expected[key], key)
        producer.poll(0)
    assert producer.flush(60) == 0
    # The last segment is not compacted, and one entry can have megabytes.
    wait_until("large logs on all nodes", lambda: all(disk_bytes(node, topic) > 3 * HELPER_BYTES // 2 for node in cluster.nodes.values()))
    change = ConfigEntry("min.cleanable.dirty.ratio", "0.01", incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[change])
    admin.incremental_alter_configs([resource])[resource].result(WAIT_S)
    for node in cluster.nodes.values():
        wait_until(f"node {node.node} to compact {topic}", lambda node=node: f"{topic}-0: compacted up to" in node.log.read_text())  # type: ignore[misc]
        wait_until("the CPU time of a child process, which has done it", lambda node=node: psutil.Process(node.pid).cpu_times().children_user > 0)  # type: ignore[misc]
    assert with_confluent(cluster, topic) == expected
