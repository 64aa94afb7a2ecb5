"""Sections of a benchmark. A section is a list of workloads for one start of a system; its rounds alternate between the systems."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from benchmarks.workloads import cluster, compaction, consume, coordinators, large_logs, latency, many, produce
from benchmarks.workloads.base import Workload

QUICK_FAILOVERS, FULL_FAILOVERS = 3, 20
LATENCY_WARM_UP_S = 90.0
"""A JVM needs tens of thousands of small requests to compile their code; before that its latencies are seconds."""


@dataclass(frozen=True, slots=True)
class Section:
    """`rounds`: maximum number of rounds, 0 for no maximum. `warm`: warm every system up with 1 GB of records, then with 1,000 small requests per
    second for `warm_requests_s`. `settings`: broker settings that cannot change while a system runs."""

    name: str
    workloads: tuple[Workload, ...]
    rounds: int = 0
    warm: bool = True
    warm_requests_s: float = 5.0
    settings: Mapping[str, str] = field(default_factory=dict)


def quick() -> list[Section]:
    """Workloads for the project's goals; ten minutes."""
    return [
        Section("goals", (produce.ONE_KB, consume.KCAT, produce.HUNDRED_BYTES, latency.THOUSAND, produce.ONE_KB_256)),
        Section("idle", (cluster.IDLE_EMPTY, cluster.IDLE_THOUSAND), rounds=1, warm=False),
        Section("failover", tuple(cluster.failovers(QUICK_FAILOVERS)), rounds=1, warm=False),
    ]


def full() -> list[Section]:
    """All workloads; some hours."""
    return [
        Section("produce sizes", tuple(produce.sizes())),
        Section("produce partitions", tuple(produce.partitions())),
        Section("produce acknowledgements", (*produce.acknowledgements(), produce.JVM_TOOL)),
        Section("produce compressions", tuple(produce.compressions())),
        Section("latency", tuple(latency.workloads()), warm_requests_s=LATENCY_WARM_UP_S),
        Section("consume", tuple(consume.workloads())),
        Section("topics", (cluster.TOPICS,), warm=False),
        Section("idle", tuple(cluster.idles()), rounds=2, warm=False),
        *(Section(f"many partitions, {one.partitions}", (one,), rounds=1, warm=False) for one in many.many()),
        Section("connections", tuple(cluster.many_connections())),
        Section("log size", tuple(cluster.log_sizes()), rounds=1),
        Section("failover", tuple(cluster.failovers(FULL_FAILOVERS)), rounds=1, warm=False),
        Section("compaction", tuple(compaction.workloads()), rounds=1),
        Section("large logs, opening", (large_logs.OPENING,), rounds=1, warm=False),
        Section("large logs, retention", (large_logs.RETENTION,), rounds=1, settings=large_logs.RETENTION_SETTINGS),
        Section("coordinators", tuple(coordinators.workloads())),
    ]


def part(name: str) -> list[Section]:
    """`quick`, `full`, or the sections of `full` whose names contain `name`."""
    if name in ("quick", "full"):
        return quick() if name == "quick" else full()
    return [section for section in full() if name in section.name]
