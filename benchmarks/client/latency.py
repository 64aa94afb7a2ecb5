"""Latency at a fixed rate: from produce to the acknowledgement, or end to end to a consumer."""

from __future__ import annotations

import struct
import threading
import time
from functools import partial

from confluent_kafka import Consumer, Producer, TopicPartition

from benchmarks.client.job import PROMPT, READ, Job, latencies_ms
from benchmarks.saturation import is_saturated

_SENT = struct.Struct(">d")


def run(job: Job) -> None:
    """Job keys: rate, seconds, size, acks, end_to_end. The percentiles exclude the first fifth as warm-up."""
    rate, seconds, size = job.number("rate"), job.number("seconds"), job.count("size", 1024)
    producer = Producer({**PROMPT, **job.access, "acks": job.text("acks", "all")})
    producer.list_topics(job.topic, timeout=30)
    follower = _Follower(job) if job.count("end_to_end") else None
    taken: list[float] = []
    failed = 0

    def delivered(sent: float, error: object, _message: object) -> None:
        nonlocal failed
        if error is None:
            taken.append(time.perf_counter() - sent)
        else:
            failed += 1

    sent_all = threading.Event()

    def report_deliveries() -> None:
        while not sent_all.is_set():
            producer.poll(0.1)

    # The sender must not wait in `poll`. With less than a millisecond it returns at once, so the client would take a whole core from the brokers.
    reporter = threading.Thread(target=report_deliveries, daemon=True)
    reporter.start()
    filler = bytes(max(0, size - _SENT.size))
    job.begin()
    start = time.perf_counter()
    for number in range(int(rate * seconds)):
        if (wait := start + number / rate - time.perf_counter()) > 0:
            time.sleep(wait)
        sent = time.perf_counter()
        producer.produce(job.topic, _SENT.pack(sent) + filler, partition=number % job.partitions, on_delivery=partial(delivered, sent))
    sending_s = time.perf_counter() - start
    undelivered = producer.flush(60)
    took = time.perf_counter() - start
    sent_all.set()
    reporter.join()
    failed += undelivered
    if follower is not None:
        ends = latencies_ms(follower.finish(int(rate * seconds) - failed))
        ends["saturated"] = is_saturated(follower.taken, seconds, sending_s)
        job.end(**ends, seconds=took, failed=failed + int(rate * seconds) - failed - len(follower.taken))
    else:
        job.end(**latencies_ms(taken), saturated=is_saturated(taken, seconds, sending_s), seconds=took, failed=failed)


class _Follower:
    """A consumer at the end of every partition, on its own thread. It runs in the producer's process, so both use the same clock."""

    def __init__(self, job: Job) -> None:
        self.taken: list[float] = []
        self._wanted = -1
        self._consumer = Consumer({**READ, **job.access, "group.id": "end-to-end", "enable.auto.commit": False})
        # Explicit offsets: the consumer must not miss records that arrive while it starts.
        ends = [self._consumer.get_watermark_offsets(TopicPartition(job.topic, partition), timeout=30)[1] for partition in range(job.partitions)]
        self._consumer.assign([TopicPartition(job.topic, partition, end) for partition, end in enumerate(ends)])
        self._consumer.poll(1.0)
        self._thread = threading.Thread(target=self._follow, daemon=True)
        self._thread.start()

    def _follow(self) -> None:
        while self._wanted < 0 or len(self.taken) < self._wanted:
            message = self._consumer.poll(0.1)
            if message is not None and message.error() is None:
                self.taken.append(time.perf_counter() - _SENT.unpack_from(message.value() or b"")[0])

    def finish(self, wanted: int) -> list[float]:
        self._wanted = wanted
        self._thread.join(30)
        return self.taken
