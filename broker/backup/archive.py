"""The objects of a backup: manifests, and the data that they name (docs/formats/backup.md). Methods of `Archive` block."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator

import msgspec
from crc32c import crc32c

from broker.remote.bucket import Bucket, BucketError
from wal.api import StartState
from wal.entry import Entry, range_entry

MAGIC = b"CHRNBKP1"
MANIFESTS, DATA = "backup/manifests/", "backup/data/"
_NUMBER_DIGITS = 12


class BackupError(Exception):
    """A backup cannot be made or restored. The text is for operators."""


class Piece(msgspec.Struct, frozen=True, array_like=True):
    """A part of an object: entries up to `index`, or the state after it. `level`: how often its entries were merged."""

    name: str
    position: int
    size_bytes: int
    crc: int
    index: int
    end_offset: int
    level: int = 0


class Chain(msgspec.Struct, frozen=True, array_like=True):
    """One partition up to entry `index`. Without `start`, its pieces begin with entry 1."""

    index: int = 0
    start: Piece | None = None
    pieces: tuple[Piece, ...] = ()

    def object_names(self) -> set[str]:
        return {piece.name for piece in (self.start, *self.pieces) if piece is not None}


class Manifest(msgspec.Struct, frozen=True):
    """A whole backup. `term`: the highest of any partition. `doubtful`: transactional ids whose transaction may be torn."""

    number: int
    cluster_id: str
    time_ms: int
    term: int
    metadata: bytes
    chains: dict[bytes, Chain]
    doubtful: tuple[str, ...] = ()

    def object_names(self) -> set[str]:
        return {name for chain in self.chains.values() for name in chain.object_names()}


def data_name(number: int) -> str:
    """A new name for an object of backup `number`."""
    return f"{DATA}{number:0{_NUMBER_DIGITS}}-{secrets.token_hex(12)}"


def encode_entries(entries: Iterable[Entry]) -> bytes:
    return msgspec.msgpack.encode([(one.term, one.index, one.kind, one.base_offset, one.record_count, one.payload()) for one in entries])


class Archive:
    def __init__(self, bucket: Bucket) -> None:
        self.bucket = bucket

    def _numbered(self, prefix: str) -> list[tuple[int, str]]:
        found = ((one.name.removeprefix(prefix)[:_NUMBER_DIGITS], one.name) for one in self.bucket.list(prefix))
        return sorted((int(digits), name) for digits, name in found if digits.isdecimal())

    def newest(self) -> Manifest | None:
        """A damaged manifest is an error: an older one never takes its place unnoticed."""
        manifests = self._numbered(MANIFESTS)
        if not manifests:
            return None
        name = manifests[-1][1]
        data = self.bucket.get(name)
        if not data.startswith(MAGIC) or data[-4:] != crc32c(data[:-4]).to_bytes(4, "little"):
            raise BackupError(f"{name} is damaged or from a newer version; move it away to use the backup before it")
        return msgspec.msgpack.decode(data[len(MAGIC) : -4], type=Manifest)

    def publish(self, manifest: Manifest) -> None:
        """Raises unless `manifest` has become the newest one. Its name may be free only because `collect` has deleted it."""
        data = MAGIC + msgspec.msgpack.encode(manifest)
        created = self.bucket.create(f"{MANIFESTS}{manifest.number:0{_NUMBER_DIGITS}}", data + crc32c(data).to_bytes(4, "little"))
        if not created or self._numbered(MANIFESTS)[-1][0] != manifest.number:
            raise BackupError("another node has made a newer backup")

    def collect(self, oldest: Manifest) -> set[str]:
        """Delete orphans and the backups before `oldest`. Returns the names of the data objects that were found.

        Later backups name only objects of `oldest` and those with higher numbers.
        """
        used, found = oldest.object_names(), self._numbered(DATA)
        names = {name for _, name in found}
        if used <= names:  # otherwise an older backup may be the only whole one
            self.bucket.delete(name for number, name in self._numbered(MANIFESTS) if number < oldest.number)
            self.bucket.delete(name for number, name in found if number <= oldest.number and name not in used)
        return names

    def _read(self, piece: Piece) -> bytes:
        try:
            data = self.bucket.get(piece.name, piece.position, piece.position + piece.size_bytes)
        except BucketError as error:
            raise BackupError(str(error)) from error
        if len(data) != piece.size_bytes or crc32c(data) != piece.crc:
            raise BackupError(f"{piece.name} is damaged after position {piece.position}")
        return data

    def start(self, piece: Piece) -> StartState:
        return msgspec.msgpack.decode(self._read(piece), type=StartState)

    def entries(self, chain: Chain) -> Iterator[list[Entry]]:
        """All entries after the chain's start, piece by piece. Raises BackupError at a gap."""
        last, offset = (chain.start.index, chain.start.end_offset) if chain.start else (0, 0)
        for piece in chain.pieces:
            entries = []
            rows = msgspec.msgpack.decode(self._read(piece), type=list[tuple[int, int, int, int, int, bytes]])
            for term, index, kind, base_offset, count, payload in rows:
                if index <= last:
                    continue
                entry = Entry(term, index, kind, (payload,), len(payload), crc32c(payload), base_offset, count)
                if index - entry.merged <= last:
                    entry = range_entry(term, last + 1, index, offset, base_offset + count)
                if (index - entry.merged, entry.base_offset) != (last + 1, offset):
                    raise BackupError(f"{piece.name} does not continue the log at offset {offset}")
                entries.append(entry)
                last, offset = index, base_offset + count
            yield entries
        if last < chain.index:
            raise BackupError(f"the entries from offset {offset} on are missing")
