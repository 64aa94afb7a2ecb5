"""`python -m tests.path_costs.many_partitions --partitions 1000 10000`: CPU time of three whole nodes with many partitions, in simulated time.

Printed for creation, rest, and a restart of all nodes: the simulated seconds, in which computing takes no time, and the CPU time of the event loops.
So the first figure shows what the nodes wait for, the second what they compute, whatever else the machine does. Not included: gRPC and the garbage
collector. `--profile idle` shows the most expensive functions of a phase.
"""

from __future__ import annotations

import argparse
import cProfile
import gc
import logging
import pstats
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from broker.config import NodeConfig
from broker.metadata.operations.operations import NewTopic
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import WholeCluster
from tests.simulation.whole.process import Process
from wal.settings import WalSettings

TOPIC_PARTITIONS_MAX = 1000
STEP_US = 100_000
GIVE_UP_S = 300
SETTLE_S, IDLE_S = 15, 30
SETTINGS = WalSettings(journal_file_bytes=32 << 20, reserve_bytes=0)
PHASES = ("create", "settle", "idle", "restart", "settle again", "idle again")


class Nodes:
    """Three nodes that serve, without clients."""

    def __init__(self, configure: Callable[[NodeConfig], NodeConfig] = lambda config: config) -> None:
        self.cluster = cluster = WholeCluster(seed=2, nodes=3)
        cluster.late, cluster.seeds = 0, (1, 2, 3)
        self.scheduler = cluster.scheduler
        self.processes = [*cluster.nodes.values()]
        self.partitions = 0
        for process in self.processes:
            process.settings = SETTINGS
            process.configure = lambda config: configure(replace(config, kafka={}, storage=replace(config.storage, scrub_interval_s=1_000_000)))
        self._start()
        self.run_until(lambda: all(process.serving for process in self.processes))

    def _start(self) -> None:
        for process in self.processes:
            self.scheduler.at(1000 * process.id, process.start)

    def run(self, seconds: float) -> None:
        self.scheduler.run_until(self.scheduler.now_us + int(seconds * SECOND_US))

    def run_until(self, reached: Callable[[], bool]) -> None:
        end_us = self.scheduler.now_us + GIVE_UP_S * SECOND_US
        while not reached():
            assert self.scheduler.now_us < end_us, f"not reached within {GIVE_UP_S} simulated seconds"
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)

    def create(self, partitions: int) -> None:
        """Create topics with so many partitions, and wait until all nodes know all leaders."""
        first = self.processes[0]
        while partitions:
            topic = NewTopic(f"topic-{self.partitions}", min(TOPIC_PARTITIONS_MAX, partitions), 3)
            first.clock.run(partial(self._create, first, topic))
            self.partitions += topic.partitions
            partitions -= topic.partitions
        self.run_until(self._led)

    @staticmethod
    def _create(process: Process, topic: NewTopic) -> None:
        async def create() -> None:
            await process.node.base.controller.create_topics([topic], 60_000, False)  # type: ignore[union-attr]

        process.begin(create())

    def _led(self) -> bool:
        return all(process.serving and self._led_on(process) for process in self.processes)

    def _led_on(self, process: Process) -> bool:
        leaders: Any = process.node.base.leaders  # type: ignore[union-attr]
        groups = [partition.group_id for topic in process.image.topics.values() for partition in topic.partitions]
        return len(groups) == self.partitions and all(leaders.leader_of(group)[0] != -1 for group in groups)

    def restart(self) -> None:
        """Kill and start all nodes, and wait until all partitions have leaders."""
        for process in self.processes:
            process.crash("all")
        self._start()
        self.run_until(self._led)

    def stop(self) -> None:
        for process in self.processes:
            process.clock.alive = False


def measure(partitions: int, profiled: str) -> None:
    nodes = Nodes()
    work: tuple[Callable[[], None], ...] = (
        partial(nodes.create, partitions),
        partial(nodes.run, SETTLE_S),
        partial(nodes.run, IDLE_S),
        nodes.restart,
        partial(nodes.run, SETTLE_S),
        partial(nodes.run, IDLE_S),
    )
    print(f"{partitions} partitions", flush=True)
    for name, phase in zip(PHASES, work, strict=True):
        profile = cProfile.Profile()
        began_us, began_s = nodes.scheduler.now_us, time.thread_time()
        if name == profiled:
            profile.runcall(phase)
        else:
            phase()
        seconds, cpu_s = (nodes.scheduler.now_us - began_us) / SECOND_US, time.thread_time() - began_s
        print(f"  {name}: {seconds:.1f} s, {cpu_s / 3:.2f} CPU s per node, {cpu_s / 3 / seconds:.1%} of a core", flush=True)
        if name == profiled:
            pstats.Stats(profile).sort_stats("tottime").print_stats(40)
    nodes.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--partitions", type=int, nargs="+", default=[1000, 10_000])
    parser.add_argument("--profile", choices=PHASES, default="")
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, filename="/dev/null")
    gc.disable()
    for partitions in options.partitions:
        measure(partitions, options.profile)


if __name__ == "__main__":
    main()
