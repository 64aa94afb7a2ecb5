"""Builds results for the tests."""

from __future__ import annotations

from pathlib import Path

from benchmarks.results import Figure, Results


def results(*figures: Figure) -> Results:
    return Results(Path("nowhere.json"), {}, list(figures))


def rounds(system: str, workload: str, metric: str, *values: float) -> list[Figure]:
    return [Figure(system, workload, number, {metric: value}) for number, value in enumerate(values)]
