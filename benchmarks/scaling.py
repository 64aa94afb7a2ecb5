"""`python -m benchmarks.scaling`: produce and fetch rates of 1, 2, 4 and 8 brokers, each limited to the same small share of a core.

It shows whether the workers of a node (docs/operations/workers.md) slow each other down, on a machine with fewer cores than workers.
The partitions have one replica, because one broker cannot hold more. Needs root and control groups with a CPU limit.

A single broker, in a cluster of its own, is measured at the same time as the others. So both get cores of the same speed, which on a shared
machine changes from second to second, and with the number of processes that use a core's cache.

A tenth of a core stands for a core that is ten times slower. Heartbeats, pings and health reports are as much rarer, so that they take
the same part of it as of a whole core.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from benchmarks.context import Context, Phase, WorkloadError
from benchmarks.cpu_limit import CpuLimit
from benchmarks.results import FOLDER
from benchmarks.workloads.base import Values, medians, rates
from broker.config import NetworkConfig, RaftConfig
from tools.harness.children import Children
from tools.harness.ports import free_base
from tools.harness.systems.chronik import Chronik
from tools.harness.systems.kafka import Kafka
from tools.harness.systems.processes import ProcessSystem
from tools.harness.wire import leaders

PHASES = ("produce", "fetch")
PARTITIONS_PER_BROKER = 4
SETTLE_SECONDS = 3.0
"""A broker gets partitions only after it has responded to a heartbeat."""
WARM_UP_SECONDS = {"chronik": 0.5, "kafka": 4.0}
"""For each broker. A JVM has to compile its code."""
COLOURS = {"chronik": "#1f6f8b", "kafka": "#d9822b"}


class Workers(Chronik):
    """One node with a worker for each broker. Its Raft timers and intervals of pings and health reports are `slower` times as long as usual."""

    def __init__(self, children: Children, slower: float) -> None:
        super().__init__(children)
        self._slower = slower

    def prepare(self) -> None:
        self.bootstrap = f"127.0.0.1:{self.ports[1][0]}"

    def started_nodes(self) -> Sequence[int]:
        return [1]

    def environment(self, node: int) -> Mapping[str, str]:
        usual = RaftConfig()
        return {
            **super().environment(node),
            "CHRONIK_SEED_NODES": "[]",
            "CLUSTER_WORKERS": str(self.nodes),
            "CLUSTER_API_PORT": "0",
            "CHRONIK_WORKERS_FIRST_PORT": str(free_base(range(3 * self.nodes))),
            "CHRONIK_CLUSTER_RAFT_HEARTBEAT_INTERVAL_MS": str(int(usual.heartbeat_interval_ms * self._slower)),
            "CHRONIK_CLUSTER_NETWORK_KEEPALIVE_INTERVAL_MS": str(int(NetworkConfig().keepalive_interval_ms * self._slower)),
            "CHRONIK_CLUSTER_NETWORK_REPORT_INTERVAL_MS": str(int(NetworkConfig().report_interval_ms * self._slower)),
            "CHRONIK_CLUSTER_RAFT_ELECTION_TIMEOUT_MS": str(int(usual.election_timeout_ms * self._slower)),
        }

    def pids(self) -> Mapping[int, int]:
        """Those of the workers. A single one has no supervisor."""
        workers = [child.pid for pid in super().pids().values() for child in psutil.Process(pid).children()]
        return dict(enumerate(workers)) or super().pids()

    def stop(self) -> None:
        if self.pids():
            self.stop_node(1)  # the workers would survive a kill -9 of their supervisor
        super().stop()


@contextmanager
def limited(system: ProcessSystem, percent: float) -> Iterator[None]:
    """Limit each broker of a running system; stops the system at the end."""
    limits = [CpuLimit(f"benchmark-{pid}", percent) for pid in system.pids().values()]
    try:
        for limit, pid in zip(limits, system.pids().values(), strict=True):
            limit.add(pid)
        yield
    finally:
        system.stop()
        for limit in limits:
            limit.remove()


class Running(NamedTuple):
    context: Context
    topic: str

    def flood(self, seconds: float, **more: Any) -> list[Phase]:
        return self.context.phases("flood", topic=self.topic, seconds=seconds, **more)


@contextmanager
def running(name: str, brokers: int, children: Children, options: argparse.Namespace) -> Iterator[Running]:
    """Start, warm up and limit a system."""
    system = Workers(children, 1 if options.usual_heartbeats else 100 / options.percent) if name == "chronik" else Kafka(children)
    system.nodes = brokers
    with tempfile.TemporaryDirectory(prefix=f"bench-{name}-", dir=options.dir, ignore_cleanup_errors=True) as directory, ExitStack() as stack:
        stack.callback(system.stop)
        system.start(Path(directory))
        context = Context(system, children, Path(directory))
        time.sleep(SETTLE_SECONDS)
        topic = context.create_topic(PARTITIONS_PER_BROKER * brokers, replicas=1)
        led = Counter(leaders(system.bootstrap, topic).values())
        if set(led.values()) != {PARTITIONS_PER_BROKER}:
            raise WorkloadError(f"the brokers of {name} lead different numbers of partitions: {sorted(led.values())}")
        context.job("flood", topic=topic, seconds=WARM_UP_SECONDS[name] * brokers)
        stack.enter_context(limited(system, options.percent))
        yield Running(context, topic)


def measure(name: str, children: Children, options: argparse.Namespace) -> dict[int, list[Values]]:
    """The rounds for each number of brokers."""
    found: dict[int, list[Values]] = {}
    for brokers in options.brokers:
        with running(name, 1, children, options) as single, running(name, brokers, children, options) as several:
            found[brokers] = [compare(single, several, options) for _ in range(options.rounds)]
        middle = medians(found[brokers])
        shown = ", ".join(f"{phase} {middle[f'{phase}_mb_per_s']:.1f} MB/s = {middle[f'{phase}_ratio'] / brokers:.2f} x N" for phase in PHASES)
        print(f"[{time.strftime('%H:%M:%S')}] {name}, {brokers} brokers: {shown}", flush=True)
    return found


def compare(single: Running, several: Running, options: argparse.Namespace) -> Values:
    """One round: MB/s and CPU use of `several`, and the ratio of its rate to that of `single`."""
    if options.in_turn:
        references = [rates(phase)["mb_per_s"] for phase in single.flood(options.seconds)]
        phases = several.flood(options.seconds)
    else:
        phases = several.flood(options.seconds, other_bootstrap=single.context.system.bootstrap, other_topic=single.topic)
        references = [phase.values["other_bytes"] / 1e6 / phase.values["seconds"] for phase in phases]
    found = {f"{phase.name}_{metric}": rates(phase)[metric] for phase in phases for metric in ("mb_per_s", "cpu_percent")}
    return found | {f"{name}_ratio": found[f"{name}_mb_per_s"] / reference for name, reference in zip(PHASES, references, strict=True)}


def draw(found: dict[str, dict[int, list[Values]]], path: Path) -> None:
    """Rates relative to one broker, with the line of perfect scaling."""
    import matplotlib

    matplotlib.use("Agg")
    from matplotlib import pyplot

    figure, axes = pyplot.subplots(figsize=(6, 4), layout="constrained")
    counts = sorted({1}.union(*found.values()))
    axes.plot(counts, counts, color="#bbbbbb", linestyle=":", label="perfect")
    for system, measured in found.items():
        for phase, style in zip(PHASES, ("-", "--"), strict=True):
            ratios = [medians(rounds)[f"{phase}_ratio"] for rounds in measured.values()]
            axes.plot([1, *measured], [1, *ratios], style, marker="o", color=COLOURS[system], label=f"{system}, {phase}")
    axes.set_xticks(counts)
    axes.set_xlabel("brokers, each with the same small share of a core")
    axes.set_ylabel("rate, compared with one broker")
    axes.legend(fontsize=8, frameon=False)
    figure.savefig(path, dpi=110)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.scaling", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--percent", type=float, default=10.0, help="share of a core for each broker")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of each measurement")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--brokers", type=int, nargs="+", default=[2, 4, 8], help="numbers to compare with one")
    parser.add_argument("--in-turn", action="store_true", help="measure the single broker before the others, not at the same time")
    parser.add_argument("--usual-heartbeats", action="store_true", help="do not make Chronik's heartbeats rarer")
    parser.add_argument("--systems", default="chronik,kafka")
    parser.add_argument("--dir", type=Path, help="directory for the data; one in memory takes the disk out of the measurement")
    parser.add_argument("--output", type=Path, default=FOLDER / "scaling.json")
    options = parser.parse_args(arguments)
    children = Children()
    try:
        found = {name: measure(name, children, options) for name in options.systems.split(",")}
    finally:
        children.stop_all()
    about = {
        "percent_of_a_core": options.percent,
        "seconds": options.seconds,
        "usual_heartbeats": options.usual_heartbeats,
        "in_turn": options.in_turn,
    }
    options.output.write_text(json.dumps({**about, "rounds": found}, indent=1) + "\n")
    draw(found, options.output.with_suffix(".png"))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
