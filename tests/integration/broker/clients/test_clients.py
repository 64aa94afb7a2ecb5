"""Unmodified Kafka clients against a real three-node cluster: produce and consume with assigned partitions."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from chronik.testing import Cluster
from tests.support.conditions import WAIT_S
from tests.support.processes import wait_until

pytestmark = pytest.mark.smoke

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
MEGABYTE = 1_000_000


@pytest.fixture(scope="module")
def cluster(shared_kafka_cluster: Cluster) -> Iterator[Cluster]:
    yield shared_kafka_cluster
    for node in range(1, 4):
        assert "Traceback" not in shared_kafka_cluster.log(node)


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> AdminClient:
    return AdminClient({"bootstrap.servers": cluster.bootstrap_servers})


def make_topic(cluster: Cluster, name: str, partitions: int = 1) -> str:
    cluster.create_topic(name, partitions, 3, {"retention.ms": "-1"})  # the samples are old
    return name


def samples() -> list[tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]], int]]:
    """(key, value, headers, timestamp in ms): with nulls, empty values, repeated headers, and up to 1 MB."""
    now = 1_700_000_000_000
    return [
        (b"key", b"value", [("a", b"1"), ("a", b"2"), ("empty", b""), ("null", None)], now),
        (None, b"no key", [], now + 1),
        (b"tombstone", None, [], now + 2),
        (b"", b"", [], now + 3),
        ("schlüssel".encode(), "größe €".encode(), [("ü", b"x")], now + 4),
        (b"large", b"v" * (MEGABYTE - 1000), [], now + 5),
    ]


@pytest.mark.parametrize("codec", CODECS)
def test_confluent_kafka(cluster: Cluster, codec: str) -> None:
    topic = make_topic(cluster, f"confluent-{codec}")
    producer = Producer(
        {"bootstrap.servers": cluster.bootstrap_servers, "compression.type": codec, "acks": "all", "enable.idempotence": True, "linger.ms": 20}
    )
    offsets: list[int] = []
    for key, value, headers, timestamp in samples():
        delivered = lambda e, m: offsets.append(m.offset() if e is None else -1)  # noqa: E731
        producer.produce(topic, value, key, partition=0, on_delivery=delivered, timestamp=timestamp, headers=headers)
    assert producer.flush(WAIT_S) == 0
    assert offsets == list(range(len(samples())))
    consumer = Consumer(
        {"bootstrap.servers": cluster.bootstrap_servers, "group.id": "x", "enable.auto.commit": False, "fetch.message.max.bytes": 2 * MEGABYTE}
    )
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    found = []
    deadline = time.monotonic() + 30
    while len(found) < len(samples()) and time.monotonic() < deadline:
        message = consumer.poll(1.0)
        if message is not None and message.error() is None:
            found.append((message.key(), message.value(), message.headers() or [], message.timestamp()[1]))
    assert found == samples()
    assert consumer.get_watermark_offsets(TopicPartition(topic, 0)) == (0, len(samples()))
    by_time = consumer.offsets_for_times([TopicPartition(topic, 0, 1_700_000_000_003)])
    assert by_time[0].offset == 3
    consumer.close()


@pytest.mark.parametrize("codec", CODECS)
def test_kafka_python(cluster: Cluster, codec: str) -> None:
    from kafka import KafkaConsumer, KafkaProducer
    from kafka import TopicPartition as Partition

    if codec == "lz4" and sys.version_info >= (3, 15):
        pytest.importorskip("lz4", reason="kafka-python needs the package lz4, which has no wheel for this Python")
    topic = make_topic(cluster, f"python-{codec}")
    servers = cluster.bootstrap_servers.split(",")
    producer = KafkaProducer(
        bootstrap_servers=servers, compression_type=None if codec == "none" else codec, acks="all", max_request_size=2 * MEGABYTE
    )
    rows = samples()
    sent = [producer.send(topic, value, key, [(n, v or b"") for n, v in headers], 0, timestamp) for key, value, headers, timestamp in rows]
    assert [one.get(WAIT_S).offset for one in sent] == list(range(len(rows)))
    producer.close()
    consumer = KafkaConsumer(
        bootstrap_servers=servers, auto_offset_reset="earliest", consumer_timeout_ms=20_000, max_partition_fetch_bytes=2 * MEGABYTE
    )
    partition = Partition(topic, 0)
    consumer.assign([partition])
    found = []
    for record in consumer:
        found.append((record.key, record.value, [(n, v) for n, v in record.headers], record.timestamp))
        if len(found) == len(rows):
            break
    assert found == [(k, v, [(n, h or b"") for n, h in headers], t) for k, v, headers, t in rows]
    assert consumer.beginning_offsets([partition])[partition] == 0
    assert consumer.end_offsets([partition])[partition] == len(rows)
    assert consumer.offsets_for_times({partition: rows[2][3]})[partition].offset == 2
    consumer.close()


@pytest.mark.parametrize("codec", CODECS)
def test_aiokafka(cluster: Cluster, codec: str) -> None:
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
    from aiokafka import TopicPartition as Partition

    topic = make_topic(cluster, f"aio-{codec}")
    rows = samples()

    async def round_trip() -> list[Any]:
        producer = AIOKafkaProducer(
            bootstrap_servers=cluster.bootstrap_servers,
            compression_type=None if codec == "none" else codec,
            acks="all",
            enable_idempotence=True,
            max_request_size=2 * MEGABYTE,
        )
        await producer.start()
        for number, (key, value, headers, timestamp) in enumerate(rows):
            result = await producer.send_and_wait(topic, value, key, 0, timestamp, [(n, v or b"") for n, v in headers])
            assert result.offset == number
        await producer.stop()
        consumer = AIOKafkaConsumer(bootstrap_servers=cluster.bootstrap_servers, auto_offset_reset="earliest", max_partition_fetch_bytes=2 * MEGABYTE)
        await consumer.start()
        consumer.assign([Partition(topic, 0)])
        found = []
        while len(found) < len(rows):
            record = await asyncio.wait_for(consumer.getone(), WAIT_S)
            found.append((record.key, record.value, [(n, v) for n, v in record.headers], record.timestamp))
        assert (await consumer.end_offsets([Partition(topic, 0)]))[Partition(topic, 0)] == len(rows)
        await consumer.stop()
        return found

    found = asyncio.run(round_trip())
    assert found == [(k, v, [(n, h or b"") for n, h in headers], t) for k, v, headers, t in rows]


@pytest.mark.skipif(shutil.which("kcat") is None, reason="kcat is not installed (Debian: apt-get install kcat)")
@pytest.mark.parametrize("codec", CODECS)
def test_kcat(cluster: Cluster, codec: str) -> None:
    topic = f"kcat-{codec}"
    cluster.create_topic(topic)
    lines = b"\n".join(b"k%d:value %d" % (number, number) for number in range(100))
    kcat = ["kcat", "-b", cluster.bootstrap_servers, "-t", topic, "-p", "0", "-K:"]
    subprocess.run([*kcat, "-P", "-z", codec], input=lines, timeout=WAIT_S, check=True)
    read = subprocess.run([*kcat, "-C", "-e", "-q", "-o", "beginning"], stdout=subprocess.PIPE, timeout=WAIT_S, check=True)
    assert read.stdout.splitlines() == lines.splitlines()


def test_a_too_large_record_is_refused_and_the_connection_stays_usable(cluster: Cluster) -> None:
    topic = make_topic(cluster, "too-large")
    producer = Producer({"bootstrap.servers": cluster.bootstrap_servers, "message.max.bytes": 5 * MEGABYTE})
    errors: list[Any] = []
    producer.produce(topic, b"x" * (2 * MEGABYTE), partition=0, on_delivery=lambda e, m: errors.append(e))
    producer.produce(topic, b"small", partition=0, on_delivery=lambda e, m: errors.append(e))
    assert producer.flush(WAIT_S) == 0
    assert errors[0] is not None and errors[0].name() == "MSG_SIZE_TOO_LARGE"
    assert errors[-1] is None


def test_topics_are_created_automatically_and_deleted(cluster: Cluster, admin: AdminClient) -> None:
    producer = Producer({"bootstrap.servers": cluster.bootstrap_servers})
    done: list[Any] = []
    producer.produce("by-itself", b"x", on_delivery=lambda e, m: done.append(e))
    assert producer.flush(WAIT_S) == 0 and done == [None]
    with pytest.raises(KafkaException, match="already exists"):
        admin.create_topics([NewTopic("by-itself", 1, 3)])["by-itself"].result(WAIT_S)
    admin.delete_topics(["by-itself"])["by-itself"].result(WAIT_S)
    wait_until("the topic to be gone", lambda: "by-itself" not in admin.list_topics(timeout=10).topics)
    make_topic(cluster, "by-itself", 2)
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap_servers, "group.id": "x"})
    assert consumer.get_watermark_offsets(TopicPartition("by-itself", 0), WAIT_S) == (0, 0)
    consumer.close()


def test_leaders_of_a_topic_are_spread_over_all_nodes(cluster: Cluster, admin: AdminClient) -> None:
    topic = make_topic(cluster, "spread", 6)

    def leaders() -> list[int]:
        return sorted(p.leader for p in admin.list_topics(topic, timeout=10).topics[topic].partitions.values())

    wait_until("two leaders on each node", lambda: leaders() == [1, 1, 2, 2, 3, 3])
