"""Exactly-once processing: workers read a topic, and commit their output and their offsets in one transaction."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition

from benchmarks.client.job import BATCH, PROMPT, READ, Job, latencies_ms

WAIT_SECONDS = 60
IDLE_POLL_SECONDS = 0.1


def _reader(job: Job, topic: str, partitions: list[int]) -> Consumer:
    settings = {**READ, **job.access, "group.id": topic, "enable.auto.commit": False, "isolation.level": "read_committed"}
    consumer = Consumer(settings)
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])
    return consumer


def _fill(job: Job, records: int, size: int) -> None:
    """Each value begins with its number. `_count_wrong` notices a record that was not stored."""
    producer = Producer({**BATCH, **job.access, "enable.idempotence": True})
    for number in range(records):
        producer.produce(job.topic, (b"%d" % number).ljust(size), partition=number % job.partitions)
    producer.flush(WAIT_SECONDS)


class _Worker:
    """Processes one partition. `left`: its records that are not processed yet."""

    def __init__(self, job: Job, partition: int, records: int) -> None:
        self._partition, self.left = partition, len(range(partition, records, job.partitions))
        self._output, self._per_transaction = job.text("output"), job.count("per_transaction")
        self._consumer = _reader(job, job.topic, [partition])
        self._producer = Producer({**PROMPT, **job.access, "transactional.id": f"{job.topic}-{partition}"})
        self._producer.init_transactions(WAIT_SECONDS)
        self._producer.list_topics(self._output, timeout=WAIT_SECONDS)

    def process_batch(self) -> float:
        """Run one transaction, and return its seconds."""
        start = time.perf_counter()
        messages = self._consumer.consume(min(self.left, self._per_transaction), WAIT_SECONDS)
        if not messages:
            raise TimeoutError(f"{self.left} records of partition {self._partition} did not arrive")
        self._producer.begin_transaction()
        for message in messages:
            if message.error():
                raise KafkaException(message.error())
            self._producer.produce(self._output, message.value(), partition=self._partition)
        positions = self._consumer.position(self._consumer.assignment())
        self._producer.send_offsets_to_transaction(positions, self._consumer.consumer_group_metadata(), WAIT_SECONDS)
        self._producer.commit_transaction(WAIT_SECONDS)
        self.left -= len(messages)
        return time.perf_counter() - start

    def process_rest(self) -> list[float]:
        taken = []
        while self.left:
            taken.append(self.process_batch())
        return taken


def _count_wrong(job: Job, records: int) -> int:
    """Return the number of output records that are missing or repeated."""
    consumer = _reader(job, job.text("output"), list(range(job.partitions)))
    numbers: list[int] = []
    end = time.perf_counter() + WAIT_SECONDS
    while (messages := consumer.consume(10_000, IDLE_POLL_SECONDS)) or (len(numbers) < records and time.perf_counter() < end):
        numbers += [int(message.value() or b"") for message in messages if not message.error()]
    return records + len(numbers) - 2 * len(set(numbers))


def run(job: Job) -> None:
    """Job keys: output (a topic), records, size, per_transaction. The first transaction of each worker is not measured."""
    records, size = job.count("records") + job.partitions * job.count("per_transaction"), job.count("size")
    _fill(job, records, size)
    workers = [_Worker(job, partition, records) for partition in range(job.partitions)]
    with ThreadPoolExecutor(len(workers)) as threads:
        list(threads.map(_Worker.process_batch, workers))
        measured = sum(worker.left for worker in workers)
        job.begin()
        start = time.perf_counter()
        taken = [seconds for of_worker in threads.map(_Worker.process_rest, workers) for seconds in of_worker]
    job.end(seconds=time.perf_counter() - start, records=measured, bytes=measured * size, **latencies_ms(taken, 0))
    job.send("checked", failed=_count_wrong(job, records))
