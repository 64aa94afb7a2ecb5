"""Measures the cost and the accuracy of a share group's limits: `python -m benchmarks.key_order`.

Three nodes, and Chronik's own share consumer, which accepts each job at once. The rows:

- `rotating`, `random`, `skewed`, `bursts`: one partition, whose keys come in rotation, at random, at random by Zipf's law, or each in one batch of
  400 KB. Groups without a limit, with the order and with fair turns read it in turns. The results are medians of the rounds' ratios.
- `hot`: one key, in order.
- `quiet`: the jobs that begin before the first of a new key, when 200 keys have a million waiting.
- `rate`: the jobs that begin in three partitions with a backlog, divided by the rate.
"""

from __future__ import annotations

import argparse
import logging
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.measure import usage
from chronik._jobs.limits import KEY_CONCURRENCY, RATE
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.client.sharing.holdings import Job
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict
from tools.harness.children import Children
from tools.harness.systems.base import StartError, System
from tools.harness.systems.chronik import Chronik

BATCH_RECORDS, VALUE_BYTES = 150, 100
"""Batches of 16 KiB, as Java's producer makes them."""
BURST_RECORDS, BURST_VALUE_BYTES = 400, 1_000
HOT_JOBS = 2_000
BUSY_KEYS, BUSY_JOBS = 200, 1_000_000
RATES, RATE_S = (10, 100, 1_000), 20
PATIENCE_S = 60
ORDER = {"share.key.order.enable": "true"}
FAIR = {KEY_CONCURRENCY: "5"}
ROWS = ("rotating", "random", "skewed", "bursts", "hot", "quiet", "rate")


class Result(NamedTuple):
    """`node_us`: CPU time of all nodes for a job."""

    rate: float
    node_us: float

    def __str__(self) -> str:
        return f"{self.rate:,.0f} jobs/s, {self.node_us:.0f} µs in the nodes"


class Bench:
    """A cluster, with the ways to fill and to drain its topics."""

    def __init__(self, system: System, client: Client, options: argparse.Namespace) -> None:
        self._system = system
        self._client = client
        self._options = options

    def write(self, topic: str, keys: Sequence[int], batch_records: int = BATCH_RECORDS, value_bytes: int = VALUE_BYTES) -> None:
        now_ms = time.time_ns() // 10**6
        value = bytes(value_bytes)
        with Producer(self._client) as producer:
            for start in range(0, len(keys), batch_records):
                producer.write(topic, [Record(0, now_ms, b"customer-%d" % key, value) for key in keys[start : start + batch_records]])

    def create(self, topic: str, partitions: int = 1) -> None:
        topics.create(self._client, topic, partitions, 3, {})

    @contextmanager
    def jobs(self, topic: str, limits: Mapping[str, str]) -> Iterator[Iterator[Job]]:
        """The jobs of a new group, each accepted."""
        group = f"round-{time.time_ns()}"
        arrived = threading.Event()
        topics.change_settings(self._client, "group", group, {"share.auto.offset.reset": "earliest", **limits})
        with closing(ShareConsumer(self._client, group, lambda *_: None, arrived.set, logging.getLogger(__name__))) as consumer:
            consumer.limit(self._options.prefetch)
            consumer.subscribe([topic])
            yield _accepted(consumer, arrived)

    def drain(self, topic: str, total: int, limits: Mapping[str, str]) -> Result:
        """The time runs from the first job. The CPU time includes the work before it."""
        pids = list(self._system.pids().values())
        before = usage(pids)
        with self.jobs(topic, limits) as jobs:
            next(jobs)
            start_s = time.perf_counter()
            for _ in range(total - 1):
                next(jobs)
            return Result(total / (time.perf_counter() - start_s), 1e6 * usage(pids).since(before).cpu_s / total)

    def compare(self, topic: str, total: int) -> None:
        rounds = []
        for _ in range(self._options.rounds):
            rounds.append([self.drain(topic, total, limits) for limits in ({}, ORDER, FAIR)])
            print("  without a limit {}; in order {}; with fair turns {}".format(*rounds[-1]), flush=True)
        for place, name in ((1, "in order"), (2, "with fair turns")):
            rate = median(one[place].rate / one[0].rate for one in rounds)
            cost = median(one[place].node_us / one[0].node_us for one in rounds)
            print(f"{topic}, {name}: {rate:.2f} of the rate, {cost:.1f} times the CPU time", flush=True)


def _accepted(consumer: ShareConsumer, arrived: threading.Event) -> Iterator[Job]:
    while True:
        job = consumer.take()
        if job is not None:
            consumer.settle(job, Verdict.ACCEPT)
            yield job
        elif arrived.wait(PATIENCE_S):
            arrived.clear()
        else:
            raise StartError("the queue has stopped")


def measure_keys(bench: Bench, row: str, options: argparse.Namespace) -> None:
    weights = [1 / (rank + 1) if row == "skewed" else 1 for rank in range(options.keys)]
    keys = Random(1).choices(range(options.keys), weights, k=options.jobs)
    if row == "rotating":
        keys = [number % options.keys for number in range(options.jobs)]
    bench.create(row)
    bench.write(row, keys)
    bench.compare(row, options.jobs // 2 if row == "skewed" else options.jobs)  # in the second half, only a few keys are left


def measure_bursts(bench: Bench, key_count: int) -> None:
    topic = f"bursts-of-{key_count}-keys"
    bench.create(topic)
    bench.write(topic, [key for key in range(key_count) for _ in range(BURST_RECORDS)], BURST_RECORDS, BURST_VALUE_BYTES)
    bench.compare(topic, key_count * BURST_RECORDS)


def measure_quiet(bench: Bench) -> None:
    """First for a key that waits when the group begins, then for one that is sent while it works."""
    bench.create("quiet")
    bench.write("quiet", [*(number * BUSY_KEYS // BUSY_JOBS for number in range(BUSY_JOBS)), BUSY_KEYS], 5 * BATCH_RECORDS)
    with bench.jobs("quiet", FAIR) as jobs:
        for number, when in enumerate(("that waits at the start", "that is sent later")):
            if number:
                bench.write("quiet", [BUSY_KEYS + number])
            before = next(place for place, job in zip(count(), jobs) if job.record.offset == BUSY_JOBS + number)
            print(f"quiet: {before:,} jobs begin before that of a new key {when}", flush=True)


def measure_rates(bench: Bench) -> None:
    bench.create("rate", partitions=3)
    bench.write("rate", range(2 * RATE_S * max(RATES)))
    for rate in RATES:
        with bench.jobs("rate", {RATE: f"{rate}/s"}) as jobs:
            next(jobs)
            end_s = time.perf_counter() + RATE_S
            begun = next(place for place, _ in zip(count(), jobs) if time.perf_counter() >= end_s)
        print(f"rate {rate:,}/s: {begun / (rate * RATE_S):.3f} of it begin", flush=True)


def measure(bench: Bench, row: str, options: argparse.Namespace) -> None:
    if row == "bursts":
        for key_count in options.burst_keys:
            measure_bursts(bench, key_count)
    elif row == "hot":
        bench.create(row)
        bench.write(row, [0] * HOT_JOBS)
        print(f"one key: {bench.drain(row, HOT_JOBS, ORDER)}", flush=True)
    elif row == "quiet":
        measure_quiet(bench)
    elif row == "rate":
        measure_rates(bench)
    else:
        measure_keys(bench, row, options)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS)
    parser.add_argument("--jobs", type=int, default=50_000)
    parser.add_argument("--keys", type=int, default=1_000)
    parser.add_argument("--burst-keys", type=int, nargs="+", default=[40, 200])
    parser.add_argument("--prefetch", type=int, default=100, help="jobs that the consumer holds at once")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    children = Children()
    children.guard()
    system = Chronik(children)
    with TemporaryDirectory() as directory:
        try:
            system.start(Path(directory, system.name))
            with Client(parse_servers(system.bootstrap), PATIENCE_S) as client:
                for row in options.rows:
                    measure(Bench(system, client, options), row, options)
        finally:
            system.stop()


if __name__ == "__main__":
    main()
