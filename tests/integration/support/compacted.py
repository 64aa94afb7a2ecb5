"""A compacted topic on real nodes."""

from __future__ import annotations

import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

from tests.support.processes import ProcessCluster

TOPIC = "prices"
ENVIRONMENT = {"CHRONIK_CLUSTER_STORAGE_WAL_SEGMENT_SIZE": str(256 << 10), "CHRONIK_KAFKA__LOG_CLEANER_BACKOFF_MS": "200"}
CONFIG = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "0"}


def read_all(cluster: ProcessCluster, topic: str = TOPIC) -> dict[bytes, bytes | None]:
    """The newest value of each key. Deleted keys have the value None until their tombstones are gone."""
    at_the_end = {"enable.partition.eof": True, "fetch.wait.max.ms": 10}  # the end is reported when a fetch finds nothing
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "reader", "enable.auto.commit": False, **at_the_end})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    found: dict[bytes, bytes | None] = {}
    deadline = time.monotonic() + 60
    try:
        while True:
            assert time.monotonic() < deadline, "the consumer never reached the end"
            message = consumer.poll(1.0)
            if message is None:
                continue
            error = message.error()
            if error is None:
                found[message.key()] = message.value()
            elif error.code() == KafkaError._PARTITION_EOF:
                return found
    finally:
        consumer.close()
