"""Looks up the log starts by which this node's group coordinators let offsets expire."""

from __future__ import annotations

from functools import partial

from broker.coordinator.groups.sparing import OffsetSparing
from broker.io.tasks import OneAtATime, Spawn
from broker.replicas.ends import PartitionEnds
from wal.entry import GroupId


class LogStartLookup:
    """A job of the node's housekeeping. A leader that does not answer is asked again after the next check for expired offsets."""

    def __init__(self, sparing: OffsetSparing, ends: PartitionEnds, spawn: Spawn) -> None:
        self._sparing = sparing
        self._ends = ends
        self._lookup = OneAtATime(spawn)

    def run(self, _now_ms: int) -> None:
        if not self._lookup.is_running() and (wanted := self._sparing.take_wanted()):
            self._lookup.maybe_start(partial(self._look_up, wanted))

    async def _look_up(self, partitions: list[GroupId]) -> None:
        found = await self._ends.find([(group_id, -1) for group_id in partitions])
        self._sparing.learn({group_id: end.log_start_offset for (group_id, _), end in found.items()})
