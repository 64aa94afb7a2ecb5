"""Coordinator workloads: many groups, offset commits, transactions."""

from __future__ import annotations

from benchmarks.context import Context
from benchmarks.workloads.base import Values

GROUPS, MEMBERS, WARM_GROUPS = 1000, 5, 100
SECONDS, WARM_SECONDS = 10, 5


def join_all(context: Context) -> Values:
    """1,000 groups of 5 members. All join at once, then send heartbeats every 3 s."""
    topic = context.create_topic(6)
    seconds = max(2.0, SECONDS * context.scale)
    groups = max(2, int(GROUPS * context.scale))
    joined, steady = context.phases(
        "groups",
        topic=topic,
        partitions=6,
        groups=groups,
        members=MEMBERS,
        seconds=seconds,
        beat_seconds=3 * min(1.0, context.scale),
        warm_groups=max(1, int(WARM_GROUPS * context.scale)),
    )
    return {
        "seconds": joined.values["seconds"],
        "cpu_s": joined.cost.used.cpu_s,
        "cpu_percent": steady.cost.used.cpu_s / steady.cost.seconds * 100,
        "beats_per_s": steady.values["beats_per_s"],
        "p99_ms": steady.values["p99_ms"],
        "rss_mb": steady.cost.used.rss_mb,
    }


def commits(context: Context) -> Values:
    """100 groups, each with one offset commit at a time."""
    topic = context.create_topic(6)
    seconds = max(1.0, SECONDS / 2 * context.scale)
    phase = context.job(
        "commits",
        topic=topic,
        partitions=6,
        connections=max(5, int(100 * min(1.0, context.scale))),
        seconds=seconds,
        warm_seconds=WARM_SECONDS * context.scale,
    )
    values = phase.values
    cpu_ms = phase.cost.used.cpu_s * 1000 / max(1.0, values["commits_per_s"] * values["seconds"])
    return {**{key: values[key] for key in ("commits_per_s", "p50_ms", "p99_ms", "failed")}, "cpu_ms_per_request": cpu_ms}


def transactions(context: Context, records: int, producers: int) -> Values:
    topic = context.create_topic(6)
    seconds = max(2.0, SECONDS * context.scale)
    phase = context.job(
        "transactions", topic=topic, partitions=6, records=records, producers=producers, seconds=seconds, warm_seconds=WARM_SECONDS * context.scale
    )
    values = phase.values
    cpu_ms = phase.cost.used.cpu_s * 1000 / max(1.0, values["transactions_per_s"] * values["seconds"])
    return {**{key: values[key] for key in ("transactions_per_s", "p50_ms", "p99_ms", "failed")}, "cpu_ms_per_request": cpu_ms}
