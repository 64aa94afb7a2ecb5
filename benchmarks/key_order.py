"""The rate of a queue that keeps the order of its keys, divided by its rate without: `python -m benchmarks.key_order`.

Three nodes, one partition, and Chronik's own share consumer, which accepts each job at once. In one topic the keys come in
rotation, so none waits. In another they are drawn at random, so many do. Groups with and without the order read each topic in turns; the result
is the median of the rounds' ratios. A last round has only one key.
"""

from __future__ import annotations

import argparse
import logging
import threading
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.measure import usage
from benchmarks.processes import Children
from benchmarks.systems.base import StartError, System
from benchmarks.systems.chronik import Chronik
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.client.queues.share_consumer import ShareConsumer
from chronik._kafka.client.queues.share_holdings import Job
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict

BATCH_RECORDS, VALUE_BYTES = 150, 100
HOT_JOBS = 2_000
PATIENCE_S = 60


class Result(NamedTuple):
    """`node_us`: CPU time of all nodes for a job."""

    rate: float
    node_us: float

    def __str__(self) -> str:
        return f"{self.rate:,.0f} jobs/s, {self.node_us:.0f} µs in the nodes"


def fill(client: Client, topic: str, keys: Sequence[int]) -> None:
    """In batches of 16 KiB, as Java's producer makes them."""
    now_ms = time.time_ns() // 10**6
    records = [Record(0, now_ms, b"customer-%d" % key, bytes(VALUE_BYTES)) for key in keys]
    topics.create(client, topic, 1, 3, {})
    with Producer(client) as producer:
        for start in range(0, len(keys), BATCH_RECORDS):
            producer.write(topic, records[start : start + BATCH_RECORDS])


def next_job(consumer: ShareConsumer, arrived: threading.Event) -> Job:
    while (job := consumer.take()) is None:
        if not arrived.wait(PATIENCE_S):
            raise StartError("the queue has stopped")
        arrived.clear()
    return job


def drain(system: System, client: Client, topic: str, jobs: int, prefetch: int, keeps_order: bool) -> Result:
    """Let a new group accept all jobs. The time runs from the first."""
    group, arrived, pids = f"round-{time.time_ns()}", threading.Event(), list(system.pids().values())
    topics.change_settings(client, "group", group, {"share.auto.offset.reset": "earliest", "share.key.order.enable": str(keeps_order).lower()})
    with closing(ShareConsumer(client, group, lambda *_: None, arrived.set, logging.getLogger(__name__))) as consumer:
        consumer.limit(prefetch)
        consumer.subscribe([topic])
        consumer.settle(next_job(consumer, arrived), Verdict.ACCEPT)
        start_s, before = time.perf_counter(), usage(pids)
        for _ in range(jobs - 1):
            consumer.settle(next_job(consumer, arrived), Verdict.ACCEPT)
        return Result(jobs / (time.perf_counter() - start_s), 1e6 * usage(pids).since(before).cpu_s / jobs)


def compare(system: System, client: Client, topic: str, prefetch: int, options: argparse.Namespace) -> None:
    ratios = []
    for _ in range(options.rounds):
        plain, ordered = (drain(system, client, topic, options.jobs, prefetch, keeps_order) for keeps_order in (False, True))
        ratios.append(ordered.rate / plain.rate)
        print(f"  without the order {plain}; with it {ordered}", flush=True)
    print(f"{options.keys:,} keys, {topic}, prefetch {prefetch}: the order keeps {median(ratios):.2f} of the rate (target 0.7)", flush=True)


def measure(system: System, client: Client, options: argparse.Namespace) -> None:
    fill(client, "rotating", [number % options.keys for number in range(options.jobs)])
    fill(client, "random", Random(1).choices(range(options.keys), k=options.jobs))
    fill(client, "hot", [0] * HOT_JOBS)
    for topic in ("rotating", "random"):
        for prefetch in options.prefetch:
            compare(system, client, topic, prefetch, options)
    print(f"one key: {drain(system, client, 'hot', HOT_JOBS, options.prefetch[0], keeps_order=True)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=50_000)
    parser.add_argument("--keys", type=int, default=1_000)
    parser.add_argument("--prefetch", type=int, nargs="+", default=[100], help="jobs that the consumer holds at once")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    children = Children()
    children.guard()
    system = Chronik(children)
    with TemporaryDirectory() as directory:
        try:
            system.start(Path(directory, system.name))
            with Client(parse_servers(system.bootstrap), PATIENCE_S) as client:
                measure(system, client, options)
        finally:
            system.stop()


if __name__ == "__main__":
    main()
