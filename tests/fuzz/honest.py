"""A well-behaved client during an attack: an idempotent producer and a consumer group. Checks their records, latency and rebalances."""

from __future__ import annotations

import threading
import time
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

from tests.chaos.history import History, Outcome, Send, check
from tests.fuzz.values import HONEST
from tests.integration.support.clients import QUIET

PARTITIONS = 3
RECORDS_PER_SECOND = 50
CONNECT_EVERY_SECONDS = 5.0
END_SECONDS = 60.0
"""Time limit for the last records, long enough for a slow machine."""


class Honest:
    """Use: `start`, `stop`, then `findings`. The topic has PARTITIONS partitions and is empty."""

    def __init__(self, bootstrap: str) -> None:
        self.latencies: list[tuple[float, float]] = []
        """(sending time, seconds until the acknowledgement), on the monotonic clock."""
        self.slowest_start_s = 0.0
        """Longest time until a new client had its metadata."""
        self.assigned = 0
        self.consumed = 0
        self._bootstrap = bootstrap
        self._histories = [History() for _ in range(PARTITIONS)]
        self._errors: list[str] = []
        self._ending, self._sent_all = threading.Event(), threading.Event()
        self._threads = [threading.Thread(target=work, daemon=True) for work in (self._produce, self._consume, self._connect)]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._ending.set()
        for thread in self._threads:
            thread.join(2 * END_SECONDS)

    def p99(self, start: float, end: float) -> float:
        """Latencies in seconds of the records sent between two moments."""
        taken = sorted(seconds for sent, seconds in self.latencies if start <= sent < end)
        return taken[len(taken) * 99 // 100] if taken else 0.0

    def findings(self) -> list[str]:
        """All problems of this client; [] if there are none."""
        found = list(self._errors)
        if any(thread.is_alive() for thread in self._threads):
            return [*found, "the honest client does not come to an end"]
        if self.assigned != 1:
            found.append(f"the honest group was assigned its partitions {self.assigned} times")
        for partition, history in enumerate(self._histories):
            history.final = self._read(partition, sum(send.outcome == Outcome.OK for send in history.sends))
            found += [f"partition {partition}: {text}" for text in check(history)]
        sent = sum(len(history.sends) for history in self._histories)
        if self.consumed != sent:
            found.append(f"the honest group was given {self.consumed} of {sent} records")
        if (committed := self._committed()) != sent:
            found.append(f"the honest group has committed {committed} of {sent} records")
        return found

    def _committed(self) -> int:
        consumer = Consumer(self._settings(**{"group.id": HONEST}))
        try:
            return sum(one.offset for one in consumer.committed([TopicPartition(HONEST, number) for number in range(PARTITIONS)], END_SECONDS))
        finally:
            consumer.close()

    def _settings(self, **more: Any) -> dict[str, Any]:
        return {"bootstrap.servers": self._bootstrap, **QUIET, "socket.timeout.ms": 30_000, **more}

    def _produce(self) -> None:
        producer = Producer(self._settings(**{"enable.idempotence": True, "acks": "all", "linger.ms": 0}))
        number, start = 0, time.monotonic()
        while not self._ending.is_set():
            partition = number % PARTITIONS
            send = Send(b"honest:%d" % number, Outcome.UNKNOWN)
            self._histories[partition].sends.append(send)
            producer.produce(HONEST, send.value, partition=partition, on_delivery=self._delivered(send))
            number += 1
            while (left := start + number / RECORDS_PER_SECOND - time.monotonic()) > 0:
                producer.poll(left)
        if producer.flush(END_SECONDS):
            self._errors.append("honest records were not acknowledged")
        self._sent_all.set()

    def _connect(self) -> None:
        while not self._ending.wait(CONNECT_EVERY_SECONDS):
            start = time.monotonic()
            try:
                Producer(self._settings()).list_topics(HONEST, timeout=END_SECONDS)
            except KafkaException as error:
                self._errors.append(f"a new honest client got no metadata: {error}")
            self.slowest_start_s = max(self.slowest_start_s, time.monotonic() - start)

    def _delivered(self, send: Send) -> Any:
        sent = time.monotonic()

        def delivered(error: KafkaError | None, message: Any) -> None:
            if error is None:
                self.latencies.append((sent, message.latency()))  # measured by librdkafka, because this process is busy with the attack
                send.outcome, send.offset = Outcome.OK, message.offset()
            else:
                self._errors.append(f"an honest record was refused: {error}")

        return delivered

    def _consume(self) -> None:
        settings = {"group.id": HONEST, "auto.offset.reset": "earliest", "auto.commit.interval.ms": 500, "session.timeout.ms": 45_000}
        consumer = Consumer(self._settings(**settings, on_commit=self._on_commit))

        def assigned(_consumer: Consumer, _partitions: list[TopicPartition]) -> None:
            self.assigned += 1

        consumer.subscribe([HONEST], on_assign=assigned)
        end = 0.0
        while not end or time.monotonic() < end:
            if not end and self._sent_all.is_set():
                end = time.monotonic() + END_SECONDS
            if end and self.consumed >= sum(len(history.sends) for history in self._histories):
                break
            for message in consumer.consume(100, 0.1):
                if message.error() is None:
                    self.consumed += 1
                    self._histories[message.partition()].polls["group"].append([(message.offset(), message.value())])
        consumer.close()

    def _on_commit(self, error: KafkaError | None, _partitions: list[TopicPartition]) -> None:
        if error is not None and error.code() != KafkaError._NO_OFFSET:
            self._errors.append(f"an honest commit has failed: {error}")

    def _read(self, partition: int, count: int) -> list[tuple[int, bytes]]:
        """The first `count` records of a partition, read by a new consumer."""
        consumer = Consumer(self._settings(**{"group.id": "reader", "enable.auto.commit": False}))
        consumer.assign([TopicPartition(HONEST, partition, OFFSET_BEGINNING)])
        found: list[tuple[int, bytes]] = []
        end = time.monotonic() + END_SECONDS
        while len(found) < count and time.monotonic() < end:
            found += [(message.offset(), message.value()) for message in consumer.consume(1000, 0.2) if message.error() is None]
        consumer.close()
        return found
