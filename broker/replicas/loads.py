"""Estimates the bytes per second that were written to each partition of this node in the last one to two minutes, for plans of moves.

Uses offsets and the mean size of a record, so that a Produce request counts nothing. Loop thread only.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from broker.partition.partition import Partition
from wal.entry import GroupId

SAMPLE_MS = 60_000


class Loads:
    """`_samples`: (time, end offsets), the older one first."""

    def __init__(self, partitions: Mapping[GroupId, Partition]) -> None:
        self._partitions = partitions
        self._samples: deque[tuple[int, dict[GroupId, int]]] = deque(maxlen=2)

    def run(self, now_ms: int) -> None:
        if not self._samples or now_ms >= self._samples[-1][0] + SAMPLE_MS:
            self._samples.append((now_ms, {group: partition.log_end_offset for group, partition in self._partitions.items()}))

    def rates(self, now_ms: int) -> dict[bytes, int]:
        """By group. Too high for a replica that has caught up meanwhile."""
        if not self._samples:
            return {}
        then_ms, ends = self._samples[0]
        found = {}
        for group, partition in self._partitions.items():
            records, stored = partition.log_end_offset - ends.get(group, 0), partition.log_end_offset - partition.local_start_offset
            written = records * partition.group.log.size_bytes // stored if records > 0 and stored > 0 else 0
            found[bytes(group)] = 1000 * written // max(1000, now_ms - then_ms)
        return found
