"""Sums up what a share group does, for the console's lists of queues, which have neither its partitions nor its chart. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

import msgspec

from broker.shares.delivery.counts import JobCounts
from broker.shares.reports.trend import Point

RECENT_MS = 60_000


class Activity(msgspec.Struct, frozen=True):
    """The present counts of a share group, and its results in the last `RECENT_MS`."""

    topics: dict[str, dict[str, int]]
    """Counts by topic, so that the console can leave out the topics that a user may not see."""
    recent_done: int
    recent_failed: int
    """Number of failed attempts, including the retries that Celery sends as new jobs."""
    has_only_failures: bool = False
    """Attempts have failed since the last observation with a success."""


def activity_of(partitions: Iterable[tuple[str, JobCounts]], history: Sequence[Point]) -> Activity:
    """Return the activity of a group from the topic and the counts of each partition, and the points of its chart."""
    topics: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for topic, jobs in partitions:
        topics[topic].update(unfinished=jobs.unfinished, running=jobs.locked, retrying=jobs.retrying, dying=jobs.dying, failed_attempts=jobs.failed)
    counts = {topic: dict(own) for topic, own in topics.items()}
    if not history:
        return Activity(counts, 0, 0)
    last = history[-1]
    first = next((point for point in reversed(history) if last.wall_ms - point.wall_ms >= RECENT_MS), history[0])
    last_success = next(point for point in history if point.done == last.done)
    return Activity(counts, last.done - first.done, last.failed - first.failed, last.failed > last_success.failed)
