"""Load on small logs that begin segments, are deleted and are compacted all the time, and the check of every record afterwards.

One idempotent producer writes to three topics: `kept` keeps everything, `deleted` a few MiB, `compacted` the newest record of each key. A consumer
reads `kept` and commits its offsets.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.chaos.compacted import Update, check_compacted
from tests.chaos.history import History, Outcome, Send, check
from tests.chaos.replicas import differences
from tests.chaos.run import CLIENT
from tests.integration.support.clients import ADMIN
from tests.support.processes import ProcessCluster, wait_until

KEPT, DELETED, COMPACTED = "kept", "deleted", "compacted"
PARTITIONS = 2
KEYS = 500
MIB = 1 << 20
SEGMENTS = {"segment.bytes": MIB, "file.delete.delay.ms": 1000}
TOPICS: dict[str, dict[str, object]] = {
    KEPT: SEGMENTS,
    DELETED: {**SEGMENTS, "retention.bytes": 4 * MIB},
    COMPACTED: {**SEGMENTS, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01, "delete.retention.ms": 1000},
}
RECORD_BYTES = {KEPT: 1000, DELETED: 20_000, COMPACTED: 4000}
SETTINGS = {
    "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "CHRONIK_KAFKA__OFFSETS_TOPIC_SEGMENT_BYTES": str(MIB),
    "CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS": "1000",
    "CHRONIK_KAFKA__LOG_CLEANER_BACKOFF_MS": "200",
    "CHRONIK_CLUSTER_STORAGE_WRITE_ONCE_SIZE": "2000",  # most records of two topics, and those of `kept` when they gather
}
"""Settings of the nodes."""
GROUP = "reader"
FILLER = random.Random(1).randbytes(max(RECORD_BYTES.values()))
BUSY = {"loop_stalled", "disk_slow", "clock_skew"}
"""Problems that nodes report because the machine is busy."""


def value_of(name: bytes, topic: str) -> bytes:
    """A record: its unique name, filled up to the size for its topic."""
    return name + b"|" + FILLER[: RECORD_BYTES[topic]]


def name_of(value: bytes, topic: str) -> bytes:
    """The name in a record. The whole value, if it is not exactly what was sent."""
    name = value.split(b"|", 1)[0]
    return name if value == value_of(name, topic) else value


@dataclass
class Load:
    """`rate`: records per second and partition."""

    bootstrap: str
    rate: int = 100
    histories: dict[tuple[str, int], History] = field(default_factory=dict)
    updates: list[list[Update]] = field(default_factory=lambda: [[] for _ in range(PARTITIONS)])
    acknowledged_at: dict[tuple[str, int], float] = field(default_factory=dict)
    acknowledged: int = 0
    committed: dict[int, int] = field(default_factory=dict)
    stop: threading.Event = field(default_factory=threading.Event)
    problems: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.histories = {(topic, partition): History() for topic in (KEPT, DELETED) for partition in range(PARTITIONS)}
        self.acknowledged_at = {(topic, partition): 0.0 for topic in TOPICS for partition in range(PARTITIONS)}
        self._threads = [threading.Thread(target=work, daemon=True) for work in (self._produce, self._consume)]

    def start(self) -> None:
        admin = AdminClient({"bootstrap.servers": self.bootstrap, **ADMIN})
        topics = [NewTopic(topic, PARTITIONS, 3, config={name: str(value) for name, value in config.items()}) for topic, config in TOPICS.items()]
        for created in admin.create_topics(topics).values():
            created.result(30)
        for thread in self._threads:
            thread.start()
        self.wait_written(0.0)

    def wait_written(self, moment: float, seconds: float = 60.0) -> None:
        """Wait until each partition has acknowledged something after `moment` (monotonic)."""
        wait_until("acknowledgements of all partitions", lambda: self.problems or min(self.acknowledged_at.values()) > moment, seconds)

    def end(self) -> None:
        self.stop.set()
        for thread in self._threads:
            thread.join(120)

    # -- producer -------------------------------------------------------------------------------------------------

    def _produce(self) -> None:
        settings = {"enable.idempotence": True, "linger.ms": 2, "message.timeout.ms": 0, "retry.backoff.ms": 50, "retry.backoff.max.ms": 200}
        metadata = {"topic.metadata.refresh.interval.ms": 1000}
        producer = Producer(
            {"bootstrap.servers": self.bootstrap, "error_cb": self._on_error, **settings, **metadata, **CLIENT, "socket.timeout.ms": 10_000}
        )
        rng = random.Random(2)
        number, next_at = 0, time.monotonic()
        while not self.stop.is_set() and not self.problems:
            for place in self.acknowledged_at:
                self._send(producer, place, b"%d" % number, rng)
                number += 1
            next_at = max(next_at + 1 / self.rate, time.monotonic() - 0.1)
            producer.poll(0)
            while (ahead := next_at - time.monotonic()) > 0:
                producer.poll(ahead)
        if producer.flush(120):
            self.problems.append("records were not acknowledged within two minutes")

    def _send(self, producer: Producer, place: tuple[str, int], name: bytes, rng: random.Random) -> None:
        topic, partition = place
        key = value = None
        sent: Send | Update
        if topic == COMPACTED:
            key = b"%d" % rng.randrange(KEYS)
            sent = Update(key, name if rng.random() < 0.9 else None)
            self.updates[partition].append(sent)
        else:
            sent = Send(name, Outcome.UNKNOWN)
            self.histories[place].sends.append(sent)
        if sent.value is not None:
            value = value_of(name, topic)

        def delivered(error: KafkaError | None, message: Any) -> None:
            if error is not None:
                self.problems.append(f"{topic}-{partition}: a record was not acknowledged: {error}")
                return
            offset = message.offset()
            sent.outcome, sent.offset = Outcome.OK, offset if offset is not None and offset >= 0 else -1
            self.acknowledged_at[place] = time.monotonic()
            self.acknowledged += 1

        while True:
            try:
                producer.produce(topic, value, key, partition=partition, on_delivery=delivered)
                return
            except BufferError:  # the cluster is away for long
                producer.poll(0.1)

    def _on_error(self, error: KafkaError) -> None:
        if error.fatal():
            self.problems.append(f"the producer gave up: {error}")

    # -- consumer -------------------------------------------------------------------------------------------------

    def _consume(self) -> None:
        consumer = Consumer({"bootstrap.servers": self.bootstrap, "group.id": GROUP, "enable.auto.commit": False, **CLIENT})
        consumer.assign([TopicPartition(KEPT, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        while not self.stop.is_set():
            polls: dict[int, list[tuple[int, bytes]]] = {}
            for message in consumer.consume(500, 0.2):
                if message.error() is None:
                    polls.setdefault(message.partition(), []).append((message.offset(), name_of(message.value(), KEPT)))
            for partition, poll in polls.items():
                self.histories[KEPT, partition].polls[GROUP].append(poll)
            if polls:
                self._commit(consumer, {partition: poll[-1][0] + 1 for partition, poll in polls.items()})
        consumer.close()

    def _commit(self, consumer: Consumer, offsets: dict[int, int]) -> None:
        try:
            done = consumer.commit(offsets=[TopicPartition(KEPT, partition, offset) for partition, offset in offsets.items()], asynchronous=False)
        except Exception:  # noqa: BLE001 - the coordinator is away; what it stored is unknown
            return
        self.committed.update({one.partition: one.offset for one in done or () if one.error is None})

    # -- check ----------------------------------------------------------------------------------------------------

    def check(self, cleaned: bool = True) -> list[str]:
        """Read all partitions with a new consumer, after `end`. Returns all anomalies. `cleaned`: records must have been deleted and compacted."""
        found = list(self.problems)
        for (topic, partition), history in self.histories.items():
            history.final = [(offset, name_of(value or b"", topic)) for offset, _, value in read_partition(self.bootstrap, topic, partition)]
            if topic == DELETED and history.final:
                history.start = history.final[0][0]
                if cleaned and not history.start:
                    found.append(f"{topic}-{partition}: nothing was deleted")
            found += [f"{topic}-{partition}: {text}" for text in check(history)]
        for partition, updates in enumerate(self.updates):
            read = read_partition(self.bootstrap, COMPACTED, partition)
            final = [(offset, key or b"", name_of(value, COMPACTED) if value is not None else None) for offset, key, value in read]
            if cleaned and len(final) == final[-1][0] + 1:
                found.append(f"{COMPACTED}-{partition}: nothing was compacted")
            found += [f"{COMPACTED}-{partition}: {text}" for text in check_compacted(updates, final)]
        return found + self._check_committed()

    def _check_committed(self) -> list[str]:
        consumer = Consumer({"bootstrap.servers": self.bootstrap, "group.id": GROUP, **CLIENT})
        stored = consumer.committed([TopicPartition(KEPT, partition) for partition in range(PARTITIONS)], timeout=60)
        consumer.close()
        found = {one.partition: one.offset for one in stored}
        return [f"{KEPT}-{at}: offset {offset} was committed, {found[at]} is stored" for at, offset in self.committed.items() if found[at] < offset]


def read_partition(bootstrap: str, topic: str, partition: int, seconds: float = 120.0) -> list[tuple[int, bytes | None, bytes | None]]:
    """(offset, key, value) of all records up to the present end. Without new records the log may end with some that were compacted away."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "final", "enable.auto.commit": False, "enable.partition.eof": True, **CLIENT})
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
    found: list[tuple[int, bytes | None, bytes | None]] = []
    deadline = time.monotonic() + seconds
    try:
        end = _end_of(consumer, TopicPartition(topic, partition))
        while time.monotonic() < deadline:
            for message in consumer.consume(5000, 0.1):
                if message.error() is None:
                    found.append((message.offset(), message.key(), message.value()))
                    if message.offset() + 1 >= end:
                        return found
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    return found
    finally:
        consumer.close()
    raise AssertionError(f"the final read of {topic}-{partition} does not end; {len(found)} records were read")


def _end_of(consumer: Consumer, place: TopicPartition) -> int:
    found: list[int] = []

    def known() -> bool:
        consumer.list_topics(place.topic, 10)  # librdkafka would keep metadata without a leader
        found[:] = consumer.get_watermark_offsets(place, timeout=10)  # raises while the partition has no leader
        return True

    wait_until(f"the end of {place.topic}-{place.partition}", known, 60)
    return found[1]


def problems_of(cluster: ProcessCluster) -> Iterator[str]:
    """What the nodes report in `/health`, except for a busy machine."""
    import json

    for node in cluster.nodes.values():
        health = json.loads(node.get("/health")[1])
        yield from (f"node {node.node}: {problem['reason']}" for problem in health.get("problems", ()) if problem["code"] not in BUSY)


def wait_healthy(cluster: ProcessCluster, seconds: float = 120.0) -> None:
    """Wait until no node reports a problem."""
    found: list[str] = []

    def healthy() -> bool:
        found[:] = problems_of(cluster)
        return not found

    try:
        wait_until("the cluster to be healthy", healthy, seconds)
    except AssertionError as error:
        raise AssertionError(f"{error}; {'; '.join(found)}\n{cluster.log_tails()}") from None


def finish(cluster: ProcessCluster, load: Load, found: Sequence[str]) -> list[str]:
    """End the load, check all records, stop the nodes and compare their replicas. Prints and returns all anomalies, `found` included."""
    load.end()
    anomalies = [*found, *(text for text in load.check() if text not in found)]
    wait_healthy(cluster)
    cluster.stop()
    for topic in TOPICS:
        anomalies += differences({id_: node.directory / "data" for id_, node in cluster.nodes.items()}, topic, topic == COMPACTED)
    for text in anomalies[:20]:
        print(text)
    return anomalies
