"""One partition with a million delayed jobs, each with its own time, against an empty one: `python -m benchmarks.delayed_jobs`.

Three nodes, confluent-kafka. Memory is what a leader allocates for the stored state, its own view and a checkpoint, traced in this process:
the resident memory of a node also holds the log's caches. Lists of the jobs are measured by the CPU time of all nodes, and then beside a producer.
"""

from __future__ import annotations

import argparse
import time
import tracemalloc
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory

from confluent_kafka import Producer, ShareConsumer

from benchmarks.measure import usage
from benchmarks.processes import Children
from benchmarks.systems.base import StartError, System, wait_until
from benchmarks.systems.chronik import Chronik
from broker.partition.runs import Run
from broker.partition.shares import Change, ShareCommand, ShareLog
from broker.shares.state.ledger import Ledger
from chronik._jobs.client.unfinished import JobList, Place, Selection
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.queries import JobState
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers

DAY_MS = 86_400_000
SAMPLES = 300
PAGE_JOBS = 50


class Queue:
    """A topic and a group with the same name, and one worker."""

    def __init__(self, client: Client, bootstrap: str, name: str) -> None:
        topics.create(client, name, 1, 3, {})
        share_groups.reset(client, name, {(name, 0): 0})
        self._name = name
        self._settings = {"bootstrap.servers": bootstrap, "log_level": 0}
        self._producer = Producer({**self._settings, "linger.ms": 0, "enable.idempotence": True})
        self._worker = ShareConsumer({**self._settings, "group.id": name})
        self._worker.subscribe([name])

    def close(self) -> None:
        self._worker.close()

    def fill(self, count: int) -> None:
        producer, random, tomorrow_ms = Producer({**self._settings, "linger.ms": 100}), Random(count), int(1000 * time.time()) + DAY_MS
        for start in range(0, count, 50_000):
            for _ in range(min(50_000, count - start)):
                producer.produce(self._name, bytes(100), headers={DELIVER_AT: str(tomorrow_ms + random.randrange(DAY_MS))})
            if producer.flush(120):
                raise StartError("the nodes did not take the jobs")
            self.job_s()

    def longest_write_ms(self, work: Callable[[], object]) -> float:
        """Of delayed jobs that are sent one by one while `work` runs in a thread."""
        longest_s = 0.0
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(work)
            while not running.done():
                start = time.perf_counter()
                self._producer.produce(self._name, b"job", headers={DELIVER_AT: str(int(1000 * time.time()) + DAY_MS)})
                self._producer.flush(120)
                longest_s = max(longest_s, time.perf_counter() - start)
            running.result()
        return 1000 * longest_s

    def job_s(self, delay_ms: int = 0) -> float:
        """Seconds from sending a job to receiving it."""
        start = time.perf_counter()
        self._producer.produce(self._name, b"job", headers={DELIVER_AT: str(int(1000 * time.time()) + delay_ms)} if delay_ms else {})
        wait_until("a job", lambda: any(not job.error() for job in self._worker.poll(0.1)), 120, 0)
        seconds = time.perf_counter() - start
        self._worker.commit_sync()
        return seconds


def cpu_ms_per_job(system: System, queue: Queue) -> float:
    """Of all nodes, for jobs that are stored among the waiting ones and then become due."""
    before = usage(system.pids().values())
    for _ in range(SAMPLES):
        queue.job_s(20)
    return 1000 * usage(system.pids().values()).since(before).cpu_s / SAMPLES


def measure_lists(system: System, client: Client, queue: Queue, count: int) -> None:
    every = JobList(client, "full", Selection())
    lists: dict[str, Callable[[], object]] = {
        "the first page": partial(every.page, PAGE_JOBS),
        "the counts, for the first time": every.counts,
        "the counts again": every.counts,
        "a page in the middle": partial(every.page, PAGE_JOBS, Place("full", 0, count // 2)),
        "a state that no job has": partial(JobList(client, "full", Selection(frozenset({JobState.RETRYING}))).page, PAGE_JOBS),
        "one second of a search by key": partial(JobList(client, "full", Selection(key=b"ada")).page, PAGE_JOBS, seconds=1),
    }
    for name, work in lists.items():
        before = usage(system.pids().values())
        work()
        print(f"{name}: {1000 * usage(system.pids().values()).since(before).cpu_s:.0f} ms of CPU time (target 200)")
    alone_ms = queue.longest_write_ms(partial(time.sleep, 2))
    beside_ms = queue.longest_write_ms(lambda: [work() for work in lists.values()])
    print(f"the longest write: {alone_ms:.0f} ms alone, {beside_ms:.0f} ms beside these lists")


def bytes_per_job(count: int) -> float:
    log, random = ShareLog(), Random(1)
    runs = [Run(offset, offset + 1, 0, (1 << 41) + random.randrange(DAY_MS)) for offset in range(count)]
    log.apply(ShareCommand(1, True, [], {"g": Change(count, runs)}, True))
    stored = log.capture()
    tracemalloc.start()
    log.restore(stored)
    held = Ledger(log.groups["g"], Counter()), log.capture()
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    return size / len(held[0].waiting)


def measure(system: System, client: Client, count: int) -> None:
    with closing(Queue(client, system.bootstrap, "empty")) as empty, closing(Queue(client, system.bootstrap, "full")) as full:
        full.fill(count // 10)
        small_ms = cpu_ms_per_job(system, full)
        full.fill(count - count // 10)
        large_ms = cpu_ms_per_job(system, full)
        print(f"CPU per job: {small_ms:.2f} ms among {count // 10:,}, {large_ms:.2f} ms among {count:,}, ratio {large_ms / small_ms:.2f} (target 1)")
        pairs = [(empty.job_s(), full.job_s()) for _ in range(SAMPLES)]
        empty_ms, full_ms = (1000 * median(times) for times in zip(*pairs, strict=True))
        print(f"a fresh job: {empty_ms:.1f} ms in the empty queue, {full_ms:.1f} ms in the full one, ratio {full_ms / empty_ms:.2f} (target 2)")
        measure_lists(system, client, full, count)
        system.kill_node(client.topic("full").partitions[0].leader_id)
        print(f"a fresh job after kill -9 of the leader: {full.job_s():.2f} s (target 3)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    count = parser.parse_args().jobs
    children = Children()
    children.guard()
    system = Chronik(children)
    with TemporaryDirectory() as directory:
        try:
            system.start(Path(directory, system.name))
            with Client(parse_servers(system.bootstrap), 60) as client:
                measure(system, client, count)
        finally:
            system.stop()
    print(f"memory of a waiting job: {bytes_per_job(count):.0f} bytes (target 100)")


if __name__ == "__main__":
    main()
