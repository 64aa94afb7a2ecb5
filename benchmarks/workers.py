"""`python -m benchmarks.workers`: the rates of one node with two workers, divided by those of a node with one.

No process is limited, and both nodes have their default settings. The client sends requests that are encoded once, with 16 records of 1 KB, to
eight partitions with one replica; then it fetches the newest batches again and again. The nodes take turns.
A light load follows in each turn: librdkafka sends 200 single records a second, which one worker handles with ease.
The CPU time is that of the workers, without the supervisor; the client's is shown beside it. The records take up to 20 GB of disk until the end.
"""

from __future__ import annotations

import argparse
import os
import resource
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from benchmarks.context import Context, WorkloadError
from benchmarks.scaling import SETTLE_SECONDS, Running, Workers
from benchmarks.workloads.base import Values
from tools.harness.children import Children
from tools.harness.wire import leaders

PARTITIONS = 8
WARM_UP_SECONDS = 1.0
LIGHT_RATE = 200


@contextmanager
def node(workers: int, children: Children, folder: Path | None) -> Iterator[Running]:
    """A node with its topic, warmed up."""
    system = Workers(children, slower=1)
    system.nodes = workers
    with tempfile.TemporaryDirectory(prefix="bench-workers-", dir=folder, ignore_cleanup_errors=True) as directory, ExitStack() as stack:
        stack.callback(system.stop)
        system.start(Path(directory))
        context = Context(system, children, Path(directory))
        time.sleep(SETTLE_SECONDS)
        running = Running(context, context.create_topic(PARTITIONS, replicas=1))
        led = Counter(leaders(system.bootstrap, running.topic).values())
        if set(led.values()) != {PARTITIONS // workers}:
            raise WorkloadError(f"the workers lead different numbers of partitions: {sorted(led.values())}")
        running.flood(WARM_UP_SECONDS)
        yield running


def turn(running: Running, seconds: float) -> Values:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    phases = running.flood(seconds)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    found: dict[str, float] = {}
    for phase in phases:
        records, cpu_s = phase.values["records"], phase.cost.used.cpu_s
        found[f"{phase.name}: records/s"] = records / phase.values["seconds"]
        found[f"{phase.name}: workers' CPU µs/record"] = 1e6 * cpu_s / records
        found[f"{phase.name}: cores used by workers"] = cpu_s / phase.values["seconds"]
    client_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    found["cores used by the client, with its start"] = client_s / sum(phase.values["seconds"] for phase in phases)
    return {**found, "light load: workers' CPU, % of a core": light_load(running, seconds)}


def light_load(running: Running, seconds: float) -> float:
    """Return the workers' CPU time for the light load, in percent of a core."""
    phase = running.context.job("latency", topic=running.topic, partitions=PARTITIONS, rate=LIGHT_RATE, seconds=seconds)
    if phase.values["failed"]:
        raise WorkloadError(f"{phase.values['failed']:.0f} records of the light load failed")
    return phase.cost.values()["cpu_percent"]


def show(one: Sequence[Values], two: Sequence[Values]) -> None:
    print(f"{'medians':44}{'one worker':>12}{'two':>12}   two ÷ one")
    for name in one[0]:
        ratios = [second[name] / first[name] for first, second in zip(one, two, strict=True)]
        figures = "".join(f"{median(found[name] for found in rounds):12,.2f}" for rounds in (one, two))
        print(f"{name:44}{figures}   {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.workers", description=__doc__)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each measurement")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--dir", type=Path, help="directory for the data; one in memory takes the disk out of the measurement")
    options = parser.parse_args()
    children = Children()
    children.guard()
    load_before = os.getloadavg()[0]
    rounds: dict[int, list[Values]] = {1: [], 2: []}
    with node(1, children, options.dir) as one, node(2, children, options.dir) as two:
        for number in range(options.rounds):
            sides = [(1, one), (2, two)]
            for workers, running in reversed(sides) if number % 2 else sides:
                rounds[workers].append(turn(running, options.seconds))
    show(rounds[1], rounds[2])
    print(f"{os.cpu_count()} cores; load average {load_before:.1f} before the run, {os.getloadavg()[0]:.1f} at its end")


if __name__ == "__main__":
    main()
