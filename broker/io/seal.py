"""Finds out from the file system whether a data directory can have gone back since the node's last start (docs/adr/0157). Blocks.

The file `seal` names its own inode, and the mount that it was written on. A copy of the file has another inode. A snapshot of a volume has the same
one, but cannot be put back while the volume is mounted.
"""

from __future__ import annotations

import logging
import os
import struct
import sys
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import NamedTuple

log = logging.getLogger("chronik_cluster")

SEAL_FILE = "seal"
_JOURNAL_DIRECTORY = "journal"
_GET_GENERATION = 0x8008_7601  # FS_IOC_GETVERSION


class Seal(Enum):
    """The state of a data directory's seal."""

    INTACT = "intact"
    """The same files, on a file system that has stayed mounted."""
    UNPROVEN = "unproven"
    """No evidence either way, as after a boot."""
    COPIED = "copied"
    """The files are copies, such as those from an archive."""


class Provenance(NamedTuple):
    """The past of a data directory, as its file system shows it. `written_ms`: wall time of the last write to the journal; 0 if unknown."""

    seal: Seal = Seal.INTACT
    written_ms: int = 0


def read_provenance(directory: str) -> Provenance:
    """Examine a data directory. Call it before anything is written there."""
    return Provenance(_read_seal(Path(directory)), _written_ms(Path(directory)))


def write_seal(directory: str) -> None:
    """Replace the seal. Call it only when the cluster knows what the former one showed. It needs no fsync: a missing one proves nothing."""
    path = Path(directory, SEAL_FILE)
    try:
        path.unlink(missing_ok=True)  # a new inode tells this seal from an older one that is copied over it
        with path.open("x") as file:
            file.write(f"{_inode(file.fileno())}\n{_mount(file.fileno())}\n")
    except OSError as error:
        log.warning("%s cannot be written (%s); after the next outage of all nodes, running transactional producers must abort once", path, error)


def _read_seal(directory: Path) -> Seal:
    try:
        with (directory / SEAL_FILE).open() as file:
            inode, mount = file.read().splitlines()
            if inode != _inode(file.fileno()):
                return Seal.COPIED
            has_stayed_mounted = bool(mount) and mount == _mount(file.fileno())
        status = directory.stat()
    except OSError, ValueError:
        return Seal.UNPROVEN
    may_be_renamed = status.st_ctime_ns != status.st_mtime_ns  # a copy may have run in its place meanwhile
    return Seal.INTACT if has_stayed_mounted and not may_be_renamed else Seal.UNPROVEN


def _written_ms(directory: Path) -> int:
    try:
        return max((path.stat().st_mtime_ns for path in (directory / _JOURNAL_DIRECTORY).iterdir()), default=0) // 1_000_000
    except OSError:
        return 0


def _inode(descriptor: int) -> str:
    """Return the number of a file's inode, and what tells it from an earlier file with that number."""
    status = os.fstat(descriptor)
    generation = getattr(status, "st_birthtime", 0)
    if sys.platform == "linux":
        import fcntl

        with suppress(OSError):  # not every file system has generations
            (generation,) = struct.unpack("Q", fcntl.ioctl(descriptor, _GET_GENERATION, bytes(8)))
    return f"{status.st_ino} {generation}"


def _mount(descriptor: int) -> str:
    """Return a text that changes when the file's volume can have gone back to a snapshot; "" if the system has none."""
    if sys.platform != "linux":
        return ""
    device = os.fstat(descriptor).st_dev
    may_be_zfs = os.major(device) == 0 and Path("/sys/module/zfs").exists()
    if may_be_zfs:  # it is rolled back while it is mounted
        return ""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
        mounts = [path.stat().st_ino for path in Path("/sys/fs").glob(f"*/{name}")]  # ext4 and XFS make this folder at each mount
    except OSError:
        return ""
    return " ".join(map(str, (boot, device, *mounts)))
