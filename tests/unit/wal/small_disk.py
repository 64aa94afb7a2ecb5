"""A log on a disk that can fill up."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import cast

from chronik._base.errors import TemporaryError
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import SMALL, add, open_store
from wal.api import AppliedState
from wal.entry import group_id
from wal.logs.group_log import GroupLog
from wal.settings import WalSettings

RESERVE = 128 << 10
SETTINGS = replace(SMALL, reserve_bytes=RESERVE)


class Disk:
    """A store on a disk with `free_bytes` of space."""

    def __init__(self, free_bytes: int, settings: WalSettings = SETTINGS, fs: MemoryFileSystem | None = None) -> None:
        self.fs = fs or MemoryFileSystem(Random(1))
        self.fs.mkdir("/")
        self.fs.faults.free_bytes = free_bytes
        self.store = open_store(self.fs, settings)
        self.log = self.store.create_group(group_id(bytes(16), 0), "topic", b"voters")
        self.log.capture_state = lambda: AppliedState(self.log.committed_index, b"state")
        self.refused: list[TemporaryError] = []
        self.work()

    def work(self, steps: int = 12) -> None:
        """Run flushes and background jobs; jobs without space are retried."""
        for _ in range(steps):
            flush, background = self.store.next_flush(), self.store.next_background()
            if flush is not None:
                flush.run()
                flush.complete()
            self.log.advance_commit(self.log.flushed_index)
            if background is not None:
                try:
                    background.run()
                except TemporaryError as error:
                    self.refused.append(error)
                else:
                    background.complete()

    def restart(self) -> None:
        """After a power failure."""
        self.fs.crash(Random(1), "none")
        self.store = open_store(self.fs, self.store.settings)
        self.log = cast(GroupLog, self.store.groups[self.log.group_id])
        self.log.capture_state = lambda: AppliedState(self.log.committed_index, b"state")
        self.work()

    def fill(self) -> None:
        """Append entries until they are refused."""
        for _ in range(1000):
            if self.store.disk_full:
                return
            add(self.log, 4, 1000)
            self.work()
        raise AssertionError("the disk does not get full")

    def segment_bytes(self) -> int:
        return sum(self.fs.size(path) for path in self.fs.paths() if path.endswith(".log"))

    def free(self) -> int:
        found = self.fs.faults.free_bytes
        assert found is not None
        return found
