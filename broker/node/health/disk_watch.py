"""Free space and speed of the disk with the data directory, for health checks."""

from __future__ import annotations

import asyncio
import shutil
from functools import partial

from broker.io.recent import RecentMaximum
from broker.io.tasks import OneAtATime, Spawn
from broker.node.health.problems import DEGRADED, Problem, disk_problem
from wal.api import WalStore
from wal.filesystem import FileSystem

MEASURE_EVERY_MS = 2_000
SLOW_MS = 1_000


class DiskWatch:
    """Measures on a thread, because a disk that hangs would stop the event loop. `slowest_flush`: in ms, of the last minute."""

    def __init__(self, files: FileSystem, directory: str, store: WalStore, slowest_flush: RecentMaximum, spawn: Spawn) -> None:
        self._files = files
        self._directory = directory
        self._store = store
        self._slowest_flush = slowest_flush
        self._next_ms = 0
        self._measuring = OneAtATime(spawn)
        self._error = ""
        self.free_bytes = self.total_bytes = 0
        self.measure()

    def measure(self) -> None:
        """Blocks."""
        try:
            self.free_bytes = self._files.free_bytes(self._directory)
            self.total_bytes = shutil.disk_usage(self._directory).total
        except OSError as error:
            self._error = f"the data directory is not readable: {error}"
        else:
            self._error = ""

    def run(self, now_ms: int) -> None:
        if now_ms >= self._next_ms and not self._measuring.is_running():
            self._next_ms = now_ms + MEASURE_EVERY_MS
            self._measuring.maybe_start(partial(asyncio.to_thread, self.measure))

    def problems(self, flushing_ms: int, pause_ms: int) -> list[Problem]:
        """`flushing_ms`: how long the running fsync has taken so far. `pause_ms`: longest pause of the event loop in the last minute. The end of an
        fsync is noticed only after such a pause, which is not the fault of the disk."""
        store, found = self._store, []
        if self._error:
            found.append(Problem("disk_failed", DEGRADED, self._error, "check the disk and the mounts of this machine"))
        space = disk_problem(self._directory, self.free_bytes, self.total_bytes, store.space_needed_bytes, store.disk_full)
        if space is not None:
            found.append(space)
        finished_ms = self._slowest_flush.get()[0]
        slowest_ms = max(flushing_ms, finished_ms if finished_ms >= pause_ms + SLOW_MS else 0)
        if slowest_ms >= SLOW_MS:
            text = f"the disk is slow: an fsync took {slowest_ms} ms{' and is not finished' if flushing_ms >= SLOW_MS else ''}"
            found.append(Problem("disk_slow", DEGRADED, text, "look for other programs that use the disk, and check the disk; producers wait for it"))
        return found
