"""Opens a data directory: takes its lock, checks its format file and recovers its logs.

Layout: `format` and its copy, `lock`, `checkpoint_<sequence>`, `catalog_<sequence>` and its copy, `journal/journal_<n>`, `journal_mark`,
`wal/<topic>/wal_<partition>_<segment>.log`, `.idx`, `raft_<partition>`, `trash/`, `rewriting/` (segments that a compaction is writing; emptied
here), `stamps`. `journal` and `wal` may be on other disks (`wal.disks`). A new directory gets its format file last: if the file exists, the
directory is complete.
"""

from __future__ import annotations

import struct
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from crc32c import crc32c

from chronik._base.errors import DamageError, DataDirectoryError
from wal.checkpoints.checkpoint import CHECKPOINT_VERSION, Checkpoint, LoadedCheckpoint, load_checkpoint, write_checkpoint
from wal.disks import OWN_PREFIX, Disks, both_places, is_content
from wal.filesystem import FileSystem, Lock, check_space, read_file
from wal.journal.journal import JournalFile, journal_number
from wal.journal.mark import read_mark
from wal.journal.recovery import JournalScan, RecoveredGroup, Replay, ScannedFile, scan_file, scan_journal
from wal.journal.references import References, open_and_fill_slots
from wal.logs.converted import write_converted
from wal.logs.early import cut_segment
from wal.logs.orphans import find_orphans
from wal.logs.stamps import Stamps
from wal.region import RegionWriter
from wal.segments.rewriting import WORK_DIRECTORY
from wal.segments.segment import segment_name
from wal.settings import BLOCK_BYTES, WalSettings
from wal.system import folder_name, name_of_folder
from wal.twofold import read_twofold, write_twofold

FORMAT_MAGIC = b"CHRNDATA"
FORMAT_VERSION = 2
"""To change the format follow the numbered guide in docs/formats/README.md."""
RANGES_VERSION = 3
"""Of a directory whose logs may have ranges (`wal.gaps`) and references. Until then a node can go back to a release that knows neither."""

FOLDER_LOCK = f"{OWN_PREFIX}lock"
NO_DATA = frozenset({"lost+found", FOLDER_LOCK})
"""What `journal` and `wal` of a new directory may contain."""
CHECK_TRIES = 5

_FORMAT = struct.Struct("<8sHHIQ")
_CRC = struct.Struct("<I")


@dataclass(slots=True)
class OpenedDirectory:
    """Result of `open_directory`. `files`: all journal files with their generation (0: free)."""

    lock: Lock
    salt: int
    checkpoint: Checkpoint
    sequence: int
    problem: str
    files: list[JournalFile]
    scan: JournalScan
    replay: Replay
    stamps: Stamps


def open_directory(fs: FileSystem, directory: str, settings: WalSettings) -> OpenedDirectory:
    """Lock the directory, initialise it if it is empty, recover its logs and fsync the accepted journal files. Blocks.

    Raises DataDirectoryError when the directory is unusable, DiskFullError when there is no space to start, DamageError when no checkpoint is
    readable.
    """
    try:
        fs.mkdir(directory)
        lock = fs.lock(f"{directory}/lock")
    except OSError as error:
        raise DataDirectoryError(f"{directory} is not usable as data directory: {error}: make it writable for this user or choose another") from error
    locks = ExitStack()
    locks.callback(lock.close)
    try:
        disks = Disks(fs, directory, settings)
        _check_reachable(fs, disks)
        for name in disks.apart:  # a copy of the directory has the same links
            locks.callback(_lock_folder(fs, f"{directory}/{name}").close)
        return _open_locked(fs, disks, settings, locks)
    except BaseException:
        locks.close()
        raise


def _check_reachable(fs: FileSystem, disks: Disks) -> None:
    for name in disks.apart:
        if not fs.exists(f"{disks.directory}/{name}"):
            text = f"{disks.directory}/{name} is a link to a folder that does not exist"
            raise DataDirectoryError(f"{text}: mount its disk, or correct the link (docs/operations/disks.md)")


def _lock_folder(fs: FileSystem, folder: str) -> Lock:
    try:
        return fs.lock(f"{folder}/{FOLDER_LOCK}")
    except OSError as error:
        raise DataDirectoryError(f"{folder} is not usable: {error}: mount its disk, and make it writable for this user") from error


def check_folders(fs: FileSystem, directory: str) -> None:
    """Raise DataDirectoryError if `journal` or `wal` is not the one of this directory. Read-only; also while a node runs, and raises the count."""
    disks = Disks(fs, directory, WalSettings())
    _check_reachable(fs, disks)
    salt = read_salt(fs, directory)
    if not salt:
        return
    for _ in range(CHECK_TRIES - 1):
        with suppress(DataDirectoryError):
            Stamps(fs, directory, salt, disks.apart).check()
            return
    Stamps(fs, directory, salt, disks.apart).check()


def _open_locked(fs: FileSystem, disks: Disks, settings: WalSettings, lock: Lock) -> OpenedDirectory:
    directory = disks.directory
    for name in fs.list(directory):
        if name.endswith(".new"):
            fs.remove(f"{directory}/{name}")  # left over from a crash
    version, salt = _check_format(fs, directory, settings)
    stamps = Stamps(fs, directory, salt, disks.apart)
    journal = f"{directory}/journal"
    if not fs.exists(journal):
        raise DataDirectoryError(f"{journal} is missing, with the newest records and votes: restore it, or move {directory} away and join again")
    stamps.check()
    for folder in both_places(directory, WORK_DIRECTORY):
        for name in fs.list(folder):
            fs.remove(f"{folder}/{name}")
    _adopt_folders(fs, f"{directory}/wal")
    loaded = load_checkpoint(fs, directory)
    checkpoint = loaded.checkpoint
    if checkpoint is None:
        raise DamageError(
            f"{directory}: no checkpoint is readable ({loaded.problem or 'all are missing'}): this node cannot continue with its data; "
            "move the directory away and let the node join again under a new replica id"
        )
    files, scanned = _read_journal(fs, directory, settings, salt, checkpoint)
    mark = read_mark(fs, directory, salt)
    scan = scan_journal(scanned, checkpoint.flush_number, checkpoint.flush_generation >= checkpoint.replay_generation, mark)
    replay = Replay(checkpoint, References(fs, directory))
    replay.run(scan)
    for group in replay.groups.values():
        _check_segments(fs, directory, group)
    if not loaded.problem:  # the previous checkpoint may name files that were removed since
        _check_complete(stamps, directory, replay, checkpoint)
    stamps.begin()
    if replay.empty_slots:
        open_and_fill_slots(fs, RegionWriter(settings.buffer_bytes), replay.empty_slots, settings.direct)
    if version == 1:
        write_converted(fs, directory, {group_id[:16] for group_id in replay.groups})
    if version < FORMAT_VERSION:
        _write_format(fs, f"{directory}/format", salt)  # from now on older programs refuse the directory instead of misreading it
    orphans = find_orphans(fs, directory, checkpoint, replay.groups.values())  # after damage they stay, and must not be overwritten
    if not replay.lost and not loaded.problem:
        replay.removals += orphans
    for file in files:
        if file.generation:
            file.file.fdatasync()
    for group in replay.groups.values():
        active = group.durable.segments.active
        if active is not None and not group.durable.quarantined and not loaded.problem:
            cut_segment(fs, f"{directory}/wal/{folder_name(group.topic)}/{segment_name(group.partition, active.number)}", active.end_position)
    return OpenedDirectory(lock, salt, checkpoint, loaded.sequence, _problem(loaded), files, scan, replay, stamps)


def _check_complete(stamps: Stamps, directory: str, replay: Replay, checkpoint: Checkpoint) -> None:
    """Blame each new damage on one of the two folders."""
    reasons = [group.durable.quarantined for group in replay.groups.values() if group.damaged]
    if replay.lost != checkpoint.lost:
        reasons.append(replay.lost)
    for reason in reasons:
        stamps.check_complete("wal" if f"{directory}/wal/" in reason else "journal", reason)


def _problem(loaded: LoadedCheckpoint) -> str:
    return f"{loaded.problem}: using the previous checkpoint" if loaded.problem else ""


def _check_format(fs: FileSystem, directory: str, settings: WalSettings) -> tuple[int, int]:
    """Return the directory's version and salt. Initialises a new directory."""
    path = f"{directory}/format"
    found, problem = read_twofold(fs, path, _unpack_format)
    if not found and not problem:
        journal = f"{directory}/journal"
        check_space(fs, journal if fs.is_apart(journal) else directory, settings.journal_file_bytes + 4 * BLOCK_BYTES, "to start")
        return FORMAT_VERSION, _make_directory(fs, directory, path)
    if not found:
        raise DataDirectoryError(f"{problem}: restore it, or move {directory} away and let the node join again")
    version, salt = found[0]
    if version > RANGES_VERSION:
        raise DataDirectoryError(
            f"{directory} has format version {version}, this program reads up to {RANGES_VERSION}: run the program that wrote it"
        )
    if problem and version >= FORMAT_VERSION:
        _write_format(fs, path, salt, version)
    return version, salt


def _unpack_format(data: bytes) -> tuple[int, int]:
    """(version, salt)"""
    if len(data) < _FORMAT.size + _CRC.size or data[:8] != FORMAT_MAGIC:
        raise ValueError("it is not a format file of this program")
    if crc32c(data[: _FORMAT.size]) != _CRC.unpack_from(data, _FORMAT.size)[0]:
        raise ValueError("its checksum is wrong")
    _, version, _, _, salt = _FORMAT.unpack_from(data)
    return version, salt


def _write_format(fs: FileSystem, path: str, salt: int, version: int = FORMAT_VERSION) -> None:
    data = _FORMAT.pack(FORMAT_MAGIC, version, 0, 0, salt)
    write_twofold(fs, path, data + _CRC.pack(crc32c(data)))


def mark_for_ranges(fs: FileSystem, directory: str) -> None:
    """Make releases that know no ranges refuse the directory. They would take a range for damage. Blocks."""
    path = f"{directory}/format"
    found, _ = read_twofold(fs, path, _unpack_format)
    if found and min(found)[0] < RANGES_VERSION:
        _write_format(fs, path, found[0][1], RANGES_VERSION)


def read_salt(fs: FileSystem, directory: str) -> int:
    """The salt of a directory's journal blocks, 0 when the format file is unreadable."""
    found, _ = read_twofold(fs, f"{directory}/format", _unpack_format)
    return found[0][1] if found else 0


def _adopt_folders(fs: FileSystem, directory: str) -> None:
    """Rename the folders of topics that another system has spelled in its own way."""
    present = set(filter(is_content, fs.list(directory)))
    for name in sorted(present):
        wanted = folder_name(name_of_folder(name))
        if wanted not in present:
            fs.rename(f"{directory}/{name}", f"{directory}/{wanted}")
            fs.sync_directory(directory)


def _make_directory(fs: FileSystem, directory: str, path: str) -> int:
    if fs.exists(f"{directory}/meta.properties"):
        raise DataDirectoryError(f"{directory} belongs to Apache Kafka (meta.properties is there): choose another data directory")
    for folder in (f"{directory}/journal", f"{directory}/wal"):
        if fs.is_apart(folder) and set(fs.list(folder)) - NO_DATA:
            raise DataDirectoryError(f"{folder} has files, but {directory} is new: mount the disk of the data directory, or link an empty folder")
    if any(journal_number(name) is not None for name in fs.list(f"{directory}/journal")) or set(fs.list(f"{directory}/wal")) - NO_DATA:
        raise DataDirectoryError(f"{directory} has data but no format file: restore {path} from where it was lost, or choose another data directory")
    try:
        for name in ("journal", "wal", "trash"):
            fs.mkdir(f"{directory}/{name}")
        for sequence in (0, 1):  # one may be damaged
            write_checkpoint(fs, directory, Checkpoint(sequence, 1, 0, 0, 0, [], [], CHECKPOINT_VERSION))
        salt = int.from_bytes(fs.random_bytes(8), "little") | 1
        _write_format(fs, path, salt)
    except OSError as error:
        raise DataDirectoryError(f"{directory} is not writable: {error}") from error
    return salt


def _read_journal(
    fs: FileSystem, directory: str, settings: WalSettings, salt: int, checkpoint: Checkpoint
) -> tuple[list[JournalFile], list[ScannedFile]]:
    files: list[JournalFile] = []
    scanned: list[ScannedFile] = []
    folder = f"{directory}/journal"
    for name in fs.list(folder):
        path = f"{folder}/{name}"
        number = journal_number(name)
        if number is None:
            if name.endswith(".new"):
                fs.remove(path)
            continue
        data = memoryview(read_file(fs, path))
        blocks = scan_file(data, path, salt, checkpoint.replay_generation)
        file = JournalFile(number, path, fs.open(path, write=True, direct=settings.direct), len(data) // BLOCK_BYTES * BLOCK_BYTES)
        found = ScannedFile(path, data, blocks)
        if blocks or found.cut_short:
            scanned.append(found)
        # A file of another size than the configured one is not reused: it gets the oldest generation, so that the next checkpoint removes it.
        file.generation = found.generation or int(file.size != settings.journal_file_bytes)
        files.append(file)
    return files, scanned


def _check_segments(fs: FileSystem, directory: str, group: RecoveredGroup) -> None:
    """Quarantine the group if a segment that its log needs is missing or too short."""
    durable = group.durable
    segments = durable.segments
    segments.drop_before(durable.first_index)
    for info in segments.all():
        path = f"{directory}/wal/{folder_name(group.topic)}/{segment_name(group.partition, info.number)}"
        if fs.exists(path) and fs.size(path) >= info.end_position:
            continue
        if not durable.quarantined:
            have = f"has {fs.size(path)} bytes" if fs.exists(path) else "is missing"
            durable.quarantined = f"{path}: position {info.end_position}: the file {have}, the checkpoint expects {info.end_position}"
            group.damaged = True
