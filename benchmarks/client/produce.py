"""Produces at the highest rate of librdkafka, with one or more producers in one process."""

from __future__ import annotations

import os
import random
import time

from confluent_kafka import Producer

from benchmarks.client.job import BATCH, Job

CALLBACK_EVERY = 1000
"""Only every thousandth record has a delivery callback. More callbacks would slow the client down; these are enough to detect failures."""
POLL_EVERY = 1000
WORDS = [f"{word}{number}" for number in range(40) for word in ("order", "user", "item", "price", "status", "created", "shipped", "city")]


def payloads(size: int, compressible: bool) -> list[bytes]:
    """Record values: incompressible random bytes, or different texts of words and numbers, similar to JSON."""
    if not compressible:
        return [os.urandom(size)]
    source = random.Random(1)
    found = []
    for _ in range(256):
        text = ""
        while len(text) < size:
            text += f'"{source.choice(WORDS)}": {source.randrange(100_000)}, '
        found.append(text[:size].encode())
    return found


def run(job: Job) -> None:
    """Job keys: records, size, acks, idempotence, compression, producers, settings, lead_in (records before the measurement)."""
    records, size, producers = job.count("records"), job.count("size"), job.count("producers", 1)
    compression = job.text("compression", "none")
    settings = {
        **BATCH,
        **job.access,
        "acks": job.text("acks", "all"),
        "enable.idempotence": bool(job.count("idempotence")),
        "compression.type": compression,
        "queue.buffering.max.kbytes": BATCH["queue.buffering.max.kbytes"] // producers,
        **job.mapping("settings"),
    }
    many = [Producer(settings) for _ in range(producers)]
    for producer in many:
        producer.list_topics(job.topic, timeout=30)
    values, failed = payloads(size, compression != "none"), 0

    def delivered(error: object, _message: object) -> None:
        nonlocal failed
        failed += error is not None

    topic, partitions, kinds = job.topic, job.partitions, len(values)

    def send(count: int) -> int:
        """Return the number of records without a response."""
        for number in range(count):
            producer = many[number % producers]
            callback = delivered if number % CALLBACK_EVERY == 0 else None
            while True:
                try:
                    # Each producer writes to all partitions.
                    producer.produce(topic, values[number % kinds], partition=number // producers % partitions, on_delivery=callback)
                    break
                except BufferError:
                    producer.poll(0.005)
            if number % POLL_EVERY == 0:
                producer.poll(0)
        return sum(producer.flush(120) for producer in many)

    unanswered = send(job.count("lead_in"))
    job.begin()
    start = time.perf_counter()
    unanswered += send(records)
    seconds = time.perf_counter() - start
    job.end(seconds=seconds, records=records, bytes=records * size, failed=failed + unanswered)
