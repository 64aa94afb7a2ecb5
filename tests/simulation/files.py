"""The simulated disk: a file system in memory that can lose power in the middle of a job. For the simulator and for tests of the log."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from tests.support.memory_filesystem import MemoryFile, MemoryFileSystem
from wal.entry import Buffer

CHANGES_MAX = 1_000_000


class PowerCut(BaseException):
    """Power has failed. Not an Exception, so that the store does not handle it as an I/O error."""


class SimFile(MemoryFile):
    __slots__ = ()

    _fs: SimFileSystem

    def pwrite(self, data: Buffer, position: int) -> None:
        self._fs.burn()
        super().pwrite(data, position)

    def fdatasync(self) -> None:
        self._fs.burn()
        super().fdatasync()

    def truncate(self, size: int) -> None:
        self._fs.burn()
        super().truncate(size)


class SimFileSystem(MemoryFileSystem):
    """`fuse`: number of changes until power fails, None = never."""

    __slots__ = ("fuse",)

    def __init__(self, random: Random, fuse: int | None = None) -> None:
        super().__init__(random)
        self.fuse = fuse

    def burn(self) -> None:
        if self.fuse is None:
            return
        if self.fuse <= 0:
            raise PowerCut
        self.fuse -= 1

    def open(self, path: str, *, write: bool = False, create: bool = False, direct: bool = False) -> MemoryFile:
        plain = super().open(path, write=write, create=create, direct=direct)
        return SimFile(self, path, plain._inode, write, direct)

    def rename(self, source: str, target: str) -> None:
        self.burn()
        super().rename(source, target)

    def remove(self, path: str) -> None:
        self.burn()
        super().remove(path)

    def sync_directory(self, path: str) -> None:
        self.burn()
        super().sync_directory(path)


def count_changes(work: Callable[[SimFileSystem], object]) -> int:
    """How often `work` changes the disk: with a smaller `fuse`, power fails during it."""
    files = SimFileSystem(Random(1), CHANGES_MAX)
    work(files)
    return CHANGES_MAX - (files.fuse or 0)
