"""Combines the metrics of several worker processes into those of one command."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Mapping

from chronik._topics.port import heading

_RULES: dict[str, Callable[[float, float], float]] = {"chronik_handler_oldest_call_seconds": max, "chronik_handler_up": min}
"""All other metrics are added up."""


def combined(texts: Iterable[Iterable[str]]) -> list[str]:
    """Merge lists of lines in Prometheus's text format. The samples of each metric stay together, below its comments."""
    families: dict[str, dict[str, float | None]] = {}
    for lines in texts:
        for line in lines:
            name = _name_of(line)
            family = families.setdefault(name, {})
            if line.startswith("#"):
                family[line] = None
                continue
            series, _, text = line.rpartition(" ")
            before = family.get(series)
            value = int(text) if text.isdecimal() else float(text)
            combine: Callable[[float, float], float] = _RULES.get(name, operator.add)
            family[series] = value if before is None else combine(before, value)
    return [key if value is None else f"{key} {value}" for family in families.values() for key, value in family.items()]


def counters(lines: Iterable[str]) -> list[str]:
    """Return the lines that still count after their process has ended."""
    return [line for line in lines if _name_of(line).endswith("_total")]


def without_up(lines: Iterable[str]) -> list[str]:
    """Return the lines of a process that is leaving, whose health no longer matters."""
    return [line for line in lines if _name_of(line) != "chronik_handler_up"]


def _name_of(line: str) -> str:
    return line.split()[2] if line.startswith("#") else line.split()[0].partition("{")[0]


def own_lines(wanted: int, healthy: int, replacements: Mapping[str, int]) -> Iterator[str]:
    """Yield the metrics of the parent itself."""
    yield from heading("chronik_run_processes", "gauge", "Worker processes that should run.")
    yield f"chronik_run_processes {wanted}"
    yield from heading("chronik_run_healthy_processes", "gauge", "Worker processes that take values.")
    yield f"chronik_run_healthy_processes {healthy}"
    yield from heading("chronik_run_replacements_total", "counter", "Worker processes that have been replaced, by the cause.")
    for cause, count in replacements.items():
        yield f'chronik_run_replacements_total{{cause="{cause}"}} {count}'
