"""Transactions with offsets at a fixed rate: each writes one record, adds a group's offset, and commits."""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition

from benchmarks.client.job import Job, latencies_ms
from benchmarks.saturation import is_saturated

PARTITIONS = 3
RECORD_BYTES = 100
WAIT_S = 60
WARM_UP_TRANSACTIONS = 10


class Worker:
    """One transactional producer, and the groups whose offsets it commits. Their names differ by one, so each has another partition."""

    def __init__(self, access: Mapping[str, Any], topic: str, name: str) -> None:
        self._topic = topic
        self._groups = []
        for number in range(PARTITIONS):
            consumer = Consumer({**access, "group.id": f"{name}-{number}"})
            self._groups.append(consumer.consumer_group_metadata())
            consumer.close()
        self._producer = Producer({**access, "transactional.id": name, "linger.ms": 0})
        self._producer.init_transactions(WAIT_S)

    def run(self, count: int, interval_s: float, first_s: float) -> list[float]:
        """Commit `count` transactions, of which the first is due at `first_s`. Returns the seconds of each."""
        taken = []
        for number in range(count):
            time.sleep(max(first_s + number * interval_s - time.perf_counter(), 0))
            began_s = time.perf_counter()
            offsets = [TopicPartition(self._topic, 0, number)]
            self._producer.begin_transaction()
            self._producer.produce(self._topic, bytes(RECORD_BYTES), partition=number % PARTITIONS)
            self._producer.flush(WAIT_S)
            self._producer.send_offsets_to_transaction(offsets, self._groups[number % PARTITIONS], WAIT_S)
            self._producer.commit_transaction(WAIT_S)
            taken.append(time.perf_counter() - began_s)
        return taken


class Workers:
    """Producers that share a rate evenly, and are warmed up. `rate`: transactions a second of all; 0 has no limit."""

    def __init__(self, access: Mapping[str, Any], topic: str, producers: int, rate: float) -> None:
        self._apart_s = 1 / rate if rate else 0.0
        self._workers = [Worker(access, topic, f"{topic}-worker-{number}") for number in range(producers)]
        self.run(WARM_UP_TRANSACTIONS)

    def run(self, count: int) -> list[float]:
        """Let each producer commit `count` transactions. Returns the seconds of all, in the order in which they were due."""
        now_s = time.perf_counter()
        interval_s = self._apart_s * len(self._workers)
        with ThreadPoolExecutor(len(self._workers)) as threads:
            runs = [threads.submit(worker.run, count, interval_s, now_s + number * self._apart_s) for number, worker in enumerate(self._workers)]
        turns = zip(*(run.result() for run in runs), strict=True)
        return [seconds for turn in turns for seconds in turn]


def run(job: Job) -> None:
    """Job keys: producers, rate, transactions of each producer."""
    rate = job.number("rate")
    workers = Workers(job.access, job.topic, job.count("producers"), rate)
    job.begin()
    start_s = time.perf_counter()
    taken = workers.run(job.count("transactions"))
    took_s = time.perf_counter() - start_s
    job.end(**latencies_ms(taken), transactions=len(taken), saturated=is_saturated(taken, len(taken) / rate, took_s))
