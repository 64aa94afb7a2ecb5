"""The cost of a process whose handlers and schedules wait, on three nodes. `python -m benchmarks.idle_handlers`

`chronik run` has plain handlers, each with its own topic and group, and daily schedules. Its first start creates them, and the second is measured.

- start: the time until `/health` answers 200, beside that of a process with one handler.
- process: its most threads and sockets, and its CPU time, once it has come to rest.
- nodes: their CPU time meanwhile, above that with the same partitions and no worker.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.request import urlopen

import psutil

from chronik.testing import Cluster
from tools.harness.ports import free_base

START_S_MAX = 600
SAMPLE_S = 0.1
PROGRAM = """
import chronik
for number in range({handlers}):
    chronik.Topic(f"idle{{number}}", str).handler(group=f"idle{{number}}")(lambda value: None)
for number in range({schedules}):
    chronik.every("0 3 * * *", name=f"nightly{{number}}")(lambda due: None)
"""


class Started(NamedTuple):
    process: psutil.Process
    healthy_s: float
    """It was healthy after this time."""


def is_healthy(port: int) -> bool:
    try:
        with urlopen(f"http://127.0.0.1:{port}/health", timeout=10):
            return True
    except OSError:
        return False


@contextmanager
def started(cluster: Cluster, handlers: int, schedules: int) -> Iterator[Started]:
    port = free_base([0])
    command = [sys.executable, "-m", "chronik._command", "run", "idle", "--log-level", "warning", "--port", str(port)]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "idle.py").write_text(PROGRAM.format(handlers=handlers, schedules=schedules))
        began_s = time.monotonic()
        with subprocess.Popen(command, cwd=folder, env=os.environ | {"CHRONIK_URL": cluster.celery_url()}) as worker:
            try:
                while not is_healthy(port):
                    if worker.poll() is not None or time.monotonic() - began_s > START_S_MAX:
                        raise SystemExit("the worker has not become healthy")
                    time.sleep(SAMPLE_S / 2)
                yield Started(psutil.Process(worker.pid), time.monotonic() - began_s)
            finally:
                worker.terminate()


def cpu_s(processes: Sequence[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)


def cpu_percent(processes: Sequence[psutil.Process], seconds: float) -> float:
    before_s = cpu_s(processes)
    time.sleep(seconds)
    return 100 * (cpu_s(processes) - before_s) / seconds


def print_rest(worker: psutil.Process, nodes: Sequence[psutil.Process], seconds: float) -> float:
    """Print the figures of the worker, whose CPU time includes its keeper. Return the nodes' share of a core, in percent."""
    family = [worker, *worker.children(recursive=True)]
    worker_before_s = cpu_s(family)
    nodes_before_s = cpu_s(nodes)
    threads = 0
    sockets = 0
    began_s = time.monotonic()
    while time.monotonic() < began_s + seconds:
        threads = max(threads, worker.num_threads())
        sockets = max(sockets, len(worker.net_connections()))
        time.sleep(SAMPLE_S)
    elapsed_s = time.monotonic() - began_s
    print(f"process: {threads} threads, {sockets} sockets, {100 * (cpu_s(family) - worker_before_s) / elapsed_s:.1f} % of a core", flush=True)
    return 100 * (cpu_s(nodes) - nodes_before_s) / elapsed_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--handlers", type=int, default=200)
    parser.add_argument("--schedules", type=int, default=200)
    parser.add_argument("--rest", type=float, default=60, help="the seconds before each measurement")
    parser.add_argument("--seconds", type=float, default=30, help="of each measurement")
    arguments = parser.parse_args()
    with Cluster(3) as cluster:
        nodes = psutil.Process().children(recursive=True)
        with started(cluster, arguments.handlers, arguments.schedules) as first:
            print(f"first start: {first.healthy_s:.1f} s", flush=True)
            time.sleep(arguments.rest)
        with started(cluster, 1, 0) as single:
            pass
        with started(cluster, arguments.handlers, arguments.schedules) as second:
            ratio = second.healthy_s / single.healthy_s
            print(f"start: {second.healthy_s:.1f} s, with one handler {single.healthy_s:.1f} s; ratio {ratio:.1f}", flush=True)
            time.sleep(arguments.rest)
            with_worker = print_rest(second.process, nodes, arguments.seconds)
        time.sleep(arguments.rest / 2)
        without = cpu_percent(nodes, arguments.seconds)
        print(f"nodes: {with_worker - without:.1f} % of a core, above {without:.1f} % without a worker")


if __name__ == "__main__":
    main()
