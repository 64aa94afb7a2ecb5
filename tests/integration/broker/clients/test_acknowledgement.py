"""Acknowledgements wait for the fsync of a majority, and for nothing else. A node whose disk fails or is full acknowledges nothing."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from tests.integration.support.clients import QUIET, consume, make_topic, produce, producer_of, seconds_to_produce
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until

DELAY_MS = 300
WITHIN_THE_RESERVE = 64 << 20
"""Free bytes with which a disk counts as full. Groups need the reserve, so that the journal can grow."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("disks"), faulty_disks=True) as running:
        yield running


@pytest.fixture(autouse=True)
def healthy_disks(cluster: ProcessCluster) -> Iterator[None]:
    yield
    for node in cluster.nodes.values():
        node.faults()
        if not node.running:
            node.start()
    cluster.wait_ready()


def leader_and_followers(cluster: ProcessCluster, topic: str) -> tuple[int, list[int]]:
    leader = cluster.wait_leader(topic)
    return leader, [node for node in cluster.nodes if node != leader]


def delay(cluster: ProcessCluster, slow: list[int]) -> None:
    for number, node in cluster.nodes.items():
        node.faults(**({"flush_delay_ms": DELAY_MS} if number in slow else {}))


def overtakes_slow_disks(producer: Producer, topic: str) -> bool:
    """Whether three records in a row are acknowledged before a slow disk can have them. A busy machine can delay that, but never cause it."""
    return all(seconds_to_produce(producer, topic) < DELAY_MS / 1000 for _ in range(3))


@pytest.mark.smoke
@pytest.mark.parametrize(("acks", "slow_leader"), [("all", False), ("1", False), ("all", True)])
def test_no_acknowledgement_before_a_majority_has_fsynced(cluster: ProcessCluster, acks: str, slow_leader: bool) -> None:
    topic = make_topic(cluster, f"majority-{acks}-slow-{slow_leader}")
    leader, followers = leader_and_followers(cluster, topic)
    producer = producer_of(cluster, **{"acks": acks, "enable.idempotence": acks == "all"})
    produce(producer, topic, [b"warm"] * 3)
    delay(cluster, [leader, followers[0]] if slow_leader else followers)
    times = [seconds_to_produce(producer, topic) for _ in range(5)]
    assert min(times) >= DELAY_MS / 1000, times


@pytest.mark.parametrize("slow_leader", [False, True])
def test_one_slow_disk_does_not_delay_acknowledgements(cluster: ProcessCluster, slow_leader: bool) -> None:
    topic = make_topic(cluster, f"one-slow-{slow_leader}")
    leader, followers = leader_and_followers(cluster, topic)
    producer = producer_of(cluster)
    produce(producer, topic, [b"warm"] * 3)
    delay(cluster, [leader if slow_leader else followers[0]])
    wait_until("acknowledgements without the slow disk", lambda: overtakes_slow_disks(producer, topic))
    if slow_leader:
        wait_until("another leader", lambda: seconds_to_produce(producer, topic) and cluster.wait_leader(topic) != leader)
        assert "disk_limping" in cluster.nodes[leader].get("/health")[1]


def has_full_disk(node: NodeProcess) -> bool:
    return '"full":true' in node.get("/admin/node/info")[1]


def test_other_nodes_take_over_when_the_disk_of_a_leader_is_full(cluster: ProcessCluster) -> None:
    topic = make_topic(cluster, "one-full")
    leader, _ = leader_and_followers(cluster, topic)
    producer = producer_of(cluster)
    node = cluster.nodes[leader]
    node.faults(free_bytes=0)
    fill(producer, topic, lambda: has_full_disk(node))
    assert producer.flush(60) == 0, "all records are acknowledged although the disk is still full"
    wait_until("another leader", lambda: cluster.wait_leader(topic) != leader)
    assert has_full_disk(node)


def test_full_disks_refuse_produce_until_there_is_space(cluster: ProcessCluster) -> None:
    topic = make_topic(cluster, "full")
    leader, _ = leader_and_followers(cluster, topic)
    patient = producer_of(cluster)
    assert produce(patient, topic, [b"before"]) == [0]
    node = cluster.nodes[leader]
    for each in cluster.nodes.values():
        each.faults(free_bytes=0)
    fill(patient, topic, lambda: all(map(has_full_disk, cluster.nodes.values())))
    assert node.get("/health")[0] == 503 and "disk is full" in node.get("/health")[1]
    assert "chronik_wal_disk_full 1.0" in node.get("/metrics")[1]
    errors: list[KafkaError | None] = []
    hasty = producer_of(cluster, **{"message.timeout.ms": 1500, "enable.idempotence": False})
    hasty.produce(topic, b"refused", partition=0, on_delivery=lambda error, _: errors.append(error))
    assert hasty.flush(WAIT_S) == 0 and errors and errors[0] is not None
    assert node.running, node.log_tail()
    kept = consume(cluster, topic, 1)
    assert kept == [b"before"]  # reads continue
    for each in cluster.nodes.values():
        each.faults(free_bytes=WITHIN_THE_RESERVE)
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "full", **QUIET})
    wait_until("a commit", lambda: consumer.commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False))  # groups continue
    assert all(map(has_full_disk, cluster.nodes.values()))
    consumer.close()
    for each in cluster.nodes.values():
        each.faults()
    produce(patient, topic, [b"after"])  # a client that retries sees only a delay
    wait_until("health", lambda: node.get("/health")[0] == 200)


def fill(producer: Producer, topic: str, full: object) -> None:
    """Produce until the node has noticed that its disk is full. The producer keeps refused records."""
    end = time.monotonic() + 20
    while not full():  # type: ignore[operator]
        assert time.monotonic() < end, "the node does not notice that its disk is full"
        for _ in range(8):
            producer.produce(topic, b"f" * 100_000, partition=0)
        producer.poll(0.2)


def test_a_failed_fsync_stops_the_node_at_once(cluster: ProcessCluster) -> None:
    topic = make_topic(cluster, "failed-fsync")
    leader, _ = leader_and_followers(cluster, topic)
    producer = producer_of(cluster)
    produce(producer, topic, [b"a"])
    node = cluster.nodes[leader]
    node.faults(fsync_error=True)
    offsets = produce(producer, topic, [b"b"])  # the other nodes take over, and the record exists once
    assert offsets == [1]
    wait_until("the node to stop", lambda: not node.running)
    assert node.process is not None and node.process.returncode not in (0, None)
    tail = node.log_tail(5)
    assert "[ERROR]" in tail and "Input/output error" in tail and "Traceback" not in tail, tail
    node.faults()
    node.start()
    node.wait_ready()
    assert consume(cluster, topic, 2) == [b"a", b"b"]


def test_a_single_node_acknowledges_nothing_after_a_failed_fsync(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, 1, faulty_disks=True) as single:
        topic = make_topic(single, "alone", 1, 1)
        produce(producer_of(single), topic, [b"a"])
        single.nodes[1].faults(fsync_error=True)
        told: list[KafkaError | None] = []
        producer = producer_of(single, **{"message.timeout.ms": 3000, "enable.idempotence": False})
        producer.produce(topic, b"b", partition=0, on_delivery=lambda error, _: told.append(error))
        wait_until("the node to stop", lambda: producer.poll(0.01) is not None and not single.nodes[1].running)
        producer.flush(WAIT_S)
        assert told and told[0] is not None
