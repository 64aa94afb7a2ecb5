"""Real nodes that come back when the records they need are deleted."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.integration.support.clients import ADMIN, QUIET, lead_again, produce, producer_of, terminate_with_checkpoint, wait_known
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from tests.support.wire import Wire

pytestmark = pytest.mark.slow

MIB = 1 << 20
TOPIC = "short"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path, 3, {"CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS": "500"}) as running:
        admin = AdminClient({"bootstrap.servers": running.bootstrap, **ADMIN})
        config = {"segment.bytes": str(MIB), "retention.bytes": str(2 * MIB)}
        admin.create_topics([NewTopic(TOPIC, 1, replica_assignment=[[3, 1, 2]], config=config)])[TOPIC].result(WAIT_S)
        wait_known(running, TOPIC)
        yield running
        assert running.surprises() == []


def values(first: int, count: int) -> list[bytes]:
    return [b"%d:" % number + bytes(64 << 10) for number in range(first, first + count)]


def write_until_deleted(cluster: ProcessCluster, offset: int) -> int:
    """Write until all records below `offset` are deleted. Returns the end of the log."""
    producer, end = producer_of(cluster), offset
    reader = Consumer({"group.id": "reader", "isolation.level": "read_uncommitted", "bootstrap.servers": cluster.bootstrap, **QUIET})
    start = 0
    while start < offset:
        end = produce(producer, TOPIC, values(end, 30))[-1] + 1
        (found,) = reader.offsets_for_times([TopicPartition(TOPIC, 0, 0)], 30)
        start = found.offset
    reader.close()
    return end


def check_records(cluster: ProcessCluster, end: int) -> None:
    """Read from the log start to `end`: every record is the one that was written. Retention may move the log start meanwhile."""
    settings = {"group.id": "reader", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **settings, **QUIET})
    consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
    offsets: list[int] = []
    while not offsets or offsets[-1] < end - 1:
        messages = [m for m in (consumer.poll(WAIT_S), *consumer.consume(100, 0)) if m is not None]
        assert messages, f"nothing after {offsets[-1:]}, the log ends at {end}"
        for message in messages:
            if message.error() is None:
                offsets.append(message.offset())
                assert message.value().startswith(b"%d:" % message.offset())
    start, _ = consumer.get_watermark_offsets(TopicPartition(TOPIC, 0), WAIT_S)
    consumer.close()
    assert start < end and [offset for offset in offsets if offset >= start] == list(range(start, end))


def check_leads_and_serves(cluster: ProcessCluster, node: NodeProcess, end: int) -> None:
    """`node` is the preferred leader. It leads when it is in sync, and has the same records as the others."""
    check_records(cluster, end)
    node.start()
    lead_again(cluster, TOPIC, node.node)
    check_records(cluster, end)
    assert produce(producer_of(cluster), TOPIC, values(end, 1)) == [end]


def test_a_node_whose_next_records_are_deleted_gets_in_sync_and_leads(cluster: ProcessCluster) -> None:
    node = cluster.nodes[3]
    end = produce(producer_of(cluster), TOPIC, values(0, 20))[-1] + 1
    node.kill()
    end = write_until_deleted(cluster, end)
    check_leads_and_serves(cluster, node, end)
    assert f"{TOPIC}-0 term" in node.log.read_text() and "snapshot installed" in node.log.read_text()
    others = cluster.nodes[1].log.read_text() + cluster.nodes[2].log.read_text()
    assert "Sending snapshot to follower 3 (size: " in others and "Snapshot transfer complete: node=3, size=" in others

    node.kill()  # also its own files are whole
    check_leads_and_serves(cluster, node, end + 1)


@pytest.mark.parametrize("damaged", [False, True])
def test_it_knows_all_producers_although_their_records_are_deleted(cluster: ProcessCluster, damaged: bool) -> None:
    """One producer is idle and one has an open transaction while the node is away. `damaged`: the node also loses a file of its old replica."""
    node, idle = cluster.nodes[3], producer_of(cluster)
    produce(idle, TOPIC, values(0, 20))
    transactional = producer_of(cluster, **{"transactional.id": "open", "transaction.timeout.ms": 600_000})
    transactional.init_transactions(WAIT_S)
    transactional.begin_transaction()
    end = produce(transactional, TOPIC, [b"open"])[-1] + 1
    if damaged:
        terminate_with_checkpoint(node, TOPIC, end)
    else:
        node.kill()
    write_until_deleted(cluster, end)
    with Wire(cluster.nodes[cluster.wait_leader(TOPIC)].kafka) as wire:
        known = wire.producers(TOPIC)
    if damaged:
        min((node.directory / "data" / "wal" / TOPIC).glob("wal_0_*.log")).unlink()

    node.start()
    lead_again(cluster, TOPIC, 3)
    assert damaged == ("rebuilding the damaged replica" in node.log.read_text())
    with Wire(node.kafka) as wire:
        assert wire.producers(TOPIC) == known
        assert len([start for _, _, start in known.values() if start >= 0]) == 1
    (last,) = produce(transactional, TOPIC, [b"closed"])
    transactional.commit_transaction(WAIT_S)
    with Wire(node.kafka) as wire:
        wait_until("the marker", lambda: all(start < 0 for _, _, start in wire.producers(TOPIC).values()))
    assert produce(idle, TOPIC, [b"idle"]) == [last + 2], "only the marker is between them"
