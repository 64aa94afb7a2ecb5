"""`chronik run --processes`, on one node. `python -m benchmarks.handler_processes`

- scaling: a plain function computes for about 20 ms. It prints the rate of two processes as a multiple of that of one. The sides take turns, and the
  median of the rounds counts. It needs two idle cores.
- parent: the resident memory and the CPU time of the parent of four processes with `--port`, which is asked for its metrics every second.
  It also prints those of one keeper.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median

import psutil

import chronik
from chronik.testing import Cluster
from tools.harness.keepers import keeper_of
from tools.harness.ports import free_ports

START_S = 120
APPLICATION = """
import os
import chronik

done = os.open("done", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

@chronik.Topic(os.environ["TOPIC"], int).handler(group=os.environ["TOPIC"], concurrency=2, timeout=60)
def compute(number):
    sum(one * one for one in range(200_000))
    os.write(done, b".")
"""


class Command:
    """A running `chronik run`, with a topic of its own."""

    def __init__(self, process: psutil.Process, folder: Path, port: int) -> None:
        self.process = process
        self.topic = chronik.Topic(folder.name, int)
        self._folder = folder
        self._port = port

    @property
    def done(self) -> int:
        return (self._folder / "done").stat().st_size

    def get(self, path: str) -> None:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{self._port}{path}", timeout=10).close()

    def wait_until_healthy(self) -> None:
        deadline_s = time.monotonic() + START_S
        while time.monotonic() < deadline_s:
            with suppress(OSError):
                self.get("/health")
                return
            time.sleep(0.2)
        raise TimeoutError("the workers have not started")


@contextmanager
def running(cluster: Cluster, processes: int) -> Iterator[Command]:
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "application.py").write_text(APPLICATION)
        flags = ["--processes", str(processes), "--port", str(port), "--log-level", "warning"]
        environment = {**os.environ, "CHRONIK_URL": cluster.celery_url(), "TOPIC": folder.name}
        with subprocess.Popen([sys.executable, "-m", "chronik._command", "run", "application", *flags], cwd=folder, env=environment) as process:
            try:
                command = Command(psutil.Process(process.pid), folder, port)
                command.wait_until_healthy()
                yield command
            finally:
                process.terminate()


def rate(cluster: Cluster, processes: int, seconds: float) -> float:
    with running(cluster, processes) as command:
        command.topic.send_many(range(round(1000 * (seconds + 2))))
        time.sleep(2)
        before = command.done
        began_s = time.perf_counter()
        time.sleep(seconds)
        return (command.done - before) / (time.perf_counter() - began_s)


def scaling(cluster: Cluster, rounds: int, seconds: float) -> None:
    turns = [(rate(cluster, 1, seconds), rate(cluster, 2, seconds)) for _ in range(rounds)]
    ratios = [two / one for one, two in turns]
    rates = f"{median(one for one, _ in turns):.1f} and {median(two for _, two in turns):.1f} jobs a second"
    print(f"one and two processes: {rates}; ratio {median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})", flush=True)


def parent(cluster: Cluster, seconds: int) -> None:
    with running(cluster, 4) as command:
        watched = {"parent": command.process, "keeper": keeper_of(command.process.children()[0].pid)}
        before_s = {name: sum(one.cpu_times()[:2]) for name, one in watched.items()}
        began_s = time.perf_counter()
        for _ in range(seconds):
            command.topic.send_many(range(5))
            command.get("/metrics")
            time.sleep(1)
        for name, one in watched.items():
            share = (sum(one.cpu_times()[:2]) - before_s[name]) / (time.perf_counter() - began_s)
            print(f"{name}: {one.memory_info().rss / 1e6:.1f} MB, {100 * share:.2f} % of a core", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", default="scaling,parent")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8, help="of each side; the parent is watched three times as long")
    arguments = parser.parse_args()
    with Cluster(1) as cluster:
        if "scaling" in arguments.rows.split(","):
            scaling(cluster, arguments.rounds, arguments.seconds)
        if "parent" in arguments.rows.split(","):
            parent(cluster, 3 * arguments.seconds)


if __name__ == "__main__":
    main()
