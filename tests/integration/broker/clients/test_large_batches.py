"""Batches of up to 64 MiB on three real nodes."""

from contextlib import closing
from random import Random
from zlib import crc32

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

pytestmark = [pytest.mark.slow, pytest.mark.cluster]
MIB = 1 << 20


def test_large_records_reach_a_node_that_was_away_and_survive_a_crash_of_all(kafka_cluster):
    kafka_cluster.create_topic("scans", partitions=1, config={"max.message.bytes": str(100 * MIB), "cleanup.policy": "compact"})
    client = {"bootstrap.servers": kafka_cluster.bootstrap_servers, "message.max.bytes": 100 * MIB, "fetch.max.bytes": 100 * MIB, "log_level": 0}
    producer, data = Producer({**client, "enable.idempotence": True}), Random(1).randbytes(64 * MIB)

    def send(size):
        errors = []
        producer.produce("scans", data[:size], key=str(size), on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(120) == 0
        return errors[0]

    sizes = [50_000_000, 10, 64 * MIB - 200, 20 * MIB, 11]
    assert send(sizes[0]) is None
    kafka_cluster.kill(1)
    assert [send(size) for size in sizes[1:-1]] == [None] * 3
    kafka_cluster.restart()
    kafka_cluster.kill(2)
    assert send(sizes[-1]) is None  # node 1 has caught up
    assert send(64 * MIB).code() == KafkaError.MSG_SIZE_TOO_LARGE
    kafka_cluster.kill(1)
    kafka_cluster.kill(3)
    kafka_cluster.restart()

    expected = [crc32(data[:size]) for size in sizes]
    with closing(Consumer({**client, "group.id": "readers", "enable.auto.commit": False, "check.crcs": True})) as consumer:
        consumer.assign([TopicPartition("scans", 0, 0)])
        assert [crc32(consumer.poll(120).value()) for _ in sizes] == expected
    assert [crc32(record.value) for record in kafka_cluster.records("scans", count=len(sizes))] == expected
