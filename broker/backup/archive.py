"""The objects of a backup: manifests, and the data that they name (docs/formats/backup.md). Methods of the archives block."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple, TypeVar

import msgspec
from crc32c import crc32c

from broker.remote.bucket import Bucket, BucketError, MissingObject, Readable
from broker.remote.spans import Span
from wal.api import StartState
from wal.entry import Entry, range_entry

MAGIC = b"CHRNBKP1"
MANIFESTS, DATA, PROGRESS = "backup/manifests/", "backup/data/", "backup/progress/"
LABELS = "backup/labels/"
_NUMBER_DIGITS = 12
_T = TypeVar("_T")
Row = tuple[int, int, int, int, int, bytes]
"""An entry in a piece: term, index, kind, base offset, record count, payload."""


class BackupError(Exception):
    """A backup cannot be made or restored. The text is for operators."""


class Damaged(BackupError):
    """An object is missing or damaged, not just out of reach."""


class Piece(msgspec.Struct, frozen=True, array_like=True):
    """A part of an object: entries up to `index`, or the state after it. `level`: how often its entries were merged, or `settling.SETTLED`."""

    name: str
    position: int
    size_bytes: int
    crc: int
    index: int
    end_offset: int
    level: int = 0


class Start(msgspec.Struct, frozen=True, array_like=True):
    """`epochs`: (leader epoch, first offset) of the tiered records before `state`."""

    state: StartState
    epochs: tuple[tuple[int, int], ...] = ()


class Chain(msgspec.Struct, frozen=True, array_like=True):
    """One partition up to entry `index`, which has `term`. Without `start`, its pieces begin with entry 1.

    `read_ms`: when it last reached a cut, or else when it was begun. `reader_term`: the leader that has stopped short of its cut, else 0.
    """

    index: int = 0
    term: int = 0
    start: Piece | None = None
    pieces: tuple[Piece, ...] = ()
    log_start_offset: int = 0
    read_ms: int = 0
    reader_term: int = 0
    spans: tuple[Span, ...] | None = None
    """The tiered objects that it points to. None if they are unknown, because 0.3.0 has written the chain."""
    begun_ms: int = 0
    compacted_offset: int = 0
    """How far the log was compacted when the chain was begun."""

    @property
    def end_offset(self) -> int:
        return self.pieces[-1].end_offset if self.pieces else self.start.end_offset if self.start else 0

    @property
    def may_be_tiered(self) -> bool:
        return self.index > 0 and self.spans != ()

    def all_pieces(self) -> tuple[Piece, ...]:
        return (self.start, *self.pieces) if self.start else self.pieces

    def object_names(self) -> set[str]:
        return {piece.name for piece in self.all_pieces()}


class NodeSettings(msgspec.Struct, frozen=True):
    """From the controller's own configuration (`broker.backup.node_settings`). Later versions may add `features`."""

    settings: dict[str, str]
    features: tuple[str, ...]


class Manifest(msgspec.Struct, frozen=True):
    """A whole backup. `origin`: the cluster's first id. `term`: the highest of any partition.

    `committed`: the producers whose open transactions were committed. `stale`: the partitions that had no leader, each with the time of the backup
    that its chain is from, or 0 if it has none.
    """

    number: int
    origin: str
    history: str
    time_ms: int
    term: int
    metadata: bytes
    chains: dict[bytes, Chain]
    committed: tuple[int, ...] = ()
    stale: dict[bytes, int] = {}
    keep_ms: int = 0
    """The remote.backup_keep of its cluster; 0 if 0.3.0 has written it."""
    history_ms: int = 0
    """The time of the first backup of its history."""
    requested: bool = False
    """An operator has asked for it, so it is not thinned out."""
    node_settings: NodeSettings | None = None  # None in a backup of 0.3.0

    def object_names(self) -> set[str]:
        return {name for chain in self.chains.values() for name in chain.object_names()}

    def size_bytes(self) -> int:
        return sum(piece.size_bytes for chain in self.chains.values() for piece in chain.all_pieces())


class Progress(msgspec.Struct, frozen=True):
    """The chains that were extended for backup `number`, which is not published yet."""

    number: int
    history: str
    chains: dict[bytes, Chain]


class Backup(NamedTuple):
    """The summary of a manifest. It is also the name of an empty object, the label, so that a listing describes all backups.

    `history` and `tiered` are checksums: of the manifest's history, and of the ids of its partitions that may have tiered records.
    """

    number: int
    time_ms: int
    size_bytes: int = 0
    keep_ms: int = 0
    history: int = 0
    tiered: int = 0
    requested: bool = False

    @staticmethod
    def of(manifest: Manifest) -> Backup:
        tiered = crc32c(b"".join(sorted(group for group, chain in manifest.chains.items() if chain.may_be_tiered)))
        history = history_checksum(manifest.history)
        return Backup(manifest.number, manifest.time_ms, manifest.size_bytes(), manifest.keep_ms, history, tiered, manifest.requested)

    @staticmethod
    def parse(label: str) -> Backup | None:
        """None for a foreign name."""
        fields = label.removeprefix(LABELS).split("-")
        if len(fields) != len(Backup._fields) or not all(map(str.isdecimal, fields)):
            return None
        number, time_ms, size_bytes, keep_ms, history, tiered, requested = map(int, fields)
        return Backup(number, time_ms, size_bytes, keep_ms, history, tiered, bool(requested))

    @property
    def label(self) -> str:
        return f"{LABELS}{self.number:0{_NUMBER_DIGITS}}-" + "-".join(str(int(field)) for field in self[1:])

    @property
    def readable(self) -> bool:
        """False if it has no label and its manifest is damaged. Its time is then only a lower limit."""
        return self.history != 0


def history_checksum(history: str) -> int:
    """Never 0."""
    return crc32c(history.encode()) + 1


def moment(time_ms: int) -> str:
    """Operators paste it into a restore. Without its milliseconds, the time of a backup would select the backup before it."""
    try:
        return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S}.{time_ms % 1000:03} UTC"
    except ValueError, OverflowError, OSError:
        return f"{time_ms} ms after 1970"


def data_name(number: int, unique: bytes) -> str:
    return f"{DATA}{number:0{_NUMBER_DIGITS}}-{unique[:12].hex()}"


def manifest_name(number: int) -> str:
    return f"{MANIFESTS}{number:0{_NUMBER_DIGITS}}"


def _seal(value: Manifest | Progress) -> bytes:
    data = MAGIC + msgspec.msgpack.encode(value)
    return data + crc32c(data).to_bytes(4, "little")


def rows_of(entries: Iterable[Entry]) -> list[Row]:
    return [(one.term, one.index, one.kind, one.base_offset, one.record_count, one.payload()) for one in entries]


class Archive:
    """Reads the backups of one prefix."""

    def __init__(self, bucket: Readable) -> None:
        self.bucket = bucket

    def numbered(self, prefix: str) -> list[tuple[int, str]]:
        """The numbers and names of the objects in one folder, in ascending order."""
        found = ((one.name.removeprefix(prefix)[:_NUMBER_DIGITS], one.name) for one in self.bucket.list(prefix))
        return sorted((int(digits), name) for digits, name in found if digits.isdecimal())

    def _unseal(self, name: str, kind: type[_T]) -> _T:
        data = self.bucket.get(name)
        if data.startswith(MAGIC) and data[-4:] == crc32c(data[:-4]).to_bytes(4, "little"):
            with suppress(msgspec.MsgspecError):
                return msgspec.msgpack.decode(data[len(MAGIC) : -4], type=kind)
        raise Damaged(f"{name} is damaged or from another version; move it away to use the backup before it")

    def newest(self) -> Manifest | None:
        """A damaged manifest is an error: an older one never takes its place unnoticed."""
        manifests = self.numbered(MANIFESTS)
        return self._unseal(manifests[-1][1], Manifest) if manifests else None

    def newest_first(self) -> Iterator[Manifest | Damaged]:
        """All manifests, or why they cannot be used."""
        for _, name in reversed(self.numbered(MANIFESTS)):
            try:
                yield self._unseal(name, Manifest)
            except (Damaged, MissingObject) as error:
                yield Damaged(str(error))

    def manifest(self, number: int) -> Manifest:
        return self._unseal(manifest_name(number), Manifest)

    def backups(self) -> list[Backup]:
        """The kept backups, oldest first. Takes two listings, and reads only manifests that have no label, such as those of 0.3.0."""
        labels: dict[int, list[Backup]] = {}
        for _, name in self.numbered(LABELS):
            if (labelled := Backup.parse(name)) is not None:
                labels.setdefault(labelled.number, []).append(labelled)
        found: list[Backup] = []
        for number, _ in self.numbered(MANIFESTS):
            if len(labels.get(number, ())) == 1:  # a number has several if its manifest was deleted by hand, and written again
                found += labels[number]
                continue
            try:
                found.append(Backup.of(self.manifest(number)))
            except Damaged:
                found.append(Backup(number, found[-1].time_ms + 1 if found else 0))
            except MissingObject:
                continue  # it was collected just now
        return found

    def at(self, time_ms: int) -> Manifest:
        """The newest manifest at or before `time_ms`, of any history.

        Raises BackupError, which says what there is, if all are later. Raises Damaged, and never takes an older one in its place.
        """
        backups = self.backups()
        for backup in reversed(backups):
            if backup.time_ms <= time_ms:
                with suppress(MissingObject):  # it was collected just now
                    manifest = self.manifest(backup.number)
                    if manifest.time_ms <= time_ms:
                        return manifest
        later = [backup.time_ms for backup in backups if backup.time_ms > time_ms]
        if not later:
            raise BackupError("there is no backup; use the remote.url of a cluster that had remote.backup_interval")
        there_is = f"the oldest is of {moment(min(later))}, and the newest of {moment(max(later))}"
        raise BackupError(f"there is no backup at or before {moment(time_ms)}: {there_is}; choose a later time")

    def progress(self) -> Progress | None:
        """Progress that cannot be read only costs its uploads."""
        notes = self.numbered(PROGRESS)
        with suppress(BackupError, MissingObject):
            return self._unseal(notes[-1][1], Progress) if notes else None
        return None

    def read(self, piece: Piece) -> bytes:
        return read_part(self.bucket, piece.name, piece.position, piece.size_bytes, piece.crc)


class OwnedArchive(Archive):
    """Also changes the backups, so it needs the bucket that `Store.write` passes."""

    bucket: Bucket

    def __init__(self, bucket: Bucket) -> None:
        self.bucket = bucket

    def publish(self, manifest: Manifest) -> None:
        """Raises unless `manifest` has become the newest one. Its name may be free only because it was collected."""
        created = self.bucket.create(manifest_name(manifest.number), _seal(manifest))
        if not created or max(self.numbered(MANIFESTS), default=(0,))[0] != manifest.number:
            if created:  # the collection would take it for the one that later backups continue, and delete their objects
                self.bucket.delete([manifest_name(manifest.number)])
            raise BackupError("another node has made a newer backup")
        with suppress(BucketError):  # the next collection adds a label that is missing
            self.bucket.create(Backup.of(manifest).label, b"")

    def note_progress(self, progress: Progress, time_ms: int) -> None:
        name = f"{PROGRESS}{progress.number:0{_NUMBER_DIGITS}}-{time_ms:015}"
        self.bucket.create(name, _seal(progress))
        with suppress(BucketError):  # a store may refuse deletions for weeks
            self.bucket.delete(other for _, other in self.numbered(PROGRESS) if other < name)

    def drop_progress(self, up_to: int) -> None:
        self.bucket.delete(name for number, name in self.numbered(PROGRESS) if number <= up_to)


def read_part(bucket: Readable, name: str, position: int, size_bytes: int, crc: int) -> bytes:
    """Raises Damaged, or BackupError if the bucket does not answer."""
    try:
        try:
            data = bucket.get(name, position, position + size_bytes)
        except BucketError:  # a range of an object that is too short fails like any request
            data = bucket.get(name)[position : position + size_bytes]
    except BucketError as error:
        raise (Damaged if isinstance(error, MissingObject) else BackupError)(str(error)) from error
    if len(data) != size_bytes or crc32c(data) != crc:
        raise Damaged(f"{name} is damaged after position {position}")
    return data


def read_entries(chain: Chain, read: Callable[[Piece], bytes]) -> Iterator[list[Entry]]:
    """All entries after the chain's start, piece by piece. Raises Damaged at a gap."""
    last, offset = (chain.start.index, chain.start.end_offset) if chain.start else (0, 0)
    for piece in chain.pieces:
        entries = []
        rows = msgspec.msgpack.decode(read(piece), type=list[Row])
        for term, index, kind, base_offset, count, payload in rows:
            if index <= last:
                continue
            entry = Entry(term, index, kind, (payload,), len(payload), crc32c(payload), base_offset, count)
            if index - entry.merged <= last:
                entry = range_entry(term, last + 1, index, offset, base_offset + count)
            if (index - entry.merged, entry.base_offset) != (last + 1, offset):
                raise Damaged(f"{piece.name} does not continue the log at offset {offset}")
            entries.append(entry)
            last, offset = index, base_offset + count
        yield entries
    if last < chain.index:
        raise Damaged(f"the entries from offset {offset} on are missing")
