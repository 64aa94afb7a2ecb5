"""Finds the producers that were unused for producer.id.expiration.ms, or that exceed the limit.

The time counts from when this leader first saw the producer, on the driver's clock. Record timestamps come from clients, and the wall clock may jump:
if a producer expired too early, its late retry would be appended twice. The expiry is replicated as a command.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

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
    """Leader only; a new leader starts from zero. The precision is one check interval. Call `mark_used` at each idempotent append, `due` from the
    timer."""

    __slots__ = ("_checked_at_ms", "_used", "_used_at_ms")

    def __init__(self) -> None:
        self._used: set[int] = set()
        self._used_at_ms: dict[int, int] = {}
        self._checked_at_ms = -1

    def clear(self) -> None:
        self._used.clear()
        self._used_at_ms.clear()
        self._checked_at_ms = -1

    def mark_used(self, producer_ids: Collection[int]) -> None:
        self._used.update(producer_ids)

    def due(self, now_ms: int, known: Collection[int], expiration_ms: int, producers_max: int) -> list[int]:
        """Return the producers to expire, at most once per interval unless there are more than `producers_max`. `known`: those in the applied
        state."""
        interval_ms = min(CHECK_INTERVAL_MS, expiration_ms)
        if self._checked_at_ms >= 0 and now_ms - self._checked_at_ms < interval_ms and len(known) <= producers_max:
            if len(self._used) > 2 * len(self._used_at_ms):
                self._used.intersection_update(self._used_at_ms)  # the others will count as new anyway, and clients can make any number
            return []
        self._checked_at_ms = now_ms
        used_at_ms = {producer_id: now_ms if producer_id in self._used else self._used_at_ms.get(producer_id, now_ms) for producer_id in known}
        self._used_at_ms = used_at_ms
        self._used.clear()
        expired = [producer_id for producer_id, at_ms in used_at_ms.items() if now_ms - at_ms >= expiration_ms]
        if len(known) - len(expired) > producers_max:
            expired = sorted(used_at_ms, key=used_at_ms.__getitem__)[: len(known) - producers_max]
        if len(expired) > MAX_EXPIRED_AT_ONCE:
            self._checked_at_ms = -1  # the rest is due at the next call
        return expired[:MAX_EXPIRED_AT_ONCE]

    def still_unused(self, producer_ids: Collection[int]) -> tuple[int, ...]:
        """Return those of `producer_ids` that were not used since `due` returned them."""
        return tuple(producer_id for producer_id in producer_ids if producer_id not in self._used)
