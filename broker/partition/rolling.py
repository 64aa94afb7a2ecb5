"""Decides when the log of a partition begins a new segment: after segment.bytes, after segment.ms, or when all of its records are deleted.

Every segment begins with the partition's state. Where the state is larger than segment.bytes, segments grow to the size of the state, so that the log
never consists mostly of states.
"""

from __future__ import annotations

from typing import Final

import crc32c

from broker.partition.config import TopicConfig
from wal.api import SegmentSummary
from wal.entry import GroupId

ENTRY_OVERHEAD_BYTES: Final = 64
"""Header of an entry on disk."""
EMPTIED_BYTES_MIN: Final = 1 << 20
"""A segment without records that anybody can read is replaced at once if it is larger than this; see `Rolling.is_due`."""
AHEAD_MS_MAX: Final = 60_000
"""A segment that began further in the future has the time of a wrong clock. It is replaced, because it would never get old."""


class Rolling:
    """`applied_bytes` counts the entries of the active segment, `limit_bytes` is their maximum. The partition compares the two before each
    entry, without a call. `is_due` corrects the count, which begins at 0 after a restart."""

    __slots__ = ("_age_max_ms", "_config", "_group_id", "_state_bytes", "applied_bytes", "limit_bytes")

    def __init__(self, group_id: GroupId, config: TopicConfig) -> None:
        self._group_id = group_id
        self._state_bytes = 0
        self.applied_bytes = 0
        self.configure(config)

    def configure(self, config: TopicConfig) -> None:
        self._config = config
        self.limit_bytes = max(config.segment_bytes, self._state_bytes)
        # As in Kafka: records can be compacted only when their segment has ended.
        self._age_max_ms = min(config.segment_ms, config.max_compaction_lag_ms) if config.compacted else config.segment_ms

    def begun(self, state_bytes: int) -> None:
        """A new segment begins with a state of this size."""
        self._state_bytes = state_bytes
        self.applied_bytes = 0
        self.limit_bytes = max(self._config.segment_bytes, state_bytes)

    def is_due(self, active: SegmentSummary, emptied: bool, now_ms: int) -> bool:
        """Whether the next segment should begin now. `active` has entries. `emptied`: all records of the log are deleted. `now_ms`: wall clock.

        An emptied segment is replaced to give its space back. A small one waits until it is older than retention.ms: applications that delete all
        records again and again would otherwise create a file each time. Segments of earlier versions have no time of creation.
        """
        self.applied_bytes = active.size_bytes - active.state_bytes
        age_ms = now_ms - active.created_ms if active.created_ms >= 0 else 0
        if age_ms < -AHEAD_MS_MAX:
            return True
        if self.applied_bytes >= self.limit_bytes or age_ms >= self._age_max_ms - self._jitter_ms(active.number):
            return True
        return emptied and (self.applied_bytes >= EMPTIED_BYTES_MIN or active.created_ms < 0 or 0 <= self._config.retention_ms <= age_ms)

    def _jitter_ms(self, number: int) -> int:
        """Different for each partition and segment, so that not all of them begin a segment at the same time."""
        limit = min(self._config.segment_jitter_ms, self._age_max_ms)
        return crc32c.crc32c(self._group_id + number.to_bytes(8, "big")) % limit if limit else 0
