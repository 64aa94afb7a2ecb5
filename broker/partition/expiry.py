"""Finds the producers that were unused for producer.id.expiration.ms, or that exceed the limit.

Every replica counts the time from when it first saw the producer's last batch, on the driver's clock. So a change of leader does not extend it.
Record timestamps come from clients, and the wall clock may jump: if a producer expired too early, its late retry would be appended twice.
The leader replicates the expiry as a command.
"""

from __future__ import annotations

from collections.abc import Sequence

from broker.partition.producer_entry import ProducerEntry

CHECK_INTERVAL_MS = 600_000
NODE_PRODUCERS_MAX = 1_000_000
"""Producers of all partitions on a node, about 600 MB. Beyond this, the partitions with the most producers forget the longest unused ones."""
PRODUCER_BYTES = 600
MAX_EXPIRED_AT_ONCE = 10_000


def fair_share(counts: Sequence[int], total_max: int = NODE_PRODUCERS_MAX) -> int:
    """Return how many producers each partition may have, so that all have at most `total_max`. `counts`: how many they have."""
    left = total_max
    for place, count in enumerate(sorted(counts)):
        share = left // (len(counts) - place)
        if count > share:
            return share
        left -= count
    return total_max


class ProducerExpiry:
    """Knows since when this replica has seen each producer's last offset, whoever has led meanwhile. The precision is one check interval."""

    __slots__ = ("_checked_at_ms", "_seen_at_ms")

    def __init__(self) -> None:
        self._seen_at_ms: dict[int, int] = {}  # by the last offset of a producer
        self._checked_at_ms = -1

    def check_soon(self) -> None:
        self._checked_at_ms = -1

    def watch(self, now_ms: int, known: dict[int, ProducerEntry], interval_ms: int) -> bool:
        """Note the last offsets of the applied producers, at most once per interval. Return whether it was time for that."""
        if self._checked_at_ms >= 0 and now_ms - self._checked_at_ms < min(CHECK_INTERVAL_MS, interval_ms):
            return False
        self._checked_at_ms = now_ms
        self._seen_at_ms = {entry.last_offset: self._seen_at_ms.get(entry.last_offset, now_ms) for entry in known.values()}
        return True

    def due(self, now_ms: int, known: dict[int, ProducerEntry], expiration_ms: int, producers_max: int, interval_ms: int) -> dict[int, int]:
        """Return the producers to expire with their last offsets, at most once per interval unless there are more than `producers_max`."""
        if len(known) > producers_max:
            self.check_soon()
        if not self.watch(now_ms, known, interval_ms):
            return {}
        expired = [producer_id for producer_id, entry in known.items() if now_ms - self._seen_at_ms[entry.last_offset] >= expiration_ms]
        if len(known) - len(expired) > producers_max:
            oldest_first = sorted(known, key=lambda producer_id: known[producer_id].last_offset)
            expired = oldest_first[: len(known) - producers_max]
        if len(expired) > MAX_EXPIRED_AT_ONCE:
            self.check_soon()
        return {producer_id: known[producer_id].last_offset for producer_id in expired[:MAX_EXPIRED_AT_ONCE]}
