"""Blocking disk jobs of the store. The loop thread creates and completes them, a disk thread calls `run`.

A job works on copies and shares no mutable state with the loop thread. A flush and one background job may run at the same time, each with its own
buffer.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from contextlib import nullcontext
from typing import Final

from chronik._base.errors import DiskFullError, FlushError, TemporaryError, is_disk_full, is_temporary
from wal.checkpoints.catalog import Rows
from wal.checkpoints.checkpoint import Checkpoint, GroupRecord, Removal, write_raft_file
from wal.checkpoints.writer import CheckpointWriter
from wal.disks import Disks
from wal.entry import Buffer, GroupId
from wal.filesystem import File, FileSystem, check_space, parent
from wal.frame import Item
from wal.headroom import Headroom
from wal.journal.journal import BlockHeader, JournalFile, make_journal_file, pack_block, padded
from wal.logs.early import EarlyWrites, Withdrawal
from wal.logs.group_log import GroupLog
from wal.logs.stamps import Stamps
from wal.region import RegionWriter
from wal.segments.segment import Describe, PieceTask, index_name, parse_segment_name, read_segment_header, segment_name
from wal.settings import WalSettings
from wal.system import folder_name

ACCEPT_AGAIN: Final = "before records are accepted again"


class GroupFrames:
    """Frames of one group in one flush. `slow`: `items` contains other frames than plain entries, so each must be applied by itself.
    `journal_items`: the same, but with references for entries that are written once."""

    __slots__ = ("incarnation", "items", "journal_items", "log", "size_bytes", "slow")

    def __init__(self, log: GroupLog, items: list[Item], slow: bool, size_bytes: int) -> None:
        self.log = log
        self.incarnation = log.incarnation
        self.items = items
        self.slow = slow
        self.size_bytes = size_bytes
        self.journal_items = items


class FlushJob:
    """Write one flush and fsync it. Any error is a FlushError and is never retried.

    A flush that fits into the writer's buffer is copied there at once, on the loop thread. It is then written by `run` with one system call.
    `run` writes a larger flush in several steps, and also the `mark` if one is set
    (`wal.journal.mark`). `early` is durable before the journal refers to it.
    """

    __slots__ = ("_complete", "_data", "_file", "_header", "_position", "_writer", "early", "generation", "groups", "mark", "size_bytes")

    def __init__(
        self,
        place: tuple[JournalFile, int, BlockHeader],
        groups: list[GroupFrames],
        writer: RegionWriter,
        complete: Callable[[FlushJob], None],
        early: EarlyWrites | None = None,
    ) -> None:
        self._file, self._position, self._header = place
        self.generation = self._header.generation
        self.size_bytes = self._header.length
        self.groups = groups
        self._writer = writer
        self._complete = complete
        self.mark: File | None = None
        self._data: Buffer | None = None
        self.early = early
        if early is not None:
            self.size_bytes += early.size_bytes
        elif padded(self.size_bytes) <= writer.capacity:
            self._fill()
            self._data = writer.filled()

    @property
    def number(self) -> int:
        return self._header.number

    def group_ids(self) -> list[GroupId]:
        return [frames.log.group_id for frames in self.groups]

    def run(self) -> None:
        file = self._file.file
        try:
            if self.early is not None:
                self.early.run(file, self._writer)
            if self._data is not None:
                file.pwrite_durably(self._data, self._position)
            else:
                self._fill()
                self._writer.finish()
                file.fdatasync()
            if self.mark is not None:
                self.mark.pwrite_durably(pack_block(self._header), 0)
        except OSError as error:
            raise self._failed(error) from error

    def complete(self) -> None:
        self._complete(self)

    def _fill(self) -> None:
        writer, generation = self._writer, self.generation
        writer.begin(self._file.file, self._position)
        writer.put(pack_block(self._header))
        for frames in self.groups:
            topic_id, partition = frames.log.key
            writer.put_frames(topic_id, partition, generation, frames.journal_items)

    def _failed(self, error: OSError) -> FlushError:
        return FlushError(f"{self._file.path}: flush {self._header.number} at position {self._position} failed: {error}")


def _nothing() -> None:
    """Default completion."""


class BackgroundJob:
    """Base of background jobs: converts temporary errors into TemporaryError, and measures the free space.

    `failure`: that error; the loop thread sees it and plans the work again. `root`: a path on the disk that the job writes to.
    `disks`: all that are measured; None: only that one. `headroom`: set for a job that frees space, and may borrow it.
    """

    __slots__ = ("_complete", "disks", "failure", "free_bytes", "fs", "headroom", "root", "size_bytes")

    def __init__(self, fs: FileSystem, root: str) -> None:
        self.fs = fs
        self.root = root
        self.disks: Disks | None = None
        self.headroom: Headroom | None = None
        self.size_bytes = 0
        self.failure: TemporaryError | None = None
        self.free_bytes = 0
        self._complete: Callable[[], None] = _nothing

    def then(self, complete: Callable[[], None]) -> None:
        """Set the function that `complete` calls."""
        self._complete = complete

    def run(self) -> None:
        try:
            with nullcontext() if self.headroom is None else self.headroom.lent():
                self.work()
            self.free_bytes = self.fs.free_bytes(self.root) if self.disks is None else self.disks.free_bytes()
        except TemporaryError as temporary:
            self.failure = temporary
            raise
        except OSError as error:
            if is_disk_full(error):
                self.failure = DiskFullError(f"{self.root}: {error}: records are refused until there is space: free some")
            elif is_temporary(error):
                self.failure = TemporaryError(f"{self.root}: {error}: retrying")
            else:
                raise
            raise self.failure from error

    def work(self) -> None:
        """The blocking part; subclasses override it."""

    def complete(self) -> None:
        complete, self._complete = self._complete, _nothing  # breaks the reference cycle, which would keep megabytes until garbage collection
        complete()


class WriteBehindJob(BackgroundJob):
    """Write one piece per group. Fails when less than the reserve would stay free: journal files, checkpoints and deletions need it."""

    __slots__ = ("_describe", "_settings", "_writer", "incarnations", "logs", "reserve_bytes", "tasks", "withdrawals")

    def __init__(self, fs: FileSystem, root: str, writer: RegionWriter, describe: Describe, settings: WalSettings) -> None:
        super().__init__(fs, root)
        self._writer = writer
        self._describe = describe
        self._settings = settings
        self.reserve_bytes = settings.reserve_bytes
        self.tasks: list[PieceTask] = []
        self.logs: list[GroupLog] = []
        self.incarnations: list[int] = []
        self.withdrawals: dict[GroupLog, Withdrawal] = {}

    def add(self, log: GroupLog, task: PieceTask) -> None:
        self.logs.append(log)
        self.tasks.append(task)
        self.incarnations.append(log.incarnation)
        self.size_bytes += 0 if task.early else task.size

    def work(self) -> None:
        for withdrawal in self.withdrawals.values():
            withdrawal.run(self.fs, self._writer, self._settings.direct)
        if self.size_bytes:
            check_space(self.fs, self.root, self.reserve_bytes + self.size_bytes, ACCEPT_AGAIN)
        for task in self.tasks:
            task.run(self.fs, self._writer, self._describe, self._settings.direct)


class CheckpointJob(BackgroundJob):
    """fsync the segments, write the checkpoint, then update the human-readable copies of hard states."""

    __slots__ = ("_paths", "_raft_files", "_sealed", "_writer", "checkpoint", "stamps")

    def __init__(
        self, writer: CheckpointWriter, checkpoint: Checkpoint, sealed: Rows, paths: Sequence[str], raft_files: Sequence[GroupRecord]
    ) -> None:
        """`paths`: segment files written since the last checkpoint; `raft_files`: the groups whose copies have changed."""
        super().__init__(writer.fs, writer.directory)
        self._writer = writer
        self.checkpoint = checkpoint
        self._sealed = sealed
        self._paths = paths
        self._raft_files = raft_files
        self.stamps: Stamps | None = None

    def work(self) -> None:
        directories: dict[str, None] = {}
        for path in self._paths:
            file = self.fs.open(path, write=True)
            try:
                file.fdatasync()
            except OSError as error:
                raise FlushError(f"{path}: fsync failed: {error}") from error  # a second fsync may succeed although the data is lost
            finally:
                file.close()
            directories[parent(path)] = None
        for directory in directories:
            self.fs.sync_directory(directory)
        if self.stamps is not None:
            self.stamps.advance()
        self._writer.write(self.checkpoint, self._sealed)
        if self.stamps is not None:
            self.stamps.checkpoint_written()
        for record in self._raft_files:
            write_raft_file(self.fs, f"{self.root}/wal/{folder_name(record.topic)}/raft_{record.partition}", record)


class MakeFileJob(BackgroundJob):
    """Create a journal file."""

    __slots__ = ("_direct", "_number", "_size", "made")

    def __init__(self, fs: FileSystem, root: str, number: int, size: int, direct: bool) -> None:
        super().__init__(fs, root)
        self._number = number
        self._size = size
        self._direct = direct
        self.made: JournalFile | None = None

    def work(self) -> None:
        self.made = make_journal_file(self.fs, f"{self.root}/journal", self._number, self._size, self._direct)


class RemovalJob(BackgroundJob):
    """Move files of deleted groups and trimmed segments to the trash. `moved`: what was moved so far, also after a failure, as (removal, path of a
    segment or index, its path in the trash)."""

    __slots__ = ("_trash", "_used", "moved", "paths", "removals")

    def __init__(
        self, fs: FileSystem, root: str, trash: str, removals: Sequence[Removal], paths: Sequence[str], used: Set[tuple[str, int, int]]
    ) -> None:
        """`paths`: surplus journal files to delete. `used`: (topic, partition, number) of segments that stay, even if their headers are damaged."""
        super().__init__(fs, root)
        self.removals = removals
        self.paths = paths
        self._trash = trash
        self._used = used
        self.moved: list[tuple[Removal, str, str]] = []

    def work(self) -> None:
        self.fs.mkdir(self._trash)
        by_topic: dict[str, list[Removal]] = {}
        for removal in self.removals:
            by_topic.setdefault(removal.topic, []).append(removal)
        for topic, removals in by_topic.items():
            self._remove_from(f"{self.root}/wal/{folder_name(topic)}", removals)
        for path in self.paths:
            if self.fs.exists(path):
                self.fs.remove(path)

    def _remove_from(self, directory: str, removals: Sequence[Removal]) -> None:
        """All removals of a topic together: its directory is listed and fsynced once, however many partitions it has."""
        fs, names, moved_before = self.fs, self.fs.list(directory), len(self.moved)
        numbers: dict[int, list[int]] = {}
        for partition, number in filter(None, map(parse_segment_name, names)):
            numbers.setdefault(partition, []).append(number)
        for removal in removals:
            for number in numbers.get(removal.partition, []) if removal.whole else removal.numbers:
                self._move_segment(removal, number, f"{directory}/{segment_name(removal.partition, number)}")
            for ending in ("", ".new") if removal.whole else ():
                if fs.exists(copy := f"{directory}/raft_{removal.partition}{ending}"):
                    fs.remove(copy)
        if len(self.moved) > moved_before:
            fs.sync_directory(directory)
            fs.sync_directory(self._trash)
        if names and not fs.list(directory):
            fs.rmdir(directory)

    def _move_segment(self, removal: Removal, number: int, path: str) -> None:
        """Move a segment and its index to the trash. Files of another topic id under the same name stay."""
        if not self.fs.exists(path):
            return
        header = read_segment_header(self.fs, path)
        if (removal.topic, removal.partition, number) in self._used if header is None else header.topic_id != removal.topic_id:
            return
        for source in (path, index_name(path)):
            if self.fs.exists(source):
                target = f"{self._trash}/{removal.topic_id.hex()}_{source.rpartition('/')[2]}"
                self.moved.append((removal, source, target))
                self.fs.rename(source, target)


class HeadroomJob(BackgroundJob):
    """Create the headroom, or take back what was lent."""

    __slots__ = ("_headroom",)

    def __init__(self, fs: FileSystem, root: str, headroom: Headroom) -> None:
        super().__init__(fs, root)
        self._headroom = headroom

    def work(self) -> None:
        self._headroom.refill()
        if not self._headroom.is_whole:
            raise DiskFullError(f"{self.root}: the disk is full: records are refused until there is space: free some")


class SpaceJob(BackgroundJob):
    """Take back the headroom as far as possible, and check whether there is enough space again."""

    __slots__ = ("_headroom", "_measured", "_needed_bytes")

    def __init__(self, fs: FileSystem, disks: Disks, headroom: Headroom, needed_bytes: int) -> None:
        super().__init__(fs, disks.directory)
        self._headroom = headroom
        self._measured = disks
        self._needed_bytes = needed_bytes

    def work(self) -> None:
        if not self._headroom.is_whole:
            self._headroom.refill()
        space = self._measured.tightest()
        check_space(self.fs, space.path, self._needed_bytes - space.credit_bytes, ACCEPT_AGAIN)
