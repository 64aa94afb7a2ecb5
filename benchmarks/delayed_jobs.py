"""One partition with a million delayed jobs, each with its own time, against an empty one: `python -m benchmarks.delayed_jobs`.

Three nodes, confluent-kafka. Memory is what a leader allocates for the stored state, its own view and a checkpoint, traced in this process:
the resident memory of a node also holds the log's caches.
Then a million jobs are listed in each state. A list costs the CPU time of all nodes and of this process, whose part the console does on a node.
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
from broker.partition.runs import Run
from broker.partition.shares import Change, ShareCommand, ShareLog
from broker.shares.state.ledger import Ledger
from chronik._formats.json_jobs import containing
from chronik._jobs.client.letters import LetterList
from chronik._jobs.client.listing import STATES, JobListing
from chronik._jobs.client.paging import SEARCH_JOBS_MAX, Budget
from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC
from chronik._jobs.client.unfinished import Selection
from chronik._jobs.dead_letters import HEADER_PREFIX
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.queries import FAILURE_HEADER
from chronik._jobs.reports import State
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers
from gateway.console.routes.jobs import LIST_JOBS_MAX
from tools.harness.children import Children
from tools.harness.systems.base import StartError, System, wait_until
from tools.harness.systems.chronik import Chronik

DAY_MS = 86_400_000
SAMPLES = 300
PAGE_JOBS = 25
"""The console shows so many."""
TABS: tuple[State, ...] = ("running", "retrying", "delayed", "waiting", "dead")


class Queue:
    """A topic and a group with the same name, and one worker."""

    def __init__(self, client: Client, bootstrap: str, name: str) -> None:
        topics.create(client, name, 1, 3, {})
        topics.create(client, f"dlq.{name}", 1, 3, {"errors.deadletterqueue.group.enable": "true"})
        topics.change_settings(client, "group", name, {DEAD_LETTER_TOPIC: f"dlq.{name}"})
        share_groups.reset(client, name, {(name, 0): 0})
        self._client = client
        self._name = name
        self._settings = {"bootstrap.servers": bootstrap, "log_level": 0}
        self._producer = Producer({**self._settings, "linger.ms": 0, "enable.idempotence": True})
        self._worker = ShareConsumer({**self._settings, "group.id": name})
        self._worker.subscribe([name])

    def close(self) -> None:
        self._worker.close()

    def fill(self, count: int, state: State = "delayed") -> None:
        """Waiting jobs stay unread. Dead ones have two exceptions in turns, so that no two of them share a run."""
        producer, random, tomorrow_ms = Producer({**self._settings, "linger.ms": 100}), Random(count), int(1000 * time.time()) + DAY_MS
        for start in range(0, count, 50_000):
            for offset in range(start, min(start + 50_000, count)):
                headers = self._headers(state, offset, tomorrow_ms + random.randrange(DAY_MS))
                producer.produce(f"dlq.{self._name}" if state == "dead" else self._name, bytes(100), headers=headers)
            if producer.flush(120):
                raise StartError("the nodes did not take the jobs")
            if state == "dead":
                LetterList(self._client, self._name, Selection()).counts()  # the leader reads them
            elif state != "waiting":
                self.job_s()

    def _headers(self, state: State, offset: int, due_ms: int) -> dict[str, str | bytes | None]:
        exception = ("KeyError", "OSError")[offset % 2]
        if state == "dead":
            facts = {"topic": self._name, "partition": 0, "offset": offset, "group": self._name, "message": exception}
            return {HEADER_PREFIX + name: str(value) for name, value in facts.items()}
        if state == "retrying":
            return {DELIVER_AT: str(due_ms), FAILURE_HEADER: exception}
        return {DELIVER_AT: str(due_ms)} if state == "delayed" else {}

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


def cpu_ms(system: System, work: Callable[[], object]) -> float:
    before = usage(system.pids().values())
    start_s = time.thread_time()
    work()
    own_s = time.thread_time() - start_s
    return 1000 * (usage(system.pids().values()).since(before).cpu_s + own_s)


def measure_lists(system: System, client: Client, state: State, count: int) -> None:
    """The group has the name of the state."""

    def first_page(states: tuple[State, ...]) -> None:
        JobListing(client, state, Selection(), states).page(PAGE_JOBS, budget=Budget(jobs_max=LIST_JOBS_MAX))

    def search() -> object:
        return JobListing(client, state, Selection(search=containing("ada")), (state,)).page(PAGE_JOBS, budget=Budget(jobs_max=SEARCH_JOBS_MAX))

    def summary() -> object:
        return JobListing(client, state, Selection()).summary()

    with closing(Queue(client, system.bootstrap, state)) as queue:
        queue.fill(count, state)
        summary()  # the console counts before it lists
        tabs: dict[str, tuple[State, ...]] = {"all": STATES} | {tab: (tab,) for tab in TABS}
        costs = {tab: median(cpu_ms(system, partial(first_page, states)) for _ in range(5)) for tab, states in tabs.items()}
        print(
            f"among {count:,} {state} jobs, ms of CPU time for a first page (target 200):", ", ".join(f"{tab} {ms:.0f}" for tab, ms in costs.items())
        )
        print(f"  the counts: {cpu_ms(system, summary):.0f} ms; a search of {SEARCH_JOBS_MAX:,} jobs: {cpu_ms(system, search):.0f} ms")
        alone_ms = queue.longest_write_ms(partial(time.sleep, 2))
        beside_ms = queue.longest_write_ms(lambda: [search(), *map(first_page, tabs.values())])
        print(f"  the longest write: {alone_ms:.0f} ms alone, {beside_ms:.0f} ms beside the search and the lists", flush=True)
    topics.delete(client, [state, f"dlq.{state}"])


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
        system.kill_node(client.topic("full").partitions[0].leader_id)
        print(f"a fresh job after kill -9 of the leader: {full.job_s():.2f} s (target 3)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    parser.add_argument("--lists", nargs="+", choices=TABS[1:], help="Only measure the lists, among jobs in these states.")
    arguments = parser.parse_args()
    count = arguments.jobs
    children = Children()
    children.guard()
    system = Chronik(children)
    with TemporaryDirectory() as directory:
        try:
            system.start(Path(directory, system.name))
            with Client(parse_servers(system.bootstrap), 60) as client:
                for state in arguments.lists or TABS[1:]:
                    measure_lists(system, client, state, count)
                if arguments.lists:
                    return
                measure(system, client, count)
        finally:
            system.stop()
    print(f"memory of a waiting job: {bytes_per_job(count):.0f} bytes (target 100)")


if __name__ == "__main__":
    main()
