"""Chronik's handlers beside Dramatiq, arq and Procrastinate: `python -m benchmarks.peers`.

It needs `redis-server`, PostgreSQL, and `pip install 'dramatiq[gevent,redis]' arq procrastinate hiredis`. Chronik has three nodes, or one.
Redis has one, with its defaults or with `appendfsync always`. PostgreSQL has one with its defaults, which include fsync.
Each row is one setup in all steps, and all rows have the same number of worker processes. The queues take turns in each round:

1. 50 callers in one process send empty jobs for some seconds, while no worker runs.
2. The workers start, and handle that backlog, each up to 100 jobs at once. The rate counts from the start of the first job to that of the last.
3. The same with one caller, for three times as long. So each job of this backlog is a write of its own.
4. The workers stay. One caller sleeps 20 ms after each job. The time to the start is the median from the call to the job's first line.
5. Nobody sends. The CPU time of the workers and of the store is given in per cent of a core.

arq polls every 2 ms, where its default is 500 ms. Dramatiq's pauses grow to 1,000 ms, except in the row that polls every millisecond.
No queue keeps or logs results. `chronik-threads`, `chronik-one-node` and Dramatiq use plain functions and threads, and the others asyncio.
The worker of `dramatiq-gevent` has greenlets in place of threads.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import psutil

from benchmarks.measure import usage
from benchmarks.peers import journal, sending
from benchmarks.peers.queues import QUEUES, Queue, Store
from tools.harness.children import Children
from tools.harness.systems.base import StartError, log_tail, wait_until

CALLERS = 50
PAUSE_S = 0.02
PATIENCE_S = 600.0
WARM_UP_S = 1.0
SETTLE_S = 1.0
"""For the last acknowledgements of a worker."""
SINGLE_SENDS_FACTOR = 3
"""One caller sends for longer, or its backlog would be handled too quickly to be timed."""

Figures = dict[str, float]


class Bench:
    """One queue with its running store."""

    def __init__(self, children: Children, queue: Queue, store: Store, folder: Path, processes: int) -> None:
        self._children = children
        self._queue = queue
        self._store = store
        self._log = folder / "worker.log"
        self._journal = journal.Journal(folder / "journal")
        self._variables = {**queue.variables, sending.URL: store.url, journal.VARIABLE: str(folder / "journal"), "PYTHONDONTWRITEBYTECODE": ""}
        self._next = 0
        self._processes = processes
        self._workers: list[subprocess.Popen[bytes]] = []

    def measure(self, seconds: float) -> Figures:
        before_s = usage(self._store.pids()).cpu_s
        backlog, sent_s, caller_s = self._send(seconds, CALLERS, 0)
        store_s = usage(self._store.pids()).cpu_s - before_s
        figures = {"sends/s": len(backlog) / sent_s, "send: caller µs": 1e6 * caller_s / len(backlog), "send: store µs": 1e6 * store_s / len(backlog)}
        with self._running_workers():
            figures |= self._handle(backlog)
        singles, sent_s, _ = self._send(SINGLE_SENDS_FACTOR * seconds, 1, 0)
        figures["one caller: sends/s"] = len(singles) / sent_s
        with self._running_workers():
            self._wait_for(singles, len(singles))
            figures["one caller: jobs/s"] = self._rate_of(singles)
            self._time_starts(WARM_UP_S)
            figures["start ms"] = 1000 * self._time_starts(seconds)
            figures |= self._idle(seconds)
        return figures

    @contextmanager
    def _running_workers(self) -> Iterator[None]:
        command = [sys.executable, *self._queue.worker]
        with self._log.open("ab") as log:
            self._workers = [self._children.start(command, output=log, environment=self._variables) for _ in range(self._processes)]
        try:
            yield
            time.sleep(SETTLE_S)
        finally:
            for worker in self._workers:
                self._children.stop(worker)

    def _worker_pids(self) -> list[int]:
        parents = [psutil.Process(worker.pid) for worker in self._workers]
        return [one.pid for parent in parents for one in (parent, *parent.children(recursive=True))]

    def _time_starts(self, seconds: float) -> float:
        """Returns the median, in seconds."""
        single, _, _ = self._send(seconds, 1, PAUSE_S)
        self._wait_for(single, len(single))
        return median(self._journal.begun[number] - self._journal.sent[number] for number in single)

    def _idle(self, seconds: float) -> Figures:
        time.sleep(SETTLE_S)
        parts = {"idle: workers %": self._worker_pids(), "idle: store %": self._store.pids()}
        before = {name: usage(pids) for name, pids in parts.items()}
        time.sleep(seconds)
        return {name: 100 * usage(pids).since(before[name]).cpu_s / seconds for name, pids in parts.items()}

    def _send(self, seconds: float, callers: int, pause_s: float) -> tuple[range, float, float]:
        """Returns the numbers of the jobs, and the caller's seconds and CPU seconds."""
        command = [sys.executable, "-m", self._queue.module, *map(str, (self._next, seconds, callers, pause_s))]
        caller = self._children.start(command, output=subprocess.PIPE, errors=None, environment=self._variables)
        output, _ = caller.communicate(timeout=PATIENCE_S)
        self._children.kill(caller)
        if caller.returncode:
            raise StartError(f"{self._queue.module} has failed; see --help for the packages that it needs")
        jobs, sent_s, caller_s = json.loads(output)
        numbers = range(self._next + 1, self._next + 1 + jobs)
        self._next = numbers.stop
        return numbers, sent_s, caller_s

    def _handle(self, backlog: range) -> Figures:
        """CPU time counts from the first job on, so that the start of the workers is left out."""
        self._wait_for(backlog, 1)
        processes = self._worker_pids()
        jobs = len(backlog) - self._journal.count_begun(backlog)
        worker_s = usage(processes).cpu_s
        store_s = usage(self._store.pids()).cpu_s
        self._wait_for(backlog, len(backlog))
        worker_s = usage(processes).cpu_s - worker_s
        store_s = usage(self._store.pids()).cpu_s - store_s
        return {"jobs/s": self._rate_of(backlog), "job: worker µs": 1e6 * worker_s / jobs, "job: store µs": 1e6 * store_s / jobs}

    def _rate_of(self, backlog: range) -> float:
        begun = self._journal.begun[backlog.start : backlog.stop]
        return len(backlog) / (max(begun) - min(begun))

    def _wait_for(self, numbers: range, count: int) -> None:
        def has_enough() -> bool:
            if any(worker.poll() is not None for worker in self._workers):
                raise StartError(f"a worker has ended:\n{log_tail(self._log)}")
            return self._journal.count_begun(numbers) >= count

        wait_until("the jobs", has_enough, PATIENCE_S)


def report(rounds: dict[str, list[Figures]]) -> None:
    names = list(next(iter(rounds.values()))[0])
    print("\n| |", " | ".join(names), "|\n|---|" + "---:|" * len(names))
    for queue, results in rounds.items():
        print(f"| {queue} |", " | ".join(f"{median(one[name] for one in results):,.1f}" for name in names), "|")
    peers = [queue for queue in rounds if not queue.startswith("chronik")]
    durable = [queue for queue in peers if QUEUES[queue].has_fsync]
    print()
    for name in [queue for queue in rounds if queue not in peers]:
        if peers:
            backlog = [own["jobs/s"] / max(rounds[peer][index]["jobs/s"] for peer in peers) for index, own in enumerate(rounds[name])]
            print(f"{name}: jobs from a backlog ÷ the fastest peer: {_spread(backlog)}")
        if durable:
            start = [own["start ms"] / min(rounds[peer][index]["start ms"] for peer in durable) for index, own in enumerate(rounds[name])]
            print(f"{name}: time to the start ÷ the quickest peer with fsync: {_spread(start)}")


def _spread(ratios: list[float]) -> str:
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--queues", nargs="+", choices=list(QUEUES), default=list(QUEUES))
    parser.add_argument("--rounds", type=int, default=3, help="after a short one that warms up")
    parser.add_argument("--seconds", type=float, default=3, help="for which jobs are sent")
    parser.add_argument("--processes", type=int, default=os.cpu_count(), help="workers of each queue; by default one for each core, as in Dramatiq")
    options = parser.parse_args()
    children = Children()
    children.guard()
    with TemporaryDirectory() as directory, ExitStack() as stack:
        benches: dict[str, Bench] = {}
        for name in options.queues:
            folder = Path(directory, name)
            folder.mkdir()
            store = stack.enter_context(QUEUES[name].store(children, folder / "store"))
            benches[name] = Bench(children, QUEUES[name], store, folder, options.processes)
            benches[name].measure(1)
        rounds: dict[str, list[Figures]] = {name: [] for name in benches}
        for _ in range(options.rounds):
            for name, bench in benches.items():
                rounds[name].append(bench.measure(options.seconds))
                print(name, ", ".join(f"{figure} {value:,.1f}" for figure, value in rounds[name][-1].items()), flush=True)
        report(rounds)


if __name__ == "__main__":
    main()
