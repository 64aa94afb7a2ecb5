"""Applies retention.bytes inside a segment, for a queue on a full disk. It runs on the event loop.

Retention usually waits until later segments have that size. A full disk takes no records, so it would wait for ever.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from broker.io.tasks import OneAtATime, Spawn
from broker.metadata.peers import called_back
from broker.partition.api import ReadResult
from broker.partition.partition import Partition
from broker.partition.reading import headers
from broker.partition.retention import entries_bytes
from wal.entry import GroupId

READ_BYTES = 256 << 10
"""The surplus ends where a read of this size begins."""


class Surplus:
    """Finds the records of a partition that are followed by retention.bytes of others."""

    def __init__(self, spawn: Spawn, check_retention: Callable[[GroupId], None]) -> None:
        self._check_retention = check_retention
        self._measuring = OneAtATime(spawn)
        self._found: dict[GroupId, tuple[object, int]] = {}
        """It has the inputs and the result of the last measurement."""

    def end_offset(self, partition: Partition) -> int:
        """Return the offset after them. It is 0 on a disk with room, and until they are measured in the background."""
        is_local = partition.local_start_offset == partition.log_start_offset
        if partition.config.retention_bytes < 0 or not is_local or not partition.is_disk_full:
            self._found.pop(partition.group_id, None)
            return 0
        inputs = partition.leader_epoch, partition.high_watermark, partition.config.retention_bytes
        known, offset = self._found.get(partition.group_id, (None, 0))
        if known == inputs:
            return offset
        self._measuring.maybe_start(partial(self._measure, partition, inputs))
        return 0

    async def _measure(self, partition: Partition, inputs: object) -> None:
        needed_bytes = partition.config.retention_bytes
        for segment in reversed(partition.shares.record_bytes(partition.segments())):
            if entries_bytes(segment) > needed_bytes:
                offset = await _offset_before(partition, needed_bytes, segment.first_offset, segment.end_offset)
                if offset is not None:
                    self._found[partition.group_id] = inputs, offset
                    self._check_retention(partition.group_id)
                return
            needed_bytes -= entries_bytes(segment)


async def _offset_before(partition: Partition, size_bytes: int, first: int, stop: int) -> int | None:
    """Return an offset from which the batches below `stop` have at least `size_bytes`, or else `first`. None if a read fails."""
    reads: list[tuple[int, int]] = []
    offset = max(first, partition.log_start_offset)
    stop = min(stop, partition.high_watermark)
    while offset < stop:
        result: ReadResult = await called_back(partial(partition.read, offset, READ_BYTES, -1, False, True))
        if result.error or not result.size:
            return None
        batches = list(headers(result.chunks, result.size, 0))
        reads.append((offset, sum(size for _, base_offset, size, _ in batches if base_offset < stop)))
        offset = batches[-1][-1] + 1
        await asyncio.sleep(0)  # a read from memory answers at once
    for offset, read_bytes in reversed(reads):
        size_bytes -= read_bytes
        if size_bytes <= 0:
            return offset
    return first
