"""Turns the phases of a workload into metrics."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence

from benchmarks.context import Phase

Values = Mapping[str, float]


def medians(rounds: Sequence[Values]) -> dict[str, float]:
    """The median of each metric, over the rounds that have it."""
    return {name: statistics.median(other[name] for other in rounds if name in other) for values in rounds for name in values}


def rates(phase: Phase) -> dict[str, float]:
    """Throughput and resource use of a phase with values `bytes` and `records`."""
    values = phase.values
    return {
        "records_per_s": values["records"] / values["seconds"],
        "mb_per_s": values["bytes"] / values["seconds"] / 1e6,
        "failed": values.get("failed", 0),
        **phase.cost.values(values["bytes"]),
    }


def timings(phase: Phase) -> dict[str, float]:
    """Percentiles and resource use of a phase at a fixed rate."""
    kept = ("p50_ms", "p99_ms", "p999_ms", "max_ms", "saturated", "failed")
    return {**{key: value for key, value in phase.values.items() if key in kept}, **phase.cost.values()}
