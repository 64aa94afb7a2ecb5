"""Operational workloads: failover and an idle cluster."""

from __future__ import annotations

import time
from typing import Any

from benchmarks.context import Context
from benchmarks.workloads.base import Values

SETTLE_SECONDS, IDLE_SECONDS = 8.0, 10.0


def failover(context: Context, signal: str, rounds: int) -> Values:
    """Repeatedly kill or pause the leader of a partition."""
    topic = context.create_topic(1)

    def next_round(event: dict[str, Any]) -> dict[int, int]:
        if signal == "KILL":
            context.system.restart(int(event["node"]))
        return dict(context.system.pids())

    phase = context.job("failover", next_round, topic=topic, partitions=1, signal=signal, rounds=rounds, pids=dict(context.system.pids()))
    return {key: value for key, value in phase.values.items() if key in ("gap_median_s", "gap_max_s", "rounds", "failed")}


def idle(context: Context) -> Values:
    time.sleep(SETTLE_SECONDS * min(1.0, context.scale))
    meter = context.meter()
    time.sleep(max(1.0, IDLE_SECONDS * min(1.0, context.scale)))
    cost = meter.read()
    context.note(cost)
    return {"cpu_percent_per_node": cost.used.cpu_s / cost.seconds * 100 / context.system.nodes, "rss_mb": cost.used.rss_mb}
