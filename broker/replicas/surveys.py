"""Runs the timestamp surveys of this node's partitions (`broker.partition.survey`) in the background, one read at a time. Loop thread only."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from functools import partial

from broker.partition.partition import Partition
from wal.entry import GroupId

PIECES_PER_TURN = 16


class Surveys:
    """One per node. Partitions take turns, so that a large log does not delay the small ones."""

    __slots__ = ("_left", "_queue", "_reading")

    def __init__(self) -> None:
        self._queue: OrderedDict[GroupId, None] = OrderedDict()
        self._reading: Partition | None = None
        self._left = 0

    def add(self, group_id: GroupId) -> None:
        self._queue[group_id] = None

    def run(self, partitions: Mapping[GroupId, Partition]) -> None:
        """Read some more pieces. `partitions`: all replicas of this node."""
        self._left = PIECES_PER_TURN
        if self._reading is None or partitions.get(self._reading.group_id) is not self._reading:
            self._next(partitions)

    def _next(self, partitions: Mapping[GroupId, Partition]) -> None:
        self._reading = None
        while self._queue and self._left:
            partition = partitions.get(self._queue.popitem(last=False)[0])
            if partition is not None and partition.survey.pending and not partition.group.log.quarantined:
                self._left -= 1
                self._reading = partition
                partition.survey.step(partition.group, partial(self._stepped, partitions, partition))
                return

    def _stepped(self, partitions: Mapping[GroupId, Partition], partition: Partition, succeeded: bool) -> None:
        if succeeded:  # otherwise the next round of retention adds it again
            self.add(partition.group_id)
        if self._reading is partition:
            self._next(partitions)
