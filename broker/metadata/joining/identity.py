"""Identity of a data directory, stored in `node.json` and a copy of it. A change writes new files, fsyncs them and renames them over the old ones.

States: `joining` (the directory has an id, but the node belongs to no cluster yet), then `joined` (a cluster accepted the node) or `creating` (the
node is creating the cluster `cluster_id`); in both, `__meta` may not be on disk yet. Finally `member`: from then on a missing file means damage and
is never created again. A member's directory becomes `retired` when its node has since run with a copy of it: it lacks later acknowledged data and is
never used again.
"""

from __future__ import annotations

from typing import Literal

import msgspec
from crc32c import crc32c

from chronik._base.errors import DataDirectoryError
from raft.core.cluster_id import next_recovery
from wal.filesystem import FileSystem, parent, write_durably
from wal.twofold import read_twofold, write_twofold

IDENTITY_FILE = "node.json"
REMOVED_FILE = "removed.txt"
FORMAT_VERSION = 1

State = Literal["joining", "joined", "creating", "member", "retired"]


class Identity(msgspec.Struct, frozen=True):
    """`directory_id` is random and created with the directory. `generation` is the upper half of the node's replica ids, -1 while joining.
    `meta_generation`: the same for its replica of `__meta`, if that was replaced because its log was damaged. `replica_generations`: of its other
    replicas that were newer than the directory at that time, as (group, generation), because the new log of `__meta` does not name them yet."""

    format_version: int
    state: State
    node_id: int
    directory_id: str
    cluster_id: str = ""
    generation: int = -1
    meta_generation: int = -1
    replica_generations: tuple[tuple[bytes, int], ...] = ()


class _File(Identity, frozen=True):
    """What is in a file. `saved`: how often the identity was saved; the file with the higher number is the newer one. `checksum`: CRC of the
    file with an empty `checksum`; missing in files of earlier versions."""

    saved: int = 0
    checksum: str = ""


_decoder = msgspec.json.Decoder(_File)
_CHECKSUM = b'"checksum": "%s"'


def _encode(stored: _File) -> bytes:
    data = msgspec.json.format(msgspec.json.encode(stored), indent=2) + b"\n"
    return data.replace(_CHECKSUM % b"", _CHECKSUM % (b"%08x" % crc32c(data)))


def _decode(data: bytes) -> _File:
    try:
        stored = _decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise ValueError(str(error)) from error
    if stored.checksum and stored.checksum != f"{crc32c(data.replace(_CHECKSUM % stored.checksum.encode(), _CHECKSUM % b'')):08x}":
        raise ValueError("its checksum is wrong")
    return stored


def new_identity(node_id: int, directory_id: str) -> Identity:
    """Return the identity of an empty data directory."""
    return Identity(FORMAT_VERSION, "joining", node_id, directory_id)


def as_member(identity: Identity) -> Identity:
    """Finish the bootstrap. Save the result when `__meta` is on disk, before the group sends anything."""
    return msgspec.structs.replace(identity, state="member")


def as_retired(identity: Identity) -> Identity:
    return msgspec.structs.replace(identity, state="retired")


def as_recovered(identity: Identity) -> Identity:
    """The identity after a forced recovery: nodes with the former cluster id are refused."""
    return msgspec.structs.replace(identity, cluster_id=next_recovery(bytes.fromhex(identity.cluster_id)).hex())


class IdentityStore:
    """Reads and writes the identity in `directory`, which is kept in two files (`wal.twofold`). Blocks; only used at start."""

    __slots__ = ("_fs", "_path")

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._path = f"{directory}/{IDENTITY_FILE}"

    def load(self) -> Identity | None:
        """Return the identity, None if there is none. Raises DataDirectoryError if it cannot be decoded: the node must not start."""
        stored, _ = self._load()
        return Identity(*(getattr(stored, name) for name in Identity.__struct_fields__)) if stored is not None else None

    def _load(self) -> tuple[_File | None, str]:
        """The newest valid file, and what is wrong with the other one."""
        found, problem = read_twofold(self._fs, self._path, _decode)
        if len({bool(stored.checksum) for stored in found}) == 2:
            found = [stored for stored in found if stored.checksum]  # earlier versions write no copy, so the name of the field is damaged
            problem = f"one of the files {self._path} has no checksum"
        elif len({stored.saved for stored in found}) == 2:
            problem = f"one of the files {self._path} is older"  # a crash between the two writes
        if not found and not problem:
            return None, ""
        if not found:
            raise DataDirectoryError(
                f"{problem}; restore it from a copy, or remove this node from the cluster and start it with an empty data directory"
            )
        stored = max(found, key=lambda one: one.saved)
        if stored.format_version != FORMAT_VERSION:
            raise DataDirectoryError(
                f"{self._path} has format version {stored.format_version}, this program supports {FORMAT_VERSION}; start the version that wrote it"
            )
        return stored, problem

    def save(self, identity: Identity) -> None:
        """Write the identity. It is durable on return."""
        try:
            before, _ = self._load()
        except DataDirectoryError:
            before = None
        fields = msgspec.structs.asdict(identity)
        write_twofold(self._fs, self._path, _encode(_File(**fields, saved=before.saved + 1 if before is not None else 1)))

    def note_removal(self, text: str) -> None:
        """Tell people and start scripts that the cluster has removed this node. The node itself never reads the note."""
        write_durably(self._fs, f"{parent(self._path)}/{REMOVED_FILE}", f"{text}\n".encode())

    def repair(self) -> str:
        """Write both files again if one of them is damaged or missing. Returns the reason, "" if nothing was wrong."""
        _, problem = self._load()
        identity = self.load() if problem else None
        if identity is not None:
            self.save(identity)
        return problem
