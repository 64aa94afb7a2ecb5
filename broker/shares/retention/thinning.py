"""Decides on a partition's leader to delete the expired records between unfinished jobs (docs/adr/0138). It runs on the event loop.

No record is deleted that any group has unfinished in the committed state. A group without a hold first gives its jobs up, and counts them as lost.
"""

from __future__ import annotations

import asyncio
from array import array
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from functools import partial
from heapq import merge

from broker.metadata.peers import called_back
from broker.partition.kept import Kept
from broker.partition.run_table import RunTable
from broker.partition.state import encode_command
from broker.shares.delivery.partition_queues import PartitionQueues
from broker.shares.state.ledger import RUNS_PER_STEP

FREE_RANGES = 1_000
RANGES_PER_RECORD = 16
"""A command lists all kept ranges. Beyond the free ones, it must delete a record for so many, or it could take more room than it frees."""
Ranges = Iterable[tuple[int, int]]


class ThinningDecision:
    """One decision, which deletes nothing from `offset` on. It is void once a group has begun or was reset, which makes jobs unfinished again."""

    def __init__(self, queues: PartitionQueues, offset: int) -> None:
        self._queues = queues
        self._partition = queues.partition
        self._offset = offset
        self._before = queues.partition.kept
        self._end_offset = max(offset, self._before.end_offset)
        self._open = {group: queue for group, queue in queues.queues.items() if queue.open}

    def _is_valid(self) -> bool:
        partition = self._partition
        return partition.shares.writer is self._queues and self._queues.queues == self._open and partition.kept is self._before

    async def kept_for(self, groups: Collection[str]) -> Kept | None:
        """Return the offsets that these groups need, or None if too little would be deleted."""
        before = self._before
        start = self._partition.log_start_offset
        bounds = array("q")
        needed = merge(*map(self._unfinished, groups), [(self._offset, self._end_offset)])
        async for first, stop in _in_steps(needed):
            for low, high in before.ranges(max(first, start, *bounds[-1:]), stop):
                if bounds and bounds[-1] == low:
                    bounds[-1] = high
                else:
                    bounds.extend((low, high))
        kept = Kept.of(before.version + 1, self._end_offset, bounds)
        deleted = before.count(start, self._end_offset) - kept.count(start, self._end_offset)
        is_worth_it = deleted > 0 and kept.range_count < FREE_RANGES + deleted * RANGES_PER_RECORD
        return kept if is_worth_it else None

    async def carry_out(self, kept: Kept, holders: Collection[str]) -> None:
        """Propose the command that keeps only `kept`, which is what the `holders` need."""
        others = [group for group in self._open if group not in holders]
        for group in others:
            await self._give_up(group, kept)
        final = await self.kept_for(self._open) if others else kept  # their locked records stay
        if final is not None:
            await called_back(partial(self._partition.propose, lambda: encode_command(final) if self._is_valid() else None))

    async def _give_up(self, group: str, kept: Kept) -> None:
        """Count the jobs of a group without a hold as lost. A group that needs only what stays anyway loses nothing."""
        offset = 0
        async for first, stop in _in_steps(self._unfinished(group)):
            if kept.count(first, stop) < self._before.count(first, stop):
                offset = stop
        has_more = offset > 0
        while has_more and self._is_valid():
            has_more = self._open[group].trim(offset)
            await called_back(partial(self._queues.write, group))

    def _unfinished(self, group: str) -> Ranges:
        """Return the group's unfinished offsets, as committed at this call."""
        progress = self._partition.shares.groups.get(group)
        return () if progress is None else _ranges_below(self._offset, progress.runs.pack(), progress.end_offset)


def _ranges_below(offset: int, pages: Iterable[bytes], unread_offset: int) -> Iterator[tuple[int, int]]:
    for page in pages:
        for run in RunTable.unpack([page]):
            if run.first >= offset:
                return
            yield run.first, min(run.stop, offset)
    if unread_offset < offset:
        yield unread_offset, offset


async def _in_steps(ranges: Ranges) -> AsyncIterator[tuple[int, int]]:
    for count, one in enumerate(ranges, 1):
        yield one
        if count % RUNS_PER_STEP == 0:
            await asyncio.sleep(0)
