"""Real consumers read every record once and in order although every other Fetch finds no room, and none may wait."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable, Iterator

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from tests.integration.support.clients import QUIET, make_topic, producer_of
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster

pytestmark = pytest.mark.slow

TOPIC, PARTITIONS, BATCHES = "events", 48, 5
RECORDS = PARTITIONS * BATCHES
ONE_BATCH_BYTES = 1_500
SECONDS = 120
NODE = """
import collections
from broker.handlers import fetch
from broker.serving import fetch_sessions
from cli.main import main

requests, handle, empty = collections.Counter(), fetch.FetchHandler.handle, fetch.FetchHandler._empty

def counted(self, request):
    requests[request.connection] += 1
    fetch_sessions.FetchSessions.admit = lambda *_: requests[request.connection] % 2 == 0
    handle(self, request)

def logged(self, *call):
    print("no room", flush=True)
    return empty(self, *call)

fetch_sessions.OPEN_BYTES = 1
fetch.FetchHandler.handle = counted
fetch.FetchHandler._empty = logged
main()
"""
Found = list[tuple[int, int]]


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(tmp_path_factory.mktemp("no-room"), 1, {"CHRONIK_KAFKA__QUEUED_MAX_REQUEST_BYTES": str(128 << 20)})
    cluster.nodes[1].program = [sys.executable, "-c", NODE]
    with cluster:
        make_topic(cluster, TOPIC, PARTITIONS, 1)
        producer = producer_of(cluster)
        for _ in range(BATCHES):
            for partition in range(PARTITIONS):
                producer.produce(TOPIC, bytes(1_000), partition=partition)
            assert producer.flush(WAIT_S) == 0
        yield cluster
        assert cluster.surprises() == []


def with_confluent(cluster: ProcessCluster) -> Found:
    settings = {"group.id": "x", "enable.auto.commit": False, "max.partition.fetch.bytes": ONE_BATCH_BYTES}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **QUIET, **settings})
    consumer.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
    found: Found = []
    end = time.monotonic() + SECONDS
    while len(found) < RECORDS and time.monotonic() < end:
        for message in consumer.consume(RECORDS, 0.2):
            assert message.error() is None
            found.append((message.partition(), message.offset()))
    consumer.close()
    return found


def with_kafka_python(cluster: ProcessCluster) -> Found:
    from kafka import KafkaConsumer
    from kafka import TopicPartition as Partition

    consumer = KafkaConsumer(bootstrap_servers=cluster.bootstrap, auto_offset_reset="earliest", max_partition_fetch_bytes=ONE_BATCH_BYTES)
    consumer.assign([Partition(TOPIC, partition) for partition in range(PARTITIONS)])
    found: Found = []
    end = time.monotonic() + SECONDS
    while len(found) < RECORDS and time.monotonic() < end:
        (consumer.pause if not consumer.paused() else consumer.resume)(Partition(TOPIC, 0))  # the session forgets it, and adds it again
        found += [(record.partition, record.offset) for records in consumer.poll(300).values() for record in records]
    consumer.close()
    return found


def with_aiokafka(cluster: ProcessCluster) -> Found:
    from aiokafka import AIOKafkaConsumer
    from aiokafka import TopicPartition as Partition

    async def read() -> Found:
        found: Found = []
        end = time.monotonic() + SECONDS
        async with AIOKafkaConsumer(
            bootstrap_servers=cluster.bootstrap, auto_offset_reset="earliest", max_partition_fetch_bytes=ONE_BATCH_BYTES
        ) as consumer:
            consumer.assign([Partition(TOPIC, partition) for partition in range(PARTITIONS)])
            while len(found) < RECORDS and time.monotonic() < end:
                found += [(record.partition, record.offset) for records in (await consumer.getmany(timeout_ms=300)).values() for record in records]
        return found

    return asyncio.run(read())


@pytest.mark.parametrize("read", [with_confluent, with_kafka_python, with_aiokafka])
def test_a_consumer_reads_all_records(single: ProcessCluster, read: Callable[[ProcessCluster], Found]) -> None:
    log = single.nodes[1].log
    before = len(log.read_text())
    found = read(single)
    assert sorted(found, key=lambda one: one[0]) == [(partition, offset) for partition in range(PARTITIONS) for offset in range(BATCHES)]
    text = log.read_text()[before:]
    assert "no room" in text
