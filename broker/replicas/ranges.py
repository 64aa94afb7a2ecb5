"""Switches this node to data format 3, once all brokers know it and one gains by it.

It has ranges for long compacted logs (docs/adr/0067), and references for large entries (docs/adr/0085).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RANGES
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS, Controller
from broker.metadata.operations.operations import UseRanges
from broker.partition.partition import Partition
from chronik._kafka.errors import KafkaError
from raft.api import Disk
from wal.entry import Entry
from wal.logs.directory import mark_for_ranges
from wal.logs.store import WalStore

log = logging.getLogger("chronik_cluster")

ENTRIES_MIN = 10_000
"""A shorter log is copied in seconds without ranges. That is no reason to close the way back to the previous release."""
MISSED_MIN = 256
"""Nor are a few large entries that were written twice. In multiples of `write_once_bytes`."""
RETRY_MS = 10_000


@dataclass(slots=True)
class _Marking:
    """A job for a disk thread."""

    store: WalStore
    entries: list[Entry]

    def run(self) -> None:
        mark_for_ranges(self.store.fs, self.store.directory)


class RangeSwitch:
    """One per node. `_seen`: completed compactions and logs with gap frames when the logs were last looked at."""

    __slots__ = ("_controller", "_disk", "_image", "_next_ms", "_seen", "_step", "_store", "_wanted")

    def __init__(self, store: WalStore, disk: Disk, controller: Controller, image: Callable[[], MetadataImage], tasks: Tasks) -> None:
        self._store = store
        self._disk = disk
        self._controller = controller
        self._image = image
        self._step = OneAtATime(tasks.spawn)
        self._wanted = False
        self._next_ms = 0
        self._seen = 0, 0

    def run(self, now_ms: int, partitions: Iterable[Partition], passes: int) -> None:
        """`passes`: compactions that this node has completed."""
        access, image = self._store.access, self._image()
        if access.ranges or self._step.is_running() or now_ms < self._next_ms:
            return
        if image.feature_level >= RANGES:
            self._next_ms = now_ms + RETRY_MS
            self._step.maybe_start(self._mark)
            return
        if self._seen != (seen := (passes, len(access.with_gaps))):
            self._seen = seen
            logs = [partition.group.log for partition in partitions if partition.config.compacted and not partition.observed]
            self._wanted = any(one.last_index - one.first_index >= ENTRIES_MIN for one in logs)
        wanted = self._wanted or self._store.write_once.missed_bytes > MISSED_MIN * self._store.settings.write_once_bytes
        if wanted and all(broker.feature_level >= RANGES for broker in image.brokers.values()):
            self._next_ms = now_ms + RETRY_MS
            self._step.maybe_start(self._raise_level)

    async def _raise_level(self) -> None:
        try:
            await self._controller.submit(UseRanges(), INTERNAL_TIMEOUT_MS)
            log.info("data format 3 is used from now on, for compacted logs and large entries; nodes of older versions can no longer join")
            self._next_ms = 0
        except KafkaError as error:
            log.debug("ranges are not allowed yet: %s", error)

    async def _mark(self) -> None:
        marked: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self._disk.submit_read(_Marking(self._store, []), marked.set_result)
        error = await asyncio.shield(marked)  # the disk calls back even if this task is cancelled
        self._store.access.ranges = error is None
        if error is not None:
            log.error("the format file of the data directory cannot be updated, so data format 3 is not used yet; retrying: %s", error)
