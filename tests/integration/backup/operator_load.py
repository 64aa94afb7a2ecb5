"""The producers of `test_operator.py`, and the plain model of what they have written."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from random import Random

from confluent_kafka import KafkaError, KafkaException, Producer

from tests.integration.support.clients import producer_of
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

TOPIC = "ledger"
PARTITIONS = 3
KEYS = 12
PADDING = b"." * 300


def now_ms() -> int:
    return int(time.time() * 1000)


@dataclass(frozen=True)
class Sent:
    """A record. Its `number` rises with each record of its `key`."""

    key: str
    number: int
    partition: int

    @property
    def value(self) -> bytes:
        return b"%s %d %s" % (self.key.encode(), self.number, PADDING)


@dataclass(eq=False)
class Unit:
    """A record outside a transaction, or a transaction. It counts at some time in `dated`, and was confirmed at `done_ms`.

    `present`: the records that the topic must have. If it is `unsure`, the topic has all of these or none.
    """

    began_ms: int
    records: list[Sent] = field(default_factory=list)
    dated: range = range(0)
    done_ms: int | None = None
    present: set[Sent] = field(default_factory=set)
    unsure: bool = False


class Writer(threading.Thread):
    """Writes until it is stopped. `units` may be read while it is `resting`."""

    def __init__(self, cluster: ProcessCluster, name: str, seed: int) -> None:
        super().__init__(name=name, daemon=True)
        self.cluster = cluster
        self.random = Random(f"{name} {seed}")
        self.units: list[Unit] = []
        self.failure: Exception | None = None
        self.stopping = self.wants_rest = self.resting = False
        self._count = 0

    def run(self) -> None:
        try:
            self.producer = self.connect()
            while not self.stopping:
                if not self.wants_rest:
                    self.resting = False
                    self.write()
                elif not self.producer.flush(0.02):
                    self.resting = True
                time.sleep(self.random.uniform(0, 0.03))
        except Exception as error:  # noqa: BLE001 - the next wait raises it
            self.failure = error

    def connect(self) -> Producer:
        return producer_of(self.cluster)

    def write(self) -> None:
        raise NotImplementedError

    def next_record(self, unit: Unit) -> Sent:
        self._count += 1
        key = self.random.randrange(KEYS)
        unit.records.append(Sent(f"{self.name}-{key}", self._count, key % PARTITIONS))
        return unit.records[-1]


class KeyedWriter(Writer):
    """Idempotent, with many records in flight."""

    def write(self) -> None:
        unit = Unit(now_ms())
        unit.dated = range(unit.began_ms, unit.began_ms + 1)
        record = self.next_record(unit)

        def delivered(error: KafkaError | None, _: object) -> None:
            assert error is None, f"{record} has failed: {error}"
            unit.present = {record}
            unit.done_ms = now_ms()

        self.units.append(unit)
        self.producer.produce(TOPIC, record.value, record.key, record.partition, on_delivery=delivered, timestamp=unit.began_ms)
        self.producer.poll(0)


class TransactionalWriter(Writer):
    """Nearly always has a transaction open, in several partitions. A transaction outlasts every outage of the test, so none may fail."""

    def connect(self) -> Producer:
        producer = producer_of(self.cluster, **{"transactional.id": self.name, "transaction.timeout.ms": 600_000})
        producer.init_transactions(WAIT_S)
        return producer

    def write(self) -> None:
        unit = Unit(now_ms())
        self.units.append(unit)
        self.producer.begin_transaction()
        for _ in range(self.random.randint(2, 6)):
            record = self.next_record(unit)
            self.producer.produce(TOPIC, record.value, record.key, record.partition)
            time.sleep(self.random.uniform(0, 0.08))
        assert self.producer.flush(2 * WAIT_S) == 0
        if self.random.random() < 0.25:
            self._end(self.producer.abort_transaction)
        else:
            decided_ms = now_ms()
            self._end(self.producer.commit_transaction)
            unit.dated = range(decided_ms, now_ms() + 1)
            unit.present = set(unit.records)
        unit.done_ms = now_ms()

    def _end(self, end) -> None:
        while True:
            try:
                return end(WAIT_S)
            except KafkaException as error:
                if not error.args[0].retriable() or self.stopping:
                    raise


class Load:
    """One keyed and two transactional producers."""

    def __init__(self, cluster: ProcessCluster, seed: int) -> None:
        self._writers = [KeyedWriter(cluster, "keyed", seed), *(TransactionalWriter(cluster, name, seed) for name in ("bank", "shop"))]

    @property
    def units(self) -> list[Unit]:
        return [unit for writer in self._writers for unit in list(writer.units)]

    def __enter__(self) -> Load:
        for writer in self._writers:
            writer.start()
        return self

    def __exit__(self, *_: object) -> None:
        for writer in self._writers:
            writer.stopping = True
        for writer in self._writers:
            writer.join(5)

    def _wait(self, what: str, condition) -> None:
        def reached() -> bool:
            for writer in self._writers:
                if writer.failure is not None:
                    raise AssertionError(f"producer {writer.name} has failed") from writer.failure
            return all(map(condition, self._writers))

        wait_until(what, reached)

    def wait_for_more(self) -> None:
        """Each producer finishes something that it has not begun yet."""
        counts = {writer: len(writer.units) for writer in self._writers}
        self._wait("more records", lambda writer: any(unit.done_ms for unit in writer.units[counts[writer] :]))

    @contextmanager
    def resting(self) -> Iterator[None]:
        """Meanwhile nothing is in flight, and no transaction is open."""
        for writer in self._writers:
            writer.wants_rest = True
        self._wait("the producers to rest", lambda writer: writer.resting)
        yield
        for writer in self._writers:
            writer.wants_rest = False
        self._wait("the producers to go on", lambda writer: not writer.resting)
