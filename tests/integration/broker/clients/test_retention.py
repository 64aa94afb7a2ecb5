"""Real nodes whose logs are much smaller than what was written to them."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.integration.support.clients import ADMIN, QUIET, consume, disk_bytes, produce, producer_of, wait_known
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.smoke

MIB = 1 << 20
SEGMENT_BYTES = MIB
RECORD = bytes(64 << 10)


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[ProcessCluster]:
    settings = {
        "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1",
        "CHRONIK_KAFKA__OFFSETS_TOPIC_SEGMENT_BYTES": str(SEGMENT_BYTES),
        "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "1",
        "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_SEGMENT_BYTES": str(SEGMENT_BYTES),
        "CHRONIK_KAFKA__LOG_SEGMENT_DELETE_DELAY_MS": "500",
        "CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS": "1000",
    }
    with ProcessCluster(tmp_path, request.param, settings) as running:
        yield running
        assert running.surprises() == []


def create(cluster: ProcessCluster, topic: str, **config: str | int) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    settings = {name.replace("_", "."): str(value) for name, value in config.items()}
    admin.create_topics([NewTopic(topic, 1, len(cluster.nodes), config=settings)])[topic].result(WAIT_S)
    wait_known(cluster, topic)


def wait_small(cluster: ProcessCluster, topic: str, limit_bytes: int) -> None:
    for node in cluster.nodes.values():
        try:
            wait_until(f"the files of {topic} on node {node.node} to shrink", lambda node=node: disk_bytes(node, topic) <= limit_bytes)  # type: ignore[misc]
        except AssertionError as error:
            raise AssertionError(f"{error}; {disk_bytes(node, topic)} bytes, limit {limit_bytes}\n{node.log_tail()}") from None


@pytest.mark.parametrize("cluster", [1], indirect=True)
@pytest.mark.slow
def test_a_topic_stays_within_its_limit_while_much_more_is_written(cluster: ProcessCluster) -> None:
    retention = 4 * MIB
    create(cluster, "events", segment_bytes=SEGMENT_BYTES, retention_bytes=retention)
    (node,) = cluster.nodes.values()
    settings = {"group.id": "late", "auto.offset.reset": "earliest", "enable.auto.commit": False, "bootstrap.servers": cluster.bootstrap}
    consumer = Consumer({**settings, "fetch.queue.backoff.ms": 10, "queued.max.messages.kbytes": 64, **QUIET})
    consumer.assign([TopicPartition("events", 0, 0)])
    last = produce(producer_of(cluster), "events", [RECORD])[-1]
    assert [message.offset() for message in consumer.consume(1, 30)] == [0]
    consumer.pause([TopicPartition("events", 0)])
    for number in range(6):
        last = produce(producer_of(cluster), "events", [RECORD] * (8 * MIB // len(RECORD)))[-1]
        wait_small(cluster, "events", retention + 4 * SEGMENT_BYTES)
        if number == 2:
            node.kill()
            node.start()
            node.wait_ready()
            cluster.wait_leader("events")
    consumer.resume([TopicPartition("events", 0)])
    offsets = [0]
    while offsets[-1] < last:
        messages = [m for m in (consumer.poll(WAIT_S), *consumer.consume(100, 0)) if m is not None]
        assert messages, f"nothing after offset {offsets[-1]} of {last}"
        offsets += [message.offset() for message in messages if message.error() is None]
    consumer.close()
    gaps = [(a, b) for a, b in pairwise(offsets) if b != a + 1]
    assert len(gaps) == 1, "the consumer continued once at the log start"
    assert last - gaps[0][1] + 1 >= retention // len(RECORD), "at least retention.bytes are kept"
    assert "deleted" in node.log.read_text() and f"larger than retention.bytes={retention}" in node.log.read_text()


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_an_idle_topic_deletes_all_of_its_records(cluster: ProcessCluster) -> None:
    create(cluster, "idle", segment_bytes=SEGMENT_BYTES, retention_ms=2000)
    produce(producer_of(cluster), "idle", [RECORD] * 30)
    reader = Consumer({"group.id": "reader", "bootstrap.servers": cluster.bootstrap, **QUIET})
    wait_until("the deletion of all records", lambda: reader.get_watermark_offsets(TopicPartition("idle", 0), 10) == (30, 30))
    reader.close()
    wait_small(cluster, "idle", SEGMENT_BYTES // 4)
    assert produce(producer_of(cluster), "idle", [b"next"]) == [30]
    assert consume(cluster, "idle", 1) == [b"next"]


@pytest.mark.long
@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_offsets_of_groups_stay_small_and_survive(cluster: ProcessCluster) -> None:
    """Committed offsets are never compacted away from the state with which each segment begins."""
    create(cluster, "read")
    topic = "__consumer_offsets"
    group = {"group.id": "busy", "bootstrap.servers": cluster.bootstrap, **QUIET}
    consumer = Consumer(group)
    commits = 3000
    for number in range(1, commits + 1):
        consumer.commit(offsets=[TopicPartition("read", 0, number, metadata="x" * 4000)], asynchronous=False)
    wait_small(cluster, topic, 4 * SEGMENT_BYTES)

    def committed() -> int:
        reader = Consumer(group)
        (found,) = reader.committed([TopicPartition("read", 0)], timeout=30)
        reader.close()
        return int(found.offset)

    victim = cluster.nodes[cluster.wait_leader(topic)]
    victim.kill()
    wait_until("the offset after a failover", lambda: committed() == commits)
    victim.start()
    cluster.wait_ready()
    for node in cluster.nodes.values():
        node.terminate()
    for node in cluster.nodes.values():
        node.start()
    cluster.wait_ready()
    wait_until("the offset after a restart", lambda: committed() == commits)
    wait_small(cluster, topic, 4 * SEGMENT_BYTES)
    consumer.close()


@pytest.mark.long
@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_the_state_of_transactions_stays_small_and_survives(cluster: ProcessCluster) -> None:
    """A transaction stays open while the segment with its beginning is deleted, and its coordinator is killed."""
    settings = {"bootstrap.servers": cluster.bootstrap, "transaction.timeout.ms": 300_000, "linger.ms": 0, "retry.backoff.ms": 5, **QUIET}
    slow, busy = (Producer({**settings, "transactional.id": name}) for name in ("slow", "x" * 20_000))
    for name, producer in (("slow", slow), ("busy", busy)):
        create(cluster, name)
        producer.init_transactions(WAIT_S)
    slow.begin_transaction()
    produce(slow, "slow", [b"open"])
    for _ in range(200):  # three records with the long id each: 12 MB
        busy.begin_transaction()
        busy.produce("busy", b"")
        busy.commit_transaction(WAIT_S)
    wait_small(cluster, "__transaction_state", 4 * SEGMENT_BYTES)
    for node in cluster.nodes.values():
        node.kill()
        node.start()
        cluster.wait_ready()
    slow.commit_transaction(60)
    assert consume(cluster, "slow", 1) == [b"open"]
