"""Makes the partitions of this node forget producers that are no longer used. Loop thread only.

A sweep visits the partitions that know a producer or were active since the last sweep. Others cost nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from broker.io.steps import Steps
from broker.memory import UNBOUNDED_BYTES
from broker.partition.expiry import NODE_PRODUCERS_MAX, PRODUCER_BYTES, fair_share
from broker.partition.partition import Partition
from raft.group import RaftGroup
from wal.entry import GroupId

SWEEP_MS = 10_000


class ProducerSweep:
    """One per node."""

    __slots__ = ("_due", "_interval_ms", "_next_ms", "_partitions", "_producers_max")

    def __init__(self, partitions: Mapping[GroupId, Partition], budget_bytes: int = UNBOUNDED_BYTES, interval_ms: int = SWEEP_MS) -> None:
        """Like other stored state, the producers get half the size of the memory budget."""
        self._producers_max = min(NODE_PRODUCERS_MAX, budget_bytes // 2 // PRODUCER_BYTES)
        self._interval_ms = min(SWEEP_MS, interval_ms)
        self._partitions = partitions
        self._due: dict[GroupId, None] = {}
        self._next_ms = 0

    def note_active(self, groups: Iterable[RaftGroup]) -> None:
        self._due.update((group.group_id, None) for group in groups)

    def run(self, now_ms: int) -> Steps[None]:
        """A job of `Housekeeping`."""
        if now_ms < self._next_ms:
            return
        self._next_ms = now_ms + self._interval_ms
        partitions = [partition for group_id in self._due if (partition := self._partitions.get(group_id)) is not None]
        self._due = dict.fromkeys(partition.group_id for partition in partitions)  # after an error, the rest is still due
        share = fair_share([len(partition.producers.applied) for partition in partitions], self._producers_max)
        for partition in partitions:
            producers = len(partition.producers.applied)
            if not (partition.tick(now_ms, share) or producers):
                del self._due[partition.group_id]
            yield 3 + producers // 8  # a look at a producer is very cheap
