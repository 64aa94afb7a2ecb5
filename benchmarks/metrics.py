"""Definitions of all metrics, and statistics over rounds."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from benchmarks.saturation import SATURATED


@dataclass(frozen=True, slots=True)
class Metric:
    """One metric. `better`: "more", "less", or "" for metrics without a ratio."""

    label: str
    unit: str
    digits: int
    better: str = "less"


METRICS = {
    "mb_per_s": Metric("MB/s", "MB/s", 1, "more"),
    "records_per_s": Metric("records/s", "records/s", 0, "more"),
    "transactions_per_s": Metric("transactions/s", "/s", 0, "more"),
    "commits_per_s": Metric("commits/s", "/s", 0, "more"),
    "beats_per_s": Metric("heartbeats/s", "/s", 0, ""),
    "cpu_s_per_gb": Metric("brokers' CPU s/GB", "s/GB", 2),
    "p50_ms": Metric("p50 ms", "ms", 2),
    "p99_ms": Metric("p99 ms", "ms", 2),
    "p999_ms": Metric("p99.9 ms", "ms", 2),
    "start_s": Metric("all brokers seen after s", "s", 2),
    "gap_median_s": Metric("gap, median s", "s", 2),
    "gap_max_s": Metric("gap, max s", "s", 2),
    "seconds": Metric("s", "s", 2),
    "created_s": Metric("all led after creation s", "s", 1),
    "serving_s": Metric("all serving after creation s", "s", 1),
    "node_lost_s": Metric("all led after kill -9 of a node s", "s", 1),
    "all_restarted_s": Metric("all serving after kill -9 and restart of all nodes s", "s", 1),
    "cpu_s": Metric("brokers' CPU s", "s", 2),
    "cpu_percent": Metric("brokers' CPU, % of a core", "%", 1),
    "cpu_percent_per_node": Metric("a node's CPU, % of a core", "%", 2),
    "cpu_ms_per_request": Metric("brokers' CPU ms/request", "ms", 3),
    "cpu_ms_per_transaction": Metric("brokers' CPU ms/transaction", "ms", 2),
    "cpu_us_per_batch": Metric("brokers' CPU µs/batch", "µs", 1),
    "rss_mb": Metric("largest node's memory, MB", "MB", 0),
    "written_per_byte": Metric("bytes written per byte sent", "", 2),
    "device_per_byte": Metric("bytes to the device per byte sent, during the run", "", 2, ""),
    "synced_per_byte": Metric("bytes to the device per byte sent, after a sync", "", 2),
    "device_mb_per_s": Metric("MB/s to the device", "MB/s", 0, ""),
    "rounds": Metric("rounds", "", 0, ""),
}


@dataclass(frozen=True, slots=True)
class Spread:
    """Median and range of one metric over all rounds."""

    median: float
    low: float
    high: float
    rounds: int

    @classmethod
    def of(cls, values: Sequence[float]) -> Spread:
        return cls(statistics.median(values), min(values), max(values), len(values))

    def text(self, digits: int) -> str:
        """The median, followed by the range if it differs after rounding."""
        low, high = number(self.low, digits), number(self.high, digits)
        return number(self.median, digits) + (f" ({low}–{high})" if low != high else "")


def shown(value: float, metric: str) -> str:
    """Format a value with its unit."""
    unit = "" if value == SATURATED else METRICS[metric].unit
    return f"{number(value, METRICS[metric].digits)} {unit}".strip()


def number(value: float, digits: int) -> str:
    return "saturated" if value == SATURATED else f"{value:,.{digits}f}"


def ratio(value: float, reference: float) -> float | None:
    """The ratio, or None when `reference` is 0 or a system was saturated."""
    return value / reference if reference and SATURATED not in (value, reference) else None
