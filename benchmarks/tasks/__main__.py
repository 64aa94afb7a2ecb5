"""Celery on Chronik, on RabbitMQ's quorum queues, and on Redis with `appendfsync always`: `python -m benchmarks.tasks`.

One prefork worker with two processes runs an empty task with `acks_late`, or with `--early` without.
All brokers run at once, and take turns in each round.
`rate`: tasks per second while several callers send as fast as they can. `backlog`: the same for a queue that was filled before.
`start`: the median time from `delay()` to the start of the task, at 50 tasks a second. `--delayed` repeats that on Chronik behind delayed tasks.
`--hung`: the time of a new process for its first task, while the first node of the URL is stopped with SIGSTOP.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory

import psutil

from benchmarks.tasks import app
from benchmarks.tasks.brokers import BROKERS, FIRST_PID, Settings
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.producing.producer import Producer
from tools.harness.children import Children
from tools.harness.systems.base import StartError, wait_until

PATIENCE_S = 600.0
LATENCY_TASKS, LATENCY_PAUSE_S = 200, 0.02
HUNG_SENDS, FAILOVER_S = 5, 3.0
QUEUE_TOPIC = "celery.celery"


class Bench:
    """A broker with its worker."""

    def __init__(self, children: Children, settings: Settings, folder: Path) -> None:
        self.settings = settings
        self._children = children
        self._journal = folder / "journal"
        self._journal.touch()
        self._variables = {app.SETTINGS: json.dumps(settings), app.JOURNAL: str(self._journal), "PYTHONDONTWRITEBYTECODE": ""}
        command = [sys.executable, "-m", "celery", "--app", app.__name__, "worker", "--concurrency", "2"]
        with (folder / "worker.log").open("wb") as log:
            self.worker = children.start(command, output=log, environment=self._variables)

    def run(self, callers: int, count: int, pause_s: float = 0.0, is_backlog: bool = False) -> list[tuple[float, float]]:
        """Returns when each task was sent and started."""
        self._journal.write_bytes(b"")
        command = [sys.executable, "-m", app.__name__, str(count // callers), str(pause_s)]
        pipes = [self._children.start(command, source=subprocess.PIPE, errors=None, environment=self._variables) for _ in range(callers)]
        self._wait_for(callers)
        if is_backlog:
            self.worker.send_signal(signal.SIGSTOP)
        for caller in pipes:
            assert caller.stdin is not None
            caller.stdin.close()
        for caller in pipes:
            if caller.wait(PATIENCE_S):
                raise StartError("a caller has failed")
            self._children.kill(caller)
        self.worker.send_signal(signal.SIGCONT)
        self._wait_for(callers + count // callers * callers)
        return [(sent_s, started_s) for sent_s, started_s in app.TIMES.iter_unpack(self._journal.read_bytes()) if sent_s]

    def _wait_for(self, tasks: int) -> None:
        wait_until("the tasks", lambda: self._journal.stat().st_size >= tasks * app.TIMES.size, PATIENCE_S, 0.1)

    def latency_ms(self) -> tuple[float, float]:
        """The median and the 99th percentile."""
        waits = [1000 * (started_s - sent_s) for sent_s, started_s in self.run(1, LATENCY_TASKS, LATENCY_PAUSE_S)]
        return median(waits), quantiles(waits, n=100)[-1]

    def measure(self, options: argparse.Namespace) -> dict[str, float]:
        times = self.run(options.callers, options.tasks)
        rate = len(times) / (max(started_s for _, started_s in times) - min(times)[0])
        starts = sorted(started_s for _, started_s in self.run(options.callers, options.tasks, is_backlog=True))
        start_ms, slow_start_ms = self.latency_ms()
        return {"rate": rate, "backlog": len(starts) / (starts[-1] - starts[0]), "start ms": start_ms, "start p99 ms": slow_start_ms}

    def first_send_s(self) -> float:
        """Return the time that a new process takes for its first `delay()`, without its imports."""
        done = subprocess.run([sys.executable, "-m", app.__name__], env=os.environ | self._variables, stdout=subprocess.PIPE, check=True)
        return float(done.stdout)

    def worker_mb(self) -> float:
        return psutil.Process(self.worker.pid).memory_info().rss / 1e6


def add_delayed(bench: Bench, count: int) -> None:
    """Copies of a real task, each with a time of its own between tomorrow and next month. Batches are only faster than `apply_async`."""
    servers = parse_servers(bench.settings["broker_url"].replace("chronik://", "").replace(";", ","))
    with Client(servers, 60) as client:
        _, task = Reader(client, QUEUE_TOPIC, [0]).last(1)[0]
        producer = Producer(client)
        tomorrow_s = round(time.time()) + 86_400
        for first in range(0, count, 10_000):
            times = [b"%d" % (tomorrow_s + random.randrange(30 * 86_400)) for _ in range(min(10_000, count - first))]
            producer.write(QUEUE_TOPIC, [task._replace(headers=(*task.headers, (DELIVER_AT, due))) for due in times])


def measure_delayed(bench: Bench, count: int) -> None:
    def start_ms() -> float:
        return median(bench.latency_ms()[0] for _ in range(3))

    before = start_ms(), bench.worker_mb()
    add_delayed(bench, count)
    after = start_ms(), bench.worker_mb()
    for name, without, behind in zip(("start ms", "worker MB"), before, after, strict=True):
        print(f"{name}: {without:.1f}, and {behind:.1f} with {count:,} delayed tasks: ratio {behind / without:.2f} (target: at most 1.2)")


def measure_hung(bench: Bench) -> None:
    """The other nodes get `FAILOVER_S` to take over: no client can send before that."""
    healthy_s = median(bench.first_send_s() for _ in range(HUNG_SENDS))
    first = psutil.Process(bench.settings[FIRST_PID])
    processes = [first, *first.children(recursive=True)]
    try:
        for process in processes:
            process.suspend()
        time.sleep(FAILOVER_S)
        hung_s = [bench.first_send_s() for _ in range(HUNG_SENDS)]
    finally:
        for process in processes:
            process.resume()
    print(f"first send of a new process: {healthy_s:.2f} s; with the first node hung {median(hung_s):.2f} s, at most {max(hung_s):.2f} (target: 1 s)")


def report(rounds: dict[str, list[dict[str, float]]]) -> None:
    own = rounds.get("chronik")
    for name, results in rounds.items():
        for figure in results[0]:
            line = f"{name} {figure}: {median(one[figure] for one in results):,.1f}"
            if own is not None and name != "chronik":
                ratios = sorted(mine[figure] / theirs[figure] for mine, theirs in zip(own, results, strict=True))
                line += f"; Chronik has {median(ratios):.2f} of that ({ratios[0]:.2f} to {ratios[-1]:.2f})"
            print(line)
    print("The targets are RabbitMQ's rate and start.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--brokers", nargs="+", choices=list(BROKERS), default=list(BROKERS))
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=3)
    parser.add_argument("--rounds", type=int, default=3, help="after one that warms up")
    parser.add_argument("--tasks", type=int, default=2_000)
    parser.add_argument("--callers", type=int, default=4)
    parser.add_argument("--delayed", type=int, default=0, help="number of delayed tasks, such as 1000000")
    parser.add_argument("--hung", action="store_true", help="also measure new senders while Chronik's first node hangs")
    parser.add_argument("--early", action="store_true", help="acknowledge tasks as Celery does by default, without acks_late")
    options = parser.parse_args()
    if options.hung and (options.nodes == 1 or "chronik" not in options.brokers):
        parser.error("--hung needs Chronik with three nodes")
    if "redis" in options.brokers and find_spec("redis") is None:
        parser.error("Celery needs the library redis for that broker: run `pip install redis`, or leave it out of --brokers")
    children = Children()
    children.guard()
    with TemporaryDirectory() as directory, ExitStack() as stack:
        benches: dict[str, Bench] = {}
        for name in options.brokers:
            folder = Path(directory, name)
            settings = stack.enter_context(BROKERS[name](children, folder, options.nodes))
            benches[name] = Bench(children, settings | {"task_acks_late": not options.early}, folder)
            stack.callback(children.kill, benches[name].worker)
            benches[name].run(options.callers, options.tasks // 2)
        rounds: dict[str, list[dict[str, float]]] = {name: [] for name in benches}
        for _ in range(options.rounds):
            for name, bench in benches.items():
                rounds[name].append(bench.measure(options))
                print(name, ", ".join(f"{figure} {value:,.1f}" for figure, value in rounds[name][-1].items()), flush=True)
        if options.rounds:
            report(rounds)
        if options.delayed:
            measure_delayed(benches["chronik"], options.delayed)
        if options.hung:
            measure_hung(benches["chronik"])


if __name__ == "__main__":
    main()
