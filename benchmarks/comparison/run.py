"""Runs the rows: first the warm-up, then rounds in which the systems take turns. Every result is saved at once."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.comparison import disk, loads, warming
from benchmarks.comparison.cluster import Cluster
from benchmarks.comparison.java import JavaClients
from benchmarks.comparison.report import DISK, FLUSH, OPEN, THEIRS, warm_up_name
from benchmarks.comparison.rows import Load, Row
from benchmarks.context import WorkloadError
from benchmarks.measure import usage
from benchmarks.metrics import shown
from benchmarks.results import Figure, Results
from benchmarks.saturation import reported
from benchmarks.workloads.base import Values

DISK_TEST_BYTES = 1_000_000_000
WARM_TOPIC_BYTES_MAX = 600_000_000


@dataclass(frozen=True, slots=True)
class Plan:
    """`warm_s_max`: cap of each row's warm-up."""

    directory: Path
    rounds: int
    scale: float
    warm_s_max: float


class Comparison:
    """`columns`: the cluster of each; both of Kafka have the same. A column that fails sits out the rest of its row."""

    def __init__(self, columns: Mapping[str, Cluster], results: Results, plan: Plan) -> None:
        self._columns = columns
        self._results = results
        self._plan = plan
        self._java = JavaClients()
        self._failed: set[str] = set()
        self._began = time.perf_counter()

    def run(self, rows: Sequence[Row]) -> None:
        """Skips the rows that are complete in the results."""
        rows = [row for row in rows if not all(self._results.has(name, row.key, self._plan.rounds - 1) for name in self._names(row))]
        try:
            if rows:
                self._run_rows(rows)
        finally:
            self._java.stop()
            for cluster in self._columns.values():
                cluster.stop()

    def _start(self, row: Row) -> None:
        """Set the security and distance of the row. Start each cluster that does not run with one burst, which allocates its buffers and files."""
        about = {}
        for name, cluster in self._columns.items():
            cluster.set_secured(row.is_secured)
            cluster.set_distance(row.round_trip_ms)
            if not cluster.system.pids() and name in self._names(row):
                with cluster.turn():
                    about[name] = cluster.about()
                    cluster.create_topic(6, {})
                    loads.produce(loads.Target(cluster, self._java), loads.BURST_RECORDS)
                    cluster.delete_topic()
                self._say(f"{name} has started")
        known = self._results.about.get("systems")
        self._results.about["systems"] = (known if isinstance(known, dict) else {}) | about

    def _run_rows(self, rows: Sequence[Row]) -> None:
        for place, row in enumerate(rows):
            self._start(row)
            if place in (0, len(rows) // 2, len(rows) - 1):
                speed = disk.speed(self._plan.directory, int(DISK_TEST_BYTES * min(1, self._plan.scale)))
                self._results.add(Figure(DISK, DISK, len(self._results.of(DISK, DISK)), speed))
            self._failed.clear()
            self._results.figures = [old for old in self._results.figures if old.workload not in (row.key, warm_up_name(row))]
            if row.step:
                self._warm_up(row, row.step, self._plan.warm_s_max)
            self._rounds(row)

    def _names(self, row: Row) -> list[str]:
        if row.step is None:
            return [name for name in self._columns if name not in (THEIRS, FLUSH, OPEN)]
        return [name for name in self._columns if row.flush or name != FLUSH]

    def _warm_up(self, row: Row, step: Load, cap_s: float) -> None:
        """Warm Kafka and Java's client together, or without Kafka the client alone."""
        names = self._names(row)
        kafkas = [name for name in (THEIRS, FLUSH) if name in names]
        if not kafkas and row.client != "java":
            return
        name = (kafkas or names)[0]
        cluster = self._columns[name]
        steps: list[Values] = []
        with self._recording_failure(name, warm_up_name(row), -1), cluster.turn():
            start = time.perf_counter()
            while not steps or (not warming.is_warm(steps) and steps[-1]["seconds"] < cap_s):
                if not steps or row.new_topics or cluster.stored_bytes > WARM_TOPIC_BYTES_MAX:
                    self._prepare_topic(name, row)
                values = self._measure(cluster, step)
                cost, compiling = values["cpu_s_per_gb"], values["compiling_percent"]
                steps.append({"cpu_s_per_gb": cost, "compiling_percent": compiling, "seconds": time.perf_counter() - start})
                self._results.add(Figure(name, warm_up_name(row), len(steps) - 1, steps[-1]))
                self._say(f"{row.key}, {name}, warm-up of at most {cap_s:.0f} s: {cost:.2f} s/GB, JIT {compiling:.0f} %")
            for further in kafkas[1:]:  # the flush is the only code that has not run yet
                self._prepare_topic(further, row)
                self._measure(cluster, step)
            if not row.reads:
                cluster.delete_topic()

    def _rounds(self, row: Row) -> None:
        names = self._names(row)
        for round_ in range(self._plan.rounds):
            first = round_ % len(names)
            for name in names[first:] + names[:first]:
                if name not in self._failed:
                    with self._recording_failure(name, row.key, round_):
                        self._turn(name, row, round_)

    def _turn(self, name: str, row: Row, round_: int) -> None:
        cluster = self._columns[name]
        if row.step is None:
            cluster.stop()
        with cluster.turn():
            if row.step:
                self._prepare_topic(name, row)
            disk.settle(self._plan.directory)
            cluster.context.machine.clear()
            values = {**self._measure(cluster, row.load), **(cluster.placement() if row.step else {})}
            self._results.add(Figure(name, row.key, round_, values, cluster.context.machine_state()))
            if not row.reads:
                cluster.delete_topic()
        figures = ", ".join(shown(reported(values, metric), metric) for metric in row.metrics if metric in values)
        self._say(f"{row.key}, {name}, round {round_ + 1}: {figures}")

    def _prepare_topic(self, name: str, row: Row) -> None:
        """Writers get an empty topic. Only that of readers outlives a turn."""
        cluster = self._columns[name]
        if row.reads and cluster.topic:
            return
        cluster.delete_topic()
        cluster.create_topic(row.partitions, {"flush.messages": "1"} if name == FLUSH else {})
        if row.reads:
            loads.fill(loads.Target(cluster, self._java))

    def _measure(self, cluster: Cluster, load: Load) -> Values:
        """Adds the JIT compilers' share of the CPU time of the brokers and Java's client."""

        def used() -> tuple[float, float]:
            pids = [*cluster.system.pids().values(), *self._java.pids()]
            return warming.compiler_cpu_s(pids), usage(pids).cpu_s

        before = used()
        values = load(loads.Target(cluster, self._java))
        if values.get("failed"):
            raise WorkloadError(f"{values['failed']:.0f} records failed or are missing")
        compiling_s, total_s = (now - then for now, then in zip(used(), before, strict=True))
        return {**values, "compiling_percent": max(0.0, compiling_s) / max(total_s, 0.01) * 100}

    @contextmanager
    def _recording_failure(self, name: str, workload: str, round_: int) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 - the other rows must still run
            self._failed.add(name)
            self._results.add(Figure(name, workload, round_, error=f"{type(error).__name__}: {error}"))
            self._say(f"{workload}, {name}: FAILED, {error!r}")
            self._columns[name].recover()

    def _elapsed_s(self) -> float:
        return time.perf_counter() - self._began

    def _say(self, text: str) -> None:
        print(f"{self._elapsed_s():6.1f} s  {text}", file=sys.stderr, flush=True)
