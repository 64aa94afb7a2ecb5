"""A new replica gets a large partition at a limited rate, while producers write.

The throttle is set as `kafka-reassign-partitions --throttle` does. CHRONIK_TEST_COPY_MIB: size of the partition.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType
from kafka import KafkaAdminClient
from kafka import TopicPartition as Place

from tests.integration.support.clients import ADMIN, QUIET, BackgroundProducer, consume, produce, producer_of, wait_known
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow

MIB = 1 << 20
SIZE_MIB = int(os.environ.get("CHRONIK_TEST_COPY_MIB", "16"))
TOPIC = "large"
SLOW = MIB


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path, 4) as running:
        yield running
        assert running.surprises() == []


def configure(cluster: ProcessCluster, kind: ResourceType, names: list[str], **settings: str) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    for name in names:
        resource = ConfigResource(kind, name)
        for setting, value in settings.items():
            resource.add_incremental_config(ConfigEntry(setting.replace("_", "."), value, incremental_operation=AlterConfigOpType.SET))
        admin.incremental_alter_configs([resource])[resource].result(WAIT_S)


def set_rate(cluster: ProcessCluster, rate: int) -> None:
    settings = {"leader_replication_throttled_rate": str(rate), "follower_replication_throttled_rate": str(rate)}
    configure(cluster, ResourceType.BROKER, [str(node) for node in cluster.nodes], **settings)


def metric(cluster: ProcessCluster, name: str) -> int:
    """Sum of a metric of replicas that catch up, over all running nodes. Only leaders have it."""
    texts = [node.get("/metrics")[1] for node in cluster.nodes.values() if node.running]
    return sum(int(float(value)) for text in texts for value in re.findall(rf"^{name}{{.*}} (.+)$", text, re.MULTILINE))


def copied(cluster: ProcessCluster) -> int:
    return metric(cluster, "chronik_replica_copied_bytes_total")


def missing(cluster):
    """The size of the files would not tell: a restart writes the segments since the last checkpoint again, and the old ones wait in the trash."""
    return metric(cluster, "chronik_replica_missing_bytes")


def check_rate(cluster: ProcessCluster, rate: int, size: int) -> None:
    """Wait until `size` more bytes are copied. That must take as long as `rate` says."""
    before, start = copied(cluster), time.monotonic()
    wait_until(f"{size} bytes to be copied", lambda: copied(cluster) >= before + size)
    size = copied(cluster) - before
    assert size <= rate * (time.monotonic() - start + 1) + MIB
    assert metric(cluster, "chronik_replica_throttled") == 1 and missing(cluster) > 0


@pytest.mark.timeout(900)
def test_a_new_replica_of_a_large_partition(cluster: ProcessCluster) -> None:
    admin: Any = KafkaAdminClient(bootstrap_servers=cluster.bootstrap.split(","))
    topics = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    topics.create_topics([NewTopic(TOPIC, 2, replica_assignment=[[1, 2, 3], [2, 3, 1]])])[TOPIC].result(WAIT_S)
    wait_known(cluster, TOPIC)
    producer = producer_of(cluster)
    value = os.urandom(64 << 10)
    for _ in range(256):  # many entries: a replica that lacks at most CATCH_UP_ENTRIES becomes a voter, however large they are
        produce(producer, TOPIC, [value] * (SIZE_MIB // 16))
    set_rate(cluster, SLOW)
    throttled = {"leader_replication_throttled_replicas": "0:1,0:2,0:3", "follower_replication_throttled_replicas": "0:4"}
    configure(cluster, ResourceType.TOPIC, [TOPIC], **throttled)
    with BackgroundProducer(cluster, TOPIC) as load:
        load.wait_for_more(500)
        admin.alter_partition_reassignments({Place(TOPIC, 0): [1, 2, 4]})
        wait_until("the copy to begin", lambda: copied(cluster) > 0 and admin.list_partition_reassignments())
        assert admin.list_partition_reassignments()[Place(TOPIC, 0)]["adding_replicas"] == [4]
        check_rate(cluster, SLOW, 3 * SLOW)
        load.wait_for_more(500)
        set_rate(cluster, 1 << 40)
        wait_until("the end of the move", lambda: not admin.list_partition_reassignments(), 600)
    admin.close()
    acked = [found for partition, found in load.acked if partition == 0]
    written = SIZE_MIB // 16 * 256
    records = consume(cluster, TOPIC, written + len(acked), seconds=300)
    assert records[:written] == [value] * written and sorted(records[written:]) == sorted(acked)
    check_reports(cluster, load, written, records[written:])


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_copy_continues_after_kills_of_both_sides(cluster: ProcessCluster) -> None:
    """The partition has one replica, so that a very large one fits on the disk. At the end only the copy is left, and every record is read."""
    size = max(SIZE_MIB, 128) * MIB
    topics = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    throttled = {"leader.replication.throttled.replicas": "*", "follower.replication.throttled.replicas": "*"}
    small = {"segment.bytes": str(size // 16)}  # the missing bytes within one segment are only estimated
    topics.create_topics([NewTopic(TOPIC, 2, replica_assignment=[[3], [3]], config=throttled | small)])[TOPIC].result(WAIT_S)
    wait_known(cluster, TOPIC)
    producer, value = producer_of(cluster), os.urandom(MIB // 2)
    for _ in range(size // len(value) // 32):
        produce(producer, TOPIC, [value] * 32)
    set_rate(cluster, size // 20)
    start = time.monotonic()
    with BackgroundProducer(cluster, TOPIC) as load:
        admin: Any = KafkaAdminClient(bootstrap_servers=cluster.bootstrap.split(","))
        admin.alter_partition_reassignments({Place(TOPIC, 0): [4]})
        admin.close()
        for quarters, victim in ((1, cluster.nodes[4]), (2, cluster.nodes[3])):
            wait_until(f"{quarters} quarters", lambda left=size - quarters * size // 4: 0 < missing(cluster) < left, 600)
            victim.kill()
            victim.start()
            victim.wait_ready()
            wait_until("the copy to continue", lambda: copied(cluster) > 0)
            assert missing(cluster) < size * (1.1 - quarters / 4), "it does not begin again"
            load.wait_for_more(100)
        cluster.wait_leader(TOPIC, 0, 4, 600)
    print(f"{size // MIB} MiB moved in {time.monotonic() - start:.0f} s, {len(load.acked)} records acknowledged meanwhile")
    written = size // len(value)
    acked = [found for partition, found in load.acked if partition == 0]
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "reader", "fetch.queue.backoff.ms": 5, **QUIET})
    consumer.assign([TopicPartition(TOPIC, 0, 0)])
    for offset, expected in enumerate([value] * written + acked):
        message = consumer.poll(60)
        assert message is not None and message.offset() == offset and message.value() == expected
    consumer.close()
    check_reports(cluster, load, written, acked)


def check_reports(cluster: ProcessCluster, load: BackgroundProducer, start: int, moved: list[bytes]) -> None:
    """`moved`: the records of partition 0 from the offset `start` on."""
    others = consume(cluster, TOPIC, len(load.acked) - len(moved), partition=1)
    log = [(0, *one) for one in enumerate(moved, start)] + [(1, *one) for one in enumerate(others)]
    assert load.reports.problems(log) == []
