"""`chronik memory-stats`: what the memory of one node is used for, and what to do about it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from chronik._values.size import size_text
from cli.ctl.command import Answer, Session
from cli.ctl.output import table

COLUMNS = {"component": "COMPONENT", "used": "USED", "max": "MAX"}
TOTAL = "all together"
PROCESS, SWAP = "whole process", "in swap"
HIGH_SHARE = 0.75
BESIDE_BUDGET_BYTES = 100 << 20

_LARGER_BUDGET = "raise queued.max.request.bytes, or workers.memory_limit for a worker"
_BY_LARGEST_USER = {
    "clients": "look for clients that do not read their responses, or send many large requests",
    "fetches": "lower fetch.max.bytes of the consumers",
    "log": "the disk may be too slow for the producers; see chronik disk-stats",
    "followers": "a replica is catching up; see chronik replication-status",
}
_BY_PART = {
    "pending entries": "records arrive faster than they are replicated; see chronik latency-breakdown",
    "state machine of groups": f"delete groups that are not used, or {_LARGER_BUDGET}",
    "state of share groups": f"finish or cancel waiting jobs, or {_LARGER_BUDGET}",
    "state machine of transactions": f"let producers reuse their transactional ids, or {_LARGER_BUDGET}",
}
"""Caches are meant to be full, so they have no advice."""

Metrics = Mapping[str, Mapping[str, float]]


class Use(NamedTuple):
    used_bytes: int
    max_bytes: int | None = None

    @property
    def is_high(self) -> bool:
        return bool(self.max_bytes and self.used_bytes > HIGH_SHARE * self.max_bytes)


def memory_stats(session: Session) -> Answer:
    """Show what the memory of a node is used for, with advice.

    The first components share one budget; `clients` are the connections. The next ones have limits of their own. The maximum of the whole process
    is the memory of its machine or container.
    """
    return report(session.admin().metrics())


def report(metrics: Metrics) -> Answer:
    uses = _uses(metrics)
    advice = dict(_advice(uses, metrics))
    rows = [{"component": name, **use._asdict(), "advice": advice.get(name)} for name, use in uses.items()]
    shown = [{"component": name, "used": size_text(use.used_bytes), "max": use.max_bytes and size_text(use.max_bytes)} for name, use in uses.items()]
    lines = [f"Advice: {text}" for text in advice.values()] or ["Advice: none; no limit is near"]
    return Answer(rows, [*table(shown, COLUMNS), "", *lines])


def _uses(metrics: Metrics) -> dict[str, Use]:
    uses = {name: Use(size) for name, size in _by_label(metrics, "chronik_memory_used_bytes").items()}
    uses[TOTAL] = Use(sum(use.used_bytes for use in uses.values()), int(metrics["chronik_memory_budget_bytes"][""]))
    limits = _by_label(metrics, "chronik_memory_part_limit_bytes")
    uses |= {name: Use(size, limits[name]) for name, size in _by_label(metrics, "chronik_memory_part_bytes").items()}
    if "chronik_memory_resident_bytes" in metrics:  # since 0.6.0
        uses[PROCESS] = Use(int(metrics["chronik_memory_resident_bytes"][""]), int(metrics["chronik_memory_machine_bytes"][""]))
        uses[SWAP] = Use(int(metrics["chronik_memory_swap_bytes"][""]))
    return uses


def _by_label(metrics: Metrics, name: str) -> dict[str, int]:
    return {labels.partition('"')[2].rstrip('"'): int(value) for labels, value in metrics.get(name, {}).items()}


def _advice(uses: Mapping[str, Use], metrics: Metrics) -> Iterator[tuple[str, str]]:
    """Components, each with "what; what to do"."""
    times_short = int(metrics["chronik_memory_short_total"][""])
    if uses[TOTAL].is_high:
        accounts = _by_label(metrics, "chronik_memory_used_bytes")
        largest = max(accounts, key=accounts.__getitem__)
        yield TOTAL, f"the budget is short, and `{largest}` takes the most; {_BY_LARGEST_USER.get(largest, _LARGER_BUDGET)}"
    elif times_short:
        yield TOTAL, f"since its start, the node has slowed clients down for lack of budget (count: {times_short}); {_LARGER_BUDGET}"
    for name, remedy in _BY_PART.items():
        if name in uses and uses[name].is_high:
            yield name, f"`{name}` is near its limit; {remedy}"
    if PROCESS not in uses:
        return
    if (uses[TOTAL].max_bytes or 0) + BESIDE_BUDGET_BYTES > (uses[PROCESS].max_bytes or 0):
        yield PROCESS, "a full budget would not fit into the memory; add memory, lower queued.max.request.bytes, or set low_memory_mode"
    elif uses[PROCESS].is_high:
        yield PROCESS, "the node takes most of the memory; add memory, or set low_memory_mode"
    if uses[SWAP].used_bytes:
        yield SWAP, "a part of the node is in swap, which delays requests and heartbeats; add memory, or turn swap off for the node"
