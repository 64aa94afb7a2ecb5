"""The rule for our own writers: which records with old timestamps would the next retention check delete? Pure.

Brokers delete whole segments, from the oldest on, by the time of their newest record. So an expired record stays if its partition has a record that
is not expired before it, or gets one into the same segment. A copy of a live topic usually has such records, and must not be refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from chronik._jobs.settings import TOPIC_GROUP
from chronik._kafka.pause import RETENTION_PAUSE, Pause, parse_pause

CHECK_INTERVAL_MS = 300_000
"""The default of log.retention.check.interval.ms."""


class AgeLimit(NamedTuple):
    """The retention of a topic by time, at one moment."""

    retention_ms: int
    oldest_kept_ms: int
    """The oldest timestamp that outlasts the next check."""
    segment_bytes: float
    segment_span_ms: float
    """Apache Kafka ends a segment when its timestamps are this far apart. Chronik goes by its own clock."""

    def expires(self, timestamp_ms: int) -> bool:
        return 0 <= timestamp_ms < self.oldest_kept_ms


def age_limit(settings: Mapping[str, str], now_ms: int) -> AgeLimit | None:
    """Return None if the producer's timestamps delete nothing. `settings`: all of a topic, as a broker describes them."""
    deletes = "delete" in settings.get("cleanup.policy", "")
    has_own_timestamps = settings.get("message.timestamp.type") == "LogAppendTime"
    retention = settings.get("retention.ms", "")
    if not deletes or has_own_timestamps or not retention.isdecimal():
        return None
    retention_ms = int(retention)
    oldest_kept_ms = oldest_kept(retention_ms, parse_pause(settings.get(RETENTION_PAUSE)), now_ms)
    is_chronik = TOPIC_GROUP in settings
    span_ms = inf if is_chronik else _limit(settings, "segment.ms")
    return AgeLimit(retention_ms, oldest_kept_ms, _limit(settings, "segment.bytes"), span_ms)


def oldest_kept(retention_ms: int, pause: Pause, now_ms: int) -> int:
    """Return the oldest timestamp that outlasts the next check. A very short retention is meant to delete soon, so it gets a smaller margin."""
    margin_ms = min(CHECK_INTERVAL_MS, retention_ms // 2)
    return pause.oldest_aging_from(now_ms + margin_ms - retention_ms)


def _limit(settings: Mapping[str, str], name: str) -> float:
    text = settings.get(name, "")
    return int(text) if text.isdecimal() else inf


@dataclass(slots=True)
class ExpiredRun:
    """The expired records with which a partition would begin."""

    partition: int
    first_ms: int
    size_bytes: int = 0


class Exposure:
    """Follows the records that are to be written to a topic, in their order."""

    def __init__(self, limit: AgeLimit, protected: Iterable[int]) -> None:
        """`protected`: the partitions that have a record which is not expired."""
        self.limit = limit
        self._protected = set(protected)
        self._runs: dict[int, ExpiredRun] = {}
        self.doomed: ExpiredRun | None = None
        """A run that fills a segment of its own, so that no later record can keep it."""

    @property
    def exposed(self) -> ExpiredRun | None:
        """A run that retention deletes unless more records follow."""
        return self.doomed or next(iter(self._runs.values()), None)

    def add(self, partition: int, timestamp_ms: int, size_bytes: int) -> None:
        """Add a record, or a batch with its newest timestamp."""
        if partition in self._protected or timestamp_ms < 0:
            return
        if self.limit.expires(timestamp_ms):
            self._runs.setdefault(partition, ExpiredRun(partition, timestamp_ms))
        run = self._runs.get(partition)
        if run is not None:
            run.size_bytes += size_bytes
            is_segment_full = run.size_bytes > self.limit.segment_bytes
            is_segment_over = timestamp_ms - run.first_ms > self.limit.segment_span_ms
            if is_segment_full or is_segment_over:
                self.doomed = self.doomed or run
        if not self.limit.expires(timestamp_ms):
            self._protected.add(partition)
            self._runs.pop(partition, None)
