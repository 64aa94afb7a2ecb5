"""Latency of writes at 10 MB/s while one node of three limps: `python -m benchmarks.limping`. Exits with 1 if a target is missed.

Each scene has a new cluster, which is measured calm first. The node that leads `__meta` then gets a slow or hung disk (`wal.tools.faults`), or a
small share of a core (`starved`, which needs root and control groups). Targets: no write waits over 3 s, also while the node catches up afterwards,
and p90 in the second half of the fault is within three times the calm one.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import sys
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from confluent_kafka import Producer

from benchmarks.cpu_limit import CpuLimit
from benchmarks.processes import Children
from benchmarks.systems.chronik import Chronik
from wal.tools.faults import ENVIRONMENT

DISKS: dict[str, dict[str, int]] = {"slow": {"flush_delay_ms": 200}, "hung": {"hung": True}}
SCENES = (*DISKS, "starved")
TOPIC, PARTITIONS = "limping", 12
RECORD, RECORDS_PER_SECOND = bytes(100_000), 100
WARM_SECONDS, CALM_SECONDS, AFTER_SECONDS = 3, 10, 8
WAIT_MS_MAX, RATIO_MAX = 3_000, 3


class FaultyChronik(Chronik):
    """`percent`: the share of a core that a starved node gets."""

    def __init__(self, children: Children, percent: float) -> None:
        super().__init__(children)
        self._percent = percent
        self._limit: CpuLimit | None = None

    def prepare(self) -> None:
        for node in self.ports:
            self.set_faults(node, {})

    def environment(self, node: int) -> Mapping[str, str]:
        return {**super().environment(node), ENVIRONMENT: str(self.node_directory(node) / "faults.json")}

    def set_faults(self, node: int, faults: Mapping[str, int]) -> None:
        (self.node_directory(node) / "faults.json").write_text(json.dumps(faults))

    def harm(self, node: int, scene: str) -> None:
        if scene in DISKS:
            self.set_faults(node, DISKS[scene])
        else:
            self._limit = CpuLimit(f"benchmark-{os.getpid()}", self._percent)
            self._limit.add(self.pids()[node])

    def heal(self, node: int) -> None:
        self.set_faults(node, {})
        if self._limit is not None:
            self._limit.set(None)

    def stop(self) -> None:
        super().stop()
        if self._limit is not None:
            self._limit.remove()


def write(producer: Producer, seconds: int) -> list[float]:
    """Return the ms from when each record was due until its acknowledgement. A value is infinite until the producer has reported success."""
    waits_ms, start = [math.inf] * (seconds * RECORDS_PER_SECOND), time.perf_counter()

    def delivered(number: int, due: float, error: object, _message: object) -> None:
        if error is None:
            waits_ms[number] = 1000 * (time.perf_counter() - due)

    for number in range(len(waits_ms)):
        due = start + number / RECORDS_PER_SECOND
        while (left := due - time.perf_counter()) > 0:
            producer.poll(max(left, 0.001))
        producer.produce(TOPIC, RECORD, partition=number % PARTITIONS, on_delivery=partial(delivered, number, due))
    return waits_ms


def p90(values: list[float]) -> float:
    return sorted(values)[len(values) * 9 // 10]


def play(system: FaultyChronik, scene: str, seconds: int) -> bool:
    """Print the figures of one scene, and return whether it meets the targets."""
    producer = Producer({"bootstrap.servers": system.bootstrap, "linger.ms": 0, "enable.idempotence": True, "log_level": 0})
    write(producer, WARM_SECONDS)
    producer.flush(30)
    node = producer.list_topics(TOPIC, 10).controller_id

    def led() -> int:
        observer = Producer({"bootstrap.servers": system.bootstrap, "log_level": 0})  # the measured one must find new leaders by itself
        return sum(one.leader == node for one in observer.list_topics(TOPIC, 10).topics[TOPIC].partitions.values())

    led_before = led()
    calm = write(producer, CALM_SECONDS)
    system.harm(node, scene)
    during = write(producer, seconds)
    system.heal(node)
    after = write(producer, AFTER_SECONDS)
    producer.flush(20)
    late_ms = p90(during[len(during) // 2 :])
    ratio = late_ms / p90(calm)
    met = max(during + after) <= WAIT_MS_MAX and ratio <= RATIO_MAX
    print(
        f"{scene}: p90 {late_ms:.1f} ms, calm {p90(calm):.1f} ms, ratio {ratio:.2f}; longest wait {max(during):.0f} ms, "
        f"afterwards {max(after):.0f} ms; node {node} led {led_before} partitions, then {led()}: {'met' if met else 'MISSED'}",
        flush=True,
    )
    return met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=30, help="duration of a fault")
    parser.add_argument("--scene", choices=SCENES, action="append", help="default: all")
    parser.add_argument("--percent", type=float, default=2, help="of a core, for a starved node")
    arguments = parser.parse_args()
    if arguments.seconds < 1:
        parser.error("--seconds must be at least 1")
    if not 1 <= arguments.percent <= 100:
        parser.error("--percent must be between 1 and 100")
    children = Children()
    children.guard()
    met = True
    for scene in arguments.scene or SCENES:
        system = FaultyChronik(children, arguments.percent)
        system.settings = {"num.partitions": str(PARTITIONS)}
        with TemporaryDirectory() as directory:
            try:
                system.start(Path(directory))
                met &= play(system, scene, arguments.seconds)
            finally:
                system.stop()
    sys.exit(not met)


if __name__ == "__main__":
    main()
