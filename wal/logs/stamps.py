"""Stamps prove that `journal/` and `wal/` belong to their data directory, and are of the same age (docs/formats/README.md).

Recovery takes missing files for damage, and cuts or deletes those that it does not expect. So an unmounted disk, another node's folder or an older
copy must be refused before it runs. Each folder has a stamp with the directory's salt and a count, and the directory has the counts that it accepts.
The count stays 0 until a folder is apart (`wal.disks`). From then on it rises at each start and before each checkpoint. Methods block.
"""

from __future__ import annotations

import errno
import struct
from typing import NamedTuple

from crc32c import crc32c

from chronik._base.errors import UNREADABLE, DataDirectoryError
from wal.disks import FOLDERS, OWN_PREFIX, is_content
from wal.filesystem import FileSystem, read_file, write_durably

STAMP_MAGIC = b"CHRNSTMP"
STAMP_FILE = f"{OWN_PREFIX}stamp"
ACCEPTED_FILE = "stamps"
LOSS_FILE = f"{OWN_PREFIX}accept-loss"
"""Created by an operator, to start with the folder as it is. Removed after the next checkpoint, which records the damage."""

_STAMP = struct.Struct("<8sQQQ")
_CRC = struct.Struct("<I")
_WHAT = {"journal": "the newest records and votes", "wal": "the segments"}


class Stamp(NamedTuple):
    """In a folder `low` equals `high`. In the directory they differ while the count rises."""

    salt: int
    low: int
    high: int

    def pack(self) -> bytes:
        data = _STAMP.pack(STAMP_MAGIC, *self)
        return data + _CRC.pack(crc32c(data))


def read_stamp(fs: FileSystem, path: str) -> Stamp | None:
    """None if the file is missing or damaged."""
    try:
        data = read_file(fs, path) if fs.exists(path) else b""
    except OSError as error:
        if error.errno not in UNREADABLE:
            raise
        return None
    if len(data) != _STAMP.size + _CRC.size:
        return None
    stamp = Stamp(*_STAMP.unpack_from(data)[1:])
    return stamp if stamp.pack() == data else None


class Stamps:
    """The stamps of one directory. Use: `check`, recover, `begin`; then `advance` before each checkpoint and `checkpoint_written` after it.

    Invariant: at any moment, also after a crash, the count of each folder is one that the directory accepts.
    """

    def __init__(self, fs: FileSystem, directory: str, salt: int, apart: tuple[str, ...]) -> None:
        self._fs = fs
        self._directory = directory
        self._salt = salt
        self._apart = apart
        self._accepted = read_stamp(fs, f"{directory}/{ACCEPTED_FILE}")
        self._found = {name: read_stamp(fs, f"{directory}/{name}/{STAMP_FILE}") for name in FOLDERS}
        self.losing = [name for name in FOLDERS if fs.exists(f"{directory}/{name}/{LOSS_FILE}")]

    def check(self) -> None:
        """Raise DataDirectoryError if a folder is not the one that the directory has last used. Changes nothing."""
        for name, stamp in self._found.items():
            folder = f"{self._directory}/{name}"
            if stamp is not None and stamp.salt != self._salt:
                raise DataDirectoryError(f"{folder} belongs to another data directory: mount or link this node's own; each node needs one for itself")
            if name in self.losing:
                continue
            if mismatch := self._mismatch(name, stamp):
                raise self._refusal(name, mismatch)

    def _mismatch(self, name: str, stamp: Stamp | None) -> str:
        accepted = self._accepted or Stamp(self._salt, 0, 0)
        if stamp is None:
            must_have_one = accepted.low > 0 or (self._accepted is not None and self._is_suspect(name))
            return f"is not the folder with {_WHAT[name]} of this node, because it has no valid {STAMP_FILE}" if must_have_one else ""
        if stamp.high < accepted.low:
            return f"is an older copy, which lacks some of {_WHAT[name]}"
        if stamp.high > accepted.high:
            return f"is newer than the rest of {self._directory}, which is an older copy or has lost its file {ACCEPTED_FILE}"
        return ""

    def _is_suspect(self, name: str) -> bool:
        """Whether files that this folder lacks are more likely elsewhere than lost. An unmounted mount point is empty."""
        if name in self._apart:
            return True
        return self._found[name] is None and not any(map(is_content, self._fs.list(f"{self._directory}/{name}")))

    def check_complete(self, name: str, damage: str) -> None:
        """Raise DataDirectoryError if `damage` in this folder may be an incomplete move. The quarantine would last, also after the move is redone."""
        if damage and name not in self.losing and self._is_suspect(name):
            raise self._refusal(name, f"is incomplete or damaged ({damage})")

    def _refusal(self, name: str, why: str) -> DataDirectoryError:
        folder = f"{self._directory}/{name}"
        return DataDirectoryError(
            f"{folder} {why}: mount its disk, or bring back the right files, and start again. If they are lost for good, create the file "
            f"{folder}/{LOSS_FILE}; replicas that lack records are then rebuilt from other nodes (docs/operations/disks.md)"
        )

    def begin(self) -> None:
        """Write the stamps that are missing, and raise the count."""
        accepted = self._accepted or Stamp(self._salt, 0, 0)
        for name, stamp in self._found.items():
            if stamp is None or not accepted.low <= stamp.high <= accepted.high:
                self._fs.mkdir(f"{self._directory}/{name}")
                write_durably(self._fs, f"{self._directory}/{name}/{STAMP_FILE}", Stamp(self._salt, accepted.low, accepted.low).pack())
        if self._accepted is None:
            write_durably(self._fs, f"{self._directory}/{ACCEPTED_FILE}", accepted.pack())
        highest = max([accepted.high, *(stamp.high for stamp in self._found.values() if stamp is not None)])
        self._accepted = accepted._replace(high=highest)  # a count that a copy may have is never used again
        self.advance()

    def advance(self) -> None:
        """Raise the count, if it is kept. Raises OSError, also if a disk was unmounted under the running node."""
        before = self._accepted
        if before is None or not (self._apart or before.high):
            return
        paths = [f"{self._directory}/{name}/{STAMP_FILE}" for name in FOLDERS]
        for path in paths:
            found = read_stamp(self._fs, path)
            if found is None or found.salt != self._salt or not before.low <= found.high <= before.high:
                raise OSError(errno.EIO, "the stamp is missing or has changed; was its disk unmounted?", path)
        after = Stamp(self._salt, before.high + 1, before.high + 1)
        self._accepted = after._replace(low=before.low)
        self._overwrite(f"{self._directory}/{ACCEPTED_FILE}", self._accepted)
        for path in paths:
            self._overwrite(path, after)
        self._overwrite(f"{self._directory}/{ACCEPTED_FILE}", after)
        self._accepted = after

    def _overwrite(self, path: str, stamp: Stamp) -> None:
        """In place, which needs no free space. A stamp is smaller than a sector, so it is not torn."""
        file = self._fs.open(path, write=True)
        try:
            file.pwrite_durably(stamp.pack(), 0)
        finally:
            file.close()

    def checkpoint_written(self) -> None:
        while self.losing:
            folder = f"{self._directory}/{self.losing[-1]}"
            if self._fs.exists(f"{folder}/{LOSS_FILE}"):
                self._fs.remove(f"{folder}/{LOSS_FILE}")
            self._fs.sync_directory(folder)
            self.losing.pop()
