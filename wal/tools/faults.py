"""Disk faults on demand in a real process, for tests only.

`CHRONIK_TEST_FAULTS` names a JSON file. The variable is read once at start; without it a node uses the ordinary file system. The file is read before
each operation that it can affect, so a test can change it at any time:

- `flush_delay_ms`: delay of every fdatasync
- `hung`: every write and fdatasync waits until this fault ends
- `fsync_error`: every fdatasync fails with EIO
- `free_bytes`: upper limit of the reported free space; at 0 no file can grow
- `skip_fsync`: no fsync, and new journal files are sparse; for tests that do not need their data after a power failure

Deterministic tests use `tests.support.memory_filesystem` instead.
"""

from __future__ import annotations

import errno
import json
import logging
import os
import time
from typing import NamedTuple

from wal.entry import Buffer
from wal.filesystem import RealFile, RealFileSystem
from wal.journal.journal import PIECE_BYTES

log = logging.getLogger("chronik_server")

ENVIRONMENT = "CHRONIK_TEST_FAULTS"
_ZEROS = bytes(PIECE_BYTES)


class Faults(NamedTuple):
    """Faults in effect. `free_bytes` None: the real free space."""

    flush_delay_ms: int = 0
    fsync_error: bool = False
    free_bytes: int | None = None
    skip_fsync: bool = False
    hung: bool = False


class FaultFile:
    """Reads the control file. While it is missing or half written, the last faults stay in effect."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._faults = Faults()

    def now(self) -> Faults:
        try:
            with open(self._path, "rb") as file:
                self._faults = Faults(**json.load(file))
        except OSError, ValueError, TypeError:
            pass  # the test is writing the file; keep the last faults
        return self._faults

    def wait_while_hung(self) -> Faults:
        while (faults := self.now()).hung:
            time.sleep(0.02)
        return faults


class FaultyFile(RealFile):
    """A file with the faults of the control file."""

    __slots__ = ("_faults",)

    def __init__(self, fd: int, path: str, direct: bool, faults: FaultFile) -> None:
        super().__init__(fd, path, direct)
        self._faults = faults

    def fdatasync(self) -> None:
        faults = self._faults.wait_while_hung()
        if faults.flush_delay_ms:
            time.sleep(faults.flush_delay_ms / 1000)
        if faults.fsync_error:
            raise OSError(errno.EIO, "Input/output error (injected)", self.path)
        if not faults.skip_fsync:
            super().fdatasync()

    def pwrite_durably(self, data: Buffer, position: int) -> None:
        self.pwrite(data, position)
        self.fdatasync()

    def pwrite(self, data: Buffer, position: int) -> None:
        faults = self._faults.wait_while_hung()
        size = self.size()
        if faults.free_bytes == 0 and position + len(data) > size:
            raise OSError(errno.ENOSPC, "No space left on device (injected)", self.path)
        if faults.skip_fsync and position == size and len(data) == PIECE_BYTES and bytes(data) == _ZEROS:
            self.truncate(position + len(data))  # part of a new journal file
        else:
            super().pwrite(data, position)


class FaultyFileSystem(RealFileSystem):
    """The real file system with the faults of the control file."""

    def __init__(self, faults: FaultFile) -> None:
        self._faults = faults

    def open(self, path: str, *, write: bool = False, create: bool = False, direct: bool = False) -> RealFile:
        found = super().open(path, write=write, create=create, direct=direct and not self._faults.now().skip_fsync)
        return FaultyFile(found.fd, found.path, found.direct, self._faults)

    def sync_directory(self, path: str) -> None:
        if not self._faults.now().skip_fsync:
            super().sync_directory(path)

    def free_bytes(self, path: str) -> int:
        real, injected = super().free_bytes(path), self._faults.now().free_bytes
        return real if injected is None else min(real, injected)


def file_system() -> RealFileSystem:
    """The real file system, or the one with faults when `CHRONIK_TEST_FAULTS` is set."""
    path = os.environ.get(ENVIRONMENT)
    if not path:
        return RealFileSystem()
    log.warning("%s is set: injecting disk faults from %s; for tests only", ENVIRONMENT, path)
    return FaultyFileSystem(FaultFile(path))
