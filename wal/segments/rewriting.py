"""Rewrites sealed segments with changed payloads, for the compaction of a log. Knows nothing about the content of payloads.

The new file is written beside the old ones and fsynced. Then the log reads it instead of them, the next checkpoint names it, and the old files are
removed. A crash therefore leaves either the old segments or the new one. `step` and `take` run on a disk thread, everything else on the loop thread.

Another process can do the work of a job: it gets the job's `order`, writes the new file to WORK_DIRECTORY, and returns a `result`. `take` moves the
file to the log. So the process never writes to the folder of a topic, which may be deleted or created again meanwhile.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import NamedTuple, Protocol, cast

import msgspec
from crc32c import crc32c

from chronik._base.errors import DamageError, InvariantError, check
from wal.api import Rewrite, StartState, Visit
from wal.disks import beside_segments
from wal.entry import RANGE, Entry, EntryKind
from wal.filesystem import FileSystem, check_space
from wal.frame import HEADER_BYTES, BadFrame, Control, FrameKind, Header, Item, entry_of
from wal.gaps import COUNT_BYTES, ENTRIES_MAX, Gap, first_index, joined
from wal.region import RegionWriter
from wal.segments.durable import DurableLog
from wal.segments.segment import (
    Describe,
    GroupKey,
    PieceTask,
    SegmentHeader,
    SegmentInfo,
    SegmentReader,
    index_name,
    read_start_state,
    released,
    segment_name,
    unpack_segment_header,
)
from wal.settings import BLOCK_BYTES, WalSettings
from wal.system import folder_name

STEP_BYTES = 1 << 20
"""Bytes of frames that a step reads."""
WORK_DIRECTORY = "rewriting"


class SegmentFiles(NamedTuple):
    """The segment files of one log, and how to write them. `root`: the data directory. `aside`: another directory for new segments, "" for none.
    `ranges`: emptied entries are written as ranges, not as gap frames."""

    fs: FileSystem
    root: str
    topic: str
    group: GroupKey
    describe: Describe
    settings: WalSettings
    aside: str = ""
    ranges: bool = False

    @property
    def directory(self) -> str:
        return f"{self.root}/wal/{folder_name(self.topic)}"

    def path(self, info: SegmentInfo) -> str:
        return f"{self.directory}/{segment_name(self.group[1], info.number)}"

    def frames(self, infos: Sequence[SegmentInfo]) -> Iterator[tuple[Header, memoryview, Sequence[int]]]:
        """Yield (header, payload, record counts of a gap) of the entries and gaps of `infos`. The entries of gaps are not restored: an old log has
        billions. With `ranges`, gaps appear as ranges. Raises FileNotFoundError when the log has released a segment."""
        for info in infos:
            path = self.path(info)
            file = self.fs.open(path)
            try:
                reader, expected = SegmentReader(file, path, self.group), info.first_index
                for position, header, payload in (reader.merged_frames if self.ranges else reader.frames)(BLOCK_BYTES, info.end_position):
                    if header.kind not in (FrameKind.ENTRY, FrameKind.GAP):
                        continue
                    first = first_index(header, payload) if header.flags == RANGE else header.index
                    if first != expected:  # a misplaced block has valid checksums; in a new gap it could never be found
                        raise DamageError(f"{path}: position {position}: index {first} instead of {expected}")
                    counts = reader.gap_counts(position, header, payload) if header.kind == FrameKind.GAP else ()
                    expected = header.index + (len(counts) or 1)
                    yield header, payload, counts
                if expected != info.last_index + 1:
                    raise DamageError(f"{path}: position {info.end_position}: the entries end at {expected - 1} instead of {info.last_index}")
            except DamageError as error:
                if self.fs.exists(path):
                    raise
                raise released(path) from error
            finally:
                file.close()


class Order(msgspec.Struct, array_like=True, frozen=True):
    """The work of a job, for another process. `number`: of the new segment."""

    root: str
    topic: str
    topic_id: bytes
    partition: int
    settings: WalSettings
    infos: list[SegmentInfo]
    number: int = 0
    ranges: bool = False

    @classmethod
    def of(cls, files: SegmentFiles, infos: Sequence[SegmentInfo], number: int = 0) -> bytes:
        return msgspec.msgpack.encode(cls(files.root, files.topic, *files.group, files.settings, list(infos), number, files.ranges))

    def files(self, fs: FileSystem, describe: Describe) -> SegmentFiles:
        aside = beside_segments(fs, self.root, WORK_DIRECTORY)
        return SegmentFiles(fs, self.root, self.topic, (self.topic_id, self.partition), describe, self.settings, aside, self.ranges)


class Result(msgspec.Struct, array_like=True, frozen=True):
    """What another process has written."""

    made: SegmentInfo
    changed: bool


class ScanJob:
    """See `wal.api.ScanJob`."""

    __slots__ = ("_files", "_infos", "_work")

    def __init__(self, files: SegmentFiles, infos: Sequence[SegmentInfo], visit: Visit) -> None:
        self._files = files
        self._infos = infos
        self._work = self._run(files, infos, visit)

    def order(self) -> bytes:
        return Order.of(self._files, self._infos)

    def step(self) -> bool:
        return next(self._work, True)

    def close(self) -> None:
        self._work.close()

    @staticmethod
    def _run(files: SegmentFiles, infos: Sequence[SegmentInfo], visit: Visit) -> Generator[bool]:
        """Yields False after each step."""
        read = 0
        for header, payload, counts in files.frames(infos):
            if not counts:
                entry = entry_of(header, payload)
                if entry.kind == EntryKind.DATA and entry.size and not visit(entry.base_offset, entry.record_count, entry.chunks[0]):
                    return
            read += header.length + COUNT_BYTES * len(counts)
            if read >= STEP_BYTES:
                yield False
                read = 0


class RewriteJob:
    """See `wal.api.RewriteJob`. `made`: the new segment when the work is done, else None. `changed`: it differs from the old ones, and is durable.
    Without a change the old ones stay."""

    __slots__ = ("_complete", "_files", "_gap", "_log_exists", "_range", "_rewrite", "_work", "_writer", "changed", "infos", "made", "number")

    def __init__(
        self,
        files: SegmentFiles,
        infos: Sequence[SegmentInfo],
        number: int,
        rewrite: Rewrite,
        log_exists: Callable[[], bool],
        complete: Callable[[RewriteJob], bool],
    ) -> None:
        """Writes the consecutive sealed segments `infos` to one file with `number`. `log_exists`: False when the log was deleted or replaced; a new
        one may use the same file names. `complete` replaces the segments in the log; see `complete` of `wal.api.RewriteJob` for its result."""
        self.infos = infos
        self.number = number
        self.made: SegmentInfo | None = None
        self._files = files
        self._rewrite = rewrite
        self._log_exists = log_exists
        self._complete = complete
        self.changed = len(infos) > 1  # to combine segments is a change, too
        self._gap: Gap | None = None
        self._range: Entry | None = None
        self._writer = RegionWriter(files.settings.buffer_bytes)
        self._work = self._run()

    def check_log(self) -> None:
        if not self._log_exists():
            raise released(self._files.path(self.infos[0]))

    def step(self) -> bool:
        self.check_log()
        return next(self._work, True)

    def order(self) -> bytes:
        return Order.of(self._files, self.infos, self.number)

    def result(self) -> bytes:
        """For `take`, when the work is done."""
        if self.made is None:
            raise InvariantError("the segment is not written yet")
        return msgspec.msgpack.encode(Result(self.made, self.changed))

    def take(self, result: bytes) -> None:
        """See `wal.api.RewriteJob.take`."""
        files, found = self._files, msgspec.msgpack.decode(result, type=Result)
        target = files.path(found.made)
        self.check_log()
        if found.changed:
            if files.fs.exists(target):
                raise FileExistsError(errno.EEXIST, "a segment of this number exists already", target)
            source = f"{beside_segments(files.fs, files.root, WORK_DIRECTORY)}/{segment_name(files.group[1], self.number)}"
            files.fs.rename(source, target)
            files.fs.rename(index_name(source), index_name(target))
            files.fs.sync_directory(files.directory)
        self.made, self.changed = found.made, found.changed

    def complete(self, use: bool = True) -> bool:
        self._work.close()
        if not use:
            self.made = None
        return self._complete(self)

    def _run(self) -> Generator[bool]:
        """Yields False after each step."""
        first, last = self.infos[0], self.infos[-1]
        made = SegmentInfo(
            self.number,
            first.first_index,
            first.first_offset,
            last.last_index,
            end_position=BLOCK_BYTES,
            max_timestamp=-1,
            pieces=0,
            created_ms=last.created_ms,
        )
        state = self._start_state(first)
        self._rewrite.begin(state.data if state is not None else b"")
        if state is not None:
            self._write(made, [], state)
            made.state_bytes = made.end_position - BLOCK_BYTES
        items: list[Item] = []
        read = 0
        for header, payload, counts in self._files.frames(self.infos):
            if len(counts) > ENTRIES_MAX // 2:  # not worth compressing again
                self._end_gap(items)
                items.append(Control(FrameKind.GAP, header.term, header.index, header.base_offset, bytes(payload), 0, header.record_count))
            elif counts:
                self._add_to_gap(header, counts, items)
            else:
                self.changed |= header.length != HEADER_BYTES + len(payload)  # gap frames have become a range
                self._add(entry_of(header, payload), items)
            read += header.length + COUNT_BYTES * len(counts)
            if read >= STEP_BYTES:
                self._write(made, items)
                items = []
                yield False
                read = 0
        self._end_gap(items)
        self._write(made, items)
        if self.changed:
            self._sync(made)
        self.made = made

    def _start_state(self, info: SegmentInfo) -> StartState | None:
        if not info.state_bytes:
            return None
        path = self._files.path(info)
        file = self._files.fs.open(path)
        try:
            return read_start_state(file, path, self._files.group)
        finally:
            file.close()

    def _add(self, entry: Entry, items: list[Item]) -> None:
        """Add an entry to `items`, with its new payload. Consecutive entries without a payload become one range or gap frame."""
        if entry.kind == EntryKind.DATA and entry.size:
            payload = entry.chunks[0]
            new = self._rewrite.payload(entry.base_offset, payload)
            if new is not payload:
                entry.chunks, entry.size, entry.payload_crc = (new,) if new else (), len(new), crc32c(new)
                self.changed = True
        elif entry.kind == EntryKind.COMMAND and entry.size and self._rewrite.is_outdated(entry.chunks[0]):
            entry = Entry(entry.term, entry.index, EntryKind.NOOP, (), 0, 0, entry.base_offset, 0)
            self.changed = True
        emptied = not entry.size and entry.kind in (EntryKind.DATA, EntryKind.NOOP)
        if self._files.ranges and (emptied or entry.kind == RANGE):
            self._add_to_range(entry, items)
        elif not emptied:
            self._end_gap(items)
            items.append(entry)
        else:
            self._add_to_gap(entry, (entry.record_count,), items)

    def _add_to_range(self, entry: Entry, items: list[Item]) -> None:
        longer = None if self._range is None else joined(self._range, entry)
        if longer is None:
            self._end_gap(items)
        self._range = longer or entry
        self.changed |= longer is not None

    def _add_to_gap(self, emptied: Entry | Header, counts: Sequence[int], items: list[Item]) -> None:
        """`emptied`: an entry, or the header of an earlier gap."""
        if self._gap is None or not self._gap.add(emptied.term, counts, emptied.record_count):
            self._end_gap(items)
            self._gap = Gap(emptied.term, emptied.index, emptied.base_offset)
            check(self._gap.add(emptied.term, counts, emptied.record_count), f"{emptied!r} does not fit into a gap")

    def _end_gap(self, items: list[Item]) -> None:
        if self._gap is not None:
            items.append(self._gap.frame())
            self._gap = None
        if self._range is not None:
            items.append(self._range)
            self._range = None

    def _write(self, made: SegmentInfo, items: Sequence[Item], state: StartState | None = None) -> None:
        """Write a piece of the new segment: `items`, or the state with which it begins. Does nothing without either."""
        if not items and state is None:
            return
        files, header = self._files, None
        if not made.pieces:
            header = SegmentHeader(*files.group, made.number, made.first_index, made.first_offset, self._previous_term(), files.topic)
        entries = cast(Sequence[Entry], items)
        task = PieceTask(files.aside or files.directory, files.group, entries, (made.number, made.end_position, made.pieces), header, state)
        check_space(files.fs, files.root, self._spared_bytes() + task.size, "to compact logs")
        task.run(files.fs, self._writer, files.describe, files.settings.direct)
        made.pieces += 1
        made.end_position += task.size
        if task.record is not None:
            made.max_timestamp = max(made.max_timestamp, task.record.max_timestamp)

    def _spared_bytes(self) -> int:
        """Usually new records come first. In any case, room stays for the checkpoint that releases the old segments."""
        reserve_bytes = self._files.settings.reserve_bytes
        return reserve_bytes // 4 if self._rewrite.may_use_reserve() else 2 * reserve_bytes

    def _previous_term(self) -> int:
        """Term of the entry before the segments."""
        path = self._files.path(self.infos[0])
        file = self._files.fs.open(path)
        try:
            return unpack_segment_header(file.pread(BLOCK_BYTES, 0)).previous_term
        except BadFrame as error:
            raise DamageError(f"{path}: position 0: {error}") from error
        finally:
            file.close()

    def _sync(self, made: SegmentInfo) -> None:
        files, fs = self._files, self._files.fs
        directory = files.aside or files.directory
        file = fs.open(f"{directory}/{segment_name(files.group[1], made.number)}", write=True)
        try:
            file.fdatasync()
        finally:
            file.close()
        fs.sync_directory(directory)


class Log(Protocol):
    """The parts of `wal.logs.group_log.GroupLog` that a rewrite needs."""

    first_index: int
    incarnation: int
    durable: DurableLog

    def evict(self, index: int) -> None: ...


def plan_rewrite(
    log: Log,
    files: SegmentFiles,
    infos: Sequence[SegmentInfo],
    rewrite: Rewrite,
    wall_ms: Callable[[], int] | None,
    before: Callable[[], None],
    finished: Callable[[int, bool], None],
) -> RewriteJob:
    """Plan to rewrite `infos`, sealed segments of `log`. `wall_ms`: clock for the time of the rewrite; None does not change the time.

    At the end, `before()` is called while the log is unchanged. Then `finished(number, used)` is called with the number of the new segment, and
    whether the log uses it.
    """
    incarnation = log.incarnation

    def exists() -> bool:
        return log.incarnation == incarnation

    def complete(job: RewriteJob) -> bool:
        before()
        done = exists() and _replace(log, job, wall_ms)
        finished(job.number, done and job.changed)
        return done

    return RewriteJob(files, infos, log.durable.segments.reserve(), rewrite, exists, complete)


def _replace(log: Log, job: RewriteJob, wall_ms: Callable[[], int] | None) -> bool:
    """Replace the segments of `job` by the new one, or only note the time if nothing has changed. Returns False if they stay as they were."""
    infos, made = job.infos, job.made
    # After a release, the log begins with the state of a later segment, which the new one would not have.
    if made is None or infos[0].first_index < log.first_index:
        return False
    now_ms = wall_ms() if wall_ms is not None else -1
    times = [info.rewritten_ms if info.rewritten_ms >= 0 else now_ms for info in infos]
    made.rewritten_ms = max(times) if min(times) >= 0 else -1
    if not job.changed:
        infos[0].rewritten_ms = made.rewritten_ms
        return log.durable.segments.replace(infos, infos[0])
    if not log.durable.segments.replace(infos, made):
        return False
    log.evict(made.last_index)
    return True
