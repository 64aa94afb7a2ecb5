"""Three unmodified clients at work while something happens to the cluster: an idempotent producer, a consumer group, transactions.

At the end `problems()` compares what they were told with what is in the log: nothing lost, nothing twice, no failed send, no wrong report.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from itertools import pairwise
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer

from tests.integration.support.clients import make_topic
from tests.support.processes import ProcessCluster, wait_until
from tests.support.reports import Reports, Stored, wrong_reports

CLIENT = {"log_level": 0}
"""Otherwise the defaults, which applications use."""
NO_REBOOTSTRAP = {"metadata.recovery.strategy": "none"}
"""A consumer of librdkafka 2.16 can deadlock if it bootstraps again while it checks its position with a new leader."""
PAUSE_S = 0.01
PER_TRANSACTION = 5
NO_COORDINATOR = (KafkaError.COORDINATOR_LOAD_IN_PROGRESS, KafkaError.COORDINATOR_NOT_AVAILABLE, KafkaError.NOT_COORDINATOR)


class Load:
    """Use it as a context manager: the clients run inside it, and have ended after it."""

    def __init__(self, cluster: ProcessCluster, partitions: int = 6, size: int = 100, replicas: int = 3) -> None:
        self._replicas = replicas
        self._cluster = cluster
        self._partitions = partitions
        self._padding = b"x" * size
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._guard, args=(work,), daemon=True) for work in (self._produce, self._consume, self._transact)]
        self.sent: list[bytes] = []
        self.acknowledged: list[tuple[float, bytes]] = []
        self.read: list[bytes] = []
        self.committed: list[bytes] = []
        self.failures: list[str] = []
        self._reports = Reports()
        self._committed_reports: list[tuple[int, int | None, bytes]] = []
        self.repeats_commits = False
        """Set it while the group's offsets may have no majority of replicas. The client gives a commit up after three attempts."""

    def __enter__(self) -> Load:
        for topic in ("sent", "booked"):
            make_topic(self._cluster, topic, self._partitions, self._replicas)
        for thread in self._threads:
            thread.start()
        self.wait_progress()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            if kind is None:
                self.wait_progress()
        finally:
            self._stop.set()
            for thread in self._threads:
                thread.join(120)

    def wait_progress(self) -> None:
        """Wait until each client has done something more."""
        before = [len(done) for done in (self.acknowledged, self.read, self.committed)]
        wait_until(
            "all clients to go on",
            lambda: self.failures or all(len(done) > n for done, n in zip((self.acknowledged, self.read, self.committed), before, strict=True)),
        )
        assert self.failures == [], self.failures

    def _guard(self, work: Any) -> None:
        try:
            work()
        except Exception as error:  # noqa: BLE001 - reported by the test
            self.failures.append(f"{work.__name__}: {error!r}")

    def _produce(self) -> None:
        producer = Producer({"bootstrap.servers": self._cluster.bootstrap, "enable.idempotence": True, **CLIENT})

        def delivered(error: KafkaError | None, message: Any) -> None:
            if error is not None:
                self.failures.append(f"a record was not accepted: {error}")
            else:
                self._reports(error, message)
                self.acknowledged.append((time.monotonic(), message.value()))

        while not self._stop.is_set():
            value = b"%d:%s" % (len(self.sent), self._padding)
            self.sent.append(value)
            producer.produce("sent", value, key=b"%d" % (len(self.sent) % 100), on_delivery=delivered)
            producer.poll(PAUSE_S)
        if producer.flush(60):
            self.failures.append("records were not acknowledged within a minute")

    def _consume(self) -> None:
        """Reads `sent` in a group, and commits every batch."""
        settings = {"group.id": "load", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = Consumer({"bootstrap.servers": self._cluster.bootstrap, **settings, **NO_REBOOTSTRAP, **CLIENT})
        consumer.subscribe(["sent"])
        idle_since = time.monotonic()
        while not (self._stop.is_set() and len(self.read) >= len(self.sent)) and time.monotonic() - idle_since < 60:
            batch = [message.value() for message in consumer.consume(500, 0.1) if message.error() is None]
            if batch:
                idle_since = time.monotonic()
                self.read += batch
                self._commit(consumer)
        consumer.close()

    def _commit(self, consumer: Consumer) -> None:
        while True:
            try:
                consumer.commit(asynchronous=False)
                return
            except KafkaException as error:
                if not self.repeats_commits or error.args[0].code() not in NO_COORDINATOR:
                    raise

    def _transact(self) -> None:
        """Every third transaction is aborted. Its records must never be seen."""
        producer = Producer({"bootstrap.servers": self._cluster.bootstrap, "transactional.id": "load", **CLIENT})
        producer.init_transactions(60)
        number = 0
        while not self._stop.is_set():
            number += 1
            values = [b"%d-%d" % (number, part) for part in range(PER_TRANSACTION)]
            reports = Reports()
            producer.begin_transaction()
            for value in values:
                producer.produce("booked", value, key=value, on_delivery=reports)
            if number % 3:
                producer.commit_transaction(60)
                self.committed += values
                self.failures += reports.failed
                self._committed_reports += reports.delivered
            else:
                producer.flush(60)
                producer.abort_transaction(60)
            time.sleep(PAUSE_S)

    def longest_pause_s(self) -> float:
        """The longest time without an acknowledgement."""
        return max((b - a for (a, _), (b, _) in pairwise(self.acknowledged)), default=0.0)

    def problems(self, restored: ProcessCluster | None = None) -> list[str]:
        """Call it after the end, while the cluster still runs, or with a cluster that was restored from its backup."""
        self._cluster = restored or self._cluster
        sent, booked = self._log("sent"), self._log("booked")
        found = self.failures + self._reports.problems(sent) + wrong_reports(self._committed_reports, booked)
        acknowledged = [value for _, value in self.acknowledged]
        for what, seen, wanted in (
            ("acknowledged to the producer", acknowledged, self.sent),
            ("in the log", [value for *_, value in sent], self.sent),
            ("read by the group", self.read, self.sent),
            ("committed by transactions", [value for *_, value in booked], self.committed),
        ):
            lost, surplus = Counter(wanted) - Counter(seen), Counter(seen) - Counter(wanted)
            found += [f"{what}: {len(lost)} of {len(wanted)} are missing, such as {next(iter(lost))[:20]!r}"] if lost else []
            found += [f"{what}: {len(surplus)} are there twice or wrongly, such as {next(iter(surplus))[:20]!r}"] if surplus else []
        return found

    def _log(self, topic: str) -> list[Stored]:
        """All committed records of a topic."""
        consumer = Consumer(
            {
                "bootstrap.servers": self._cluster.bootstrap,
                "group.id": f"check-{topic}",
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "enable.partition.eof": True,
                "fetch.wait.max.ms": 10,
                **CLIENT,
            }
        )
        consumer.subscribe([topic])
        ended, found, end = set[int](), list[Stored](), time.monotonic() + 60
        while len(ended) < self._partitions and time.monotonic() < end:
            for message in consumer.consume(5000, 0.5):
                error = message.error()
                if error is None:
                    found.append((message.partition(), message.offset(), message.value()))
                elif error.code() == KafkaError._PARTITION_EOF:
                    ended.add(message.partition())
        consumer.close()
        return found
