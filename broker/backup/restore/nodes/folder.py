"""The folder `restore` in a broker's data directory, from which a restore resumes (docs/formats/backup.md). Methods block."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import msgspec
from crc32c import crc32c

from broker.backup.restore.nodes.failures import Cause, Refusal
from broker.metadata.joining.identity import IdentityStore
from chronik._base.errors import DataDirectoryError
from wal.filesystem import RealFileSystem, write_durably

FOLDER = "restore"
PLAN = "plan"
_LOSS = "loss-"
_T = TypeVar("_T")


class Folder:
    """Each file is msgpack and its CRC, and is replaced atomically."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._path = data_dir / FOLDER

    def has(self, name: str) -> bool:
        return (self._path / name).exists()

    def load(self, name: str, kind: type[_T]) -> _T | None:
        """Raises Refusal if the file is damaged."""
        if not self.has(name):
            return None
        data = (self._path / name).read_bytes()
        if data[-4:] == crc32c(data[:-4]).to_bytes(4, "little"):
            with suppress(msgspec.MsgspecError):
                return msgspec.msgpack.decode(data[:-4], type=kind)
        text = f"{self._path / name} is damaged or from another version"
        raise Refusal(Cause.DAMAGE, f"{text}; empty {self._data_dir} and start again, and this node downloads its share anew")

    def save(self, name: str, value: object) -> None:
        """Durable on return."""
        files = RealFileSystem()
        files.mkdir(str(self._path))
        data = msgspec.msgpack.encode(value)
        write_durably(files, str(self._path / name), data + crc32c(data).to_bytes(4, "little"))

    def forget(self, name: str) -> None:
        """Durable on return."""
        if self.has(name):
            (self._path / name).unlink()
            RealFileSystem().sync_directory(str(self._path))

    def note_loss(self, group: bytes) -> None:
        if not self.has(_LOSS + group.hex()):
            self.save(_LOSS + group.hex(), None)

    def losses(self) -> set[bytes]:
        return {bytes.fromhex(path.name.removeprefix(_LOSS)) for path in self._path.glob(f"{_LOSS}*") if not path.suffix}

    def remove(self) -> None:
        """The plan goes last, so that the next start removes what a crash leaves."""
        for path in sorted(self._path.glob("*"), key=lambda one: one.name == PLAN):
            path.unlink()
        with suppress(FileNotFoundError):
            self._path.rmdir()


def cluster_of(data_dir: Path) -> str:
    """The id of the cluster to which the directory belongs, or ""."""
    identity = IdentityStore(RealFileSystem(), str(data_dir)).load()
    return identity.cluster_id if identity is not None else ""


def check_no_restore(data_dir: Path) -> None:
    """Raises DataDirectoryError if a restore has begun in the directory, and has not made it a member."""
    folder = Folder(data_dir)
    if not folder.has(PLAN):
        return
    if not cluster_of(data_dir):
        advice = "start with the same --restore-from to continue it, or empty the directory"
        raise DataDirectoryError(f"{data_dir} has an unfinished restore; {advice}")
    folder.remove()
