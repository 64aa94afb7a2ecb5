"""Free space and speed of the disks of the data directory, for health checks."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Iterator
from functools import partial

from broker.io.recent import RecentMaximum
from broker.io.tasks import OneAtATime, Spawn
from broker.node.health.disk_traffic import DiskTraffic, read_counters
from broker.node.health.problems import DEGRADED, FREE_INODES, UNHEALTHY, Problem, disk_problem, inode_problem, of_other_disk, slow_disk_problem
from wal import system
from wal.api import WalStore
from wal.disks import Disks, Space

MEASURE_EVERY_MS = 2_000
SLOW_MS = 1_000


class DiskWatch:
    """Measures on a thread, because a disk that hangs would stop the event loop. `slowest_flush`: in ms, of the last minute.

    `free_bytes` and `total_bytes` are those of the disk with the segments, which limits what the node can hold.
    """

    def __init__(self, disks: Disks, store: WalStore, slowest_flush: RecentMaximum, spawn: Spawn) -> None:
        self._disks = disks
        self._others: list[tuple[Space, int]] = []  # with the size of each disk
        self._inodes: dict[str, tuple[int, int]] = {}  # free and total, by a path on each disk
        self._store = store
        self._slowest_flush = slowest_flush
        self._traffic = DiskTraffic()
        self._devices: set[int] = set()
        self._next_ms = 0
        self._measuring = OneAtATime(spawn)
        self._error = ""
        self.free_bytes = self.total_bytes = 0
        self.device = 0  # tells that disk from the others of the machine
        self.measure()

    def measure(self) -> None:
        """Blocks."""
        try:
            segments, *rest = self._disks.spaces()
            self.free_bytes = segments.free_bytes
            self.total_bytes = shutil.disk_usage(segments.path).total
            self.device = os.stat(segments.path).st_dev
            others = (space for space in rest if os.stat(space.path).st_dev != self.device)
            self._others = [(space, shutil.disk_usage(space.path).total) for space in others]
            paths = (segments.path, *(space.path for space, _ in self._others))
            self._inodes = {path: system.inodes(path) for path in paths}
            self._devices = {os.stat(path).st_dev for path in paths}
        except OSError as error:
            self._error = f"the data directory is not readable: {error}"
        else:
            self._error = ""

    def run(self, now_ms: int) -> None:
        if now_ms >= self._next_ms and not self._measuring.is_running():
            self._next_ms = now_ms + MEASURE_EVERY_MS
            self._measuring.maybe_start(partial(asyncio.to_thread, self._measure_with_traffic, now_ms))

    def _measure_with_traffic(self, now_ms: int) -> None:
        self.measure()
        self._traffic.note(now_ms, read_counters(self._devices))

    def problems(self, flushing_ms: int, pause_ms: int) -> list[Problem]:
        """`flushing_ms`: how long the running fsync has taken so far. `pause_ms`: longest pause of the event loop in the last minute. The end of an
        fsync is noticed only after such a pause, which is not the fault of the disk."""
        found = []
        if self._error:
            found.append(Problem("disk_failed", DEGRADED, self._error, "check the disk and the mounts of this machine"))
        found += self._space_problems()
        found += filter(None, (inode_problem(path, *counts) for path, counts in self._inodes.items()))
        finished_ms = self._slowest_flush.get()[0]
        slowest_ms = max(flushing_ms, finished_ms if finished_ms >= pause_ms + SLOW_MS else 0)
        if slowest_ms >= SLOW_MS:
            found.append(slow_disk_problem(slowest_ms, flushing_ms < SLOW_MS, self._traffic.recent()))
        return found

    def _space_problems(self) -> Iterator[Problem]:
        measured = [(Space(self._disks.segments, self.free_bytes), self.total_bytes), *self._others]
        tightest = min((space for space, _ in measured), key=lambda space: space.usable_bytes)
        for space, total_bytes in measured:
            needed_bytes = max(self._store.space_needed_bytes - space.credit_bytes, 0)
            is_full = self._store.disk_full and space is tightest
            if is_full and space.free_bytes >= needed_bytes and (exhausted := self._without_inodes()):
                yield Problem("disk_full", UNHEALTHY, f"the disk of {exhausted} has no inodes left: records are refused", FREE_INODES)
                continue
            problem = disk_problem(space.path, space.free_bytes, total_bytes, needed_bytes, is_full)
            if problem is not None:
                yield problem if space.path == self._disks.segments else of_other_disk(problem, space.path)

    def _without_inodes(self) -> str:
        """A path on such a disk, "" if there is none."""
        return next((path for path, (free, total) in self._inodes.items() if total and not free), "")
