"""Reads from segments: planned on the loop thread, run on a disk thread.

A job works on copies, so it may run in parallel to everything else; jobs share only the cache of sparse indexes, under a lock. If the file was
trimmed before the job runs, the job returns no entries.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Set
from operator import attrgetter
from threading import Lock
from typing import NamedTuple, Protocol

from chronik._base.errors import UNREADABLE, DamageError
from wal.api import READ_ENTRIES_MAX, StartState
from wal.entry import Entry
from wal.filesystem import FileSystem
from wal.segments.durable import DurableLog
from wal.segments.joining import JOINED_FRAME_BYTES_MAX, Joiner
from wal.segments.rolling import PendingStart
from wal.segments.segment import (
    Describe,
    GroupKey,
    PieceIndex,
    PieceRecord,
    SegmentInfo,
    SegmentReader,
    load_index,
    parse_segment_name,
    read_entries,
    read_start_state,
    rebuild_index,
    released,
    segment_name,
)
from wal.segments.segment_list import first_index_of, first_offset_of
from wal.settings import BLOCK_BYTES
from wal.system import folder_name

INDEXES_MAX = 128
HINTS_MAX = 1024
UNREADABLE_TRIES = 20
UNREADABLE_PAUSE_MS = 500
"""The same read must fail this often, at these intervals, before it counts as damage: a controller or a network disk may be unavailable for a while.
Many clients that read the same place at once make no difference."""


class Log(Protocol):
    """The parts of `wal.logs.group_log.GroupLog` that a read is planned from."""

    topic: str
    partition: int
    key: GroupKey
    first_index: int
    last_index: int
    start_offset: int
    reset_pending: bool
    starts: list[PendingStart]
    durable: DurableLog

    @property
    def memory_entries(self) -> list[Entry]: ...

    def memory_slice(self, low: int, max_bytes: int) -> list[Entry] | None: ...

    def index_of_offset(self, offset: int) -> int | None: ...


class SegmentAccess:
    """Access to segment files for read jobs: file system, directory, cached indexes. Thread-safe.

    `_hints`: (path, group, offset) -> position where a reader stopped, so that the next sequential read needs no search. `_unreadable`: failed reads.
    `ranges`: all nodes know ranges. `with_gaps`: groups in which a reader has met gap frames.
    """

    __slots__ = ("_cache", "_hints", "_lock", "_unreadable", "describe", "directory", "fs", "missing", "now_ms", "ranges", "with_gaps")

    def __init__(self, fs: FileSystem, directory: str, describe: Describe) -> None:
        self.fs = fs
        self.directory = directory
        self.describe = describe
        self._cache: OrderedDict[tuple[str, GroupKey], PieceIndex] = OrderedDict()
        self._hints: OrderedDict[tuple[str, GroupKey, int], int] = OrderedDict()
        self._unreadable: OrderedDict[tuple[object, ...], tuple[int, int]] = OrderedDict()  # read -> (failures that count, when the last one was)
        self.now_ms: Callable[[], int] | None = None  # for failed reads; without a clock each failure counts
        self.missing: dict[GroupKey, str] = {}  # the last segment of a group that a reader did not find: see `GroupLog.lost_segment`
        self.ranges = False
        self.with_gaps: set[GroupKey] = set()
        self._lock = Lock()

    def count_unreadable(self, read: tuple[object, ...]) -> int:
        """Count a failure of `read`, unless the last one is less than UNREADABLE_PAUSE_MS ago; returns the number of failures in a row."""
        now = self.now_ms() if self.now_ms is not None else 0
        with self._lock:
            count, last = self._unreadable.pop(read, (0, now - UNREADABLE_PAUSE_MS))
            if self.now_ms is None or now - last >= UNREADABLE_PAUSE_MS:
                count, last = count + 1, now
            self._unreadable[read] = count, last
            while len(self._unreadable) > INDEXES_MAX:
                self._unreadable.popitem(last=False)
            return count

    def check_readable(self, error: OSError, path: str, position: int, read: tuple[object, ...]) -> None:
        """Call it after `read` has failed with `error`. Raises DamageError when the disk has failed to read these bytes again and again."""
        if error.errno in UNREADABLE and self.count_unreadable(read) >= UNREADABLE_TRIES:
            raise DamageError(f"{path}: position {position}: reading failed {UNREADABLE_TRIES} times in a row: {error}") from error

    def forget_unreadable(self, read: tuple[object, ...]) -> None:
        """Reset the failures of `read` after a success."""
        if self._unreadable:
            with self._lock:
                self._unreadable.pop(read, None)

    def hint(self, path: str, group: GroupKey, offset: int) -> int | None:
        """Position of the entry that begins with `offset`, if a reader stopped there recently."""
        with self._lock:
            return self._hints.get((path, group, offset))

    def remember(self, path: str, group: GroupKey, offset: int, position: int) -> None:
        with self._lock:
            self._hints[path, group, offset] = position
            self._hints.move_to_end((path, group, offset))
            while len(self._hints) > HINTS_MAX:
                self._hints.popitem(last=False)

    def index(self, path: str, group: GroupKey, end_position: int, whole: bool) -> PieceIndex:
        """The sparse index of a segment. Unless `whole`, a cached one that ends before `end_position` is good enough."""
        with self._lock:
            found = self._cache.get((path, group))
            if found is not None and (not whole or found.end_position >= end_position):
                self._cache.move_to_end((path, group))
                return found
        return self.keep(path, group, load_index(self.fs, path, group, end_position, self.describe))

    def rebuild(self, path: str, group: GroupKey, end_position: int) -> PieceIndex:
        """Rebuild the index from the segment, because the index file does not match it."""
        return self.keep(path, group, rebuild_index(self.fs, path, group, end_position, self.describe))

    def keep(self, path: str, group: GroupKey, index: PieceIndex) -> PieceIndex:
        with self._lock:
            self._cache[path, group] = index
            while len(self._cache) > INDEXES_MAX:
                self._cache.popitem(last=False)
        return index

    def forget(self, paths: Set[str], groups: Set[GroupKey]) -> None:
        """Drop the cached indexes and hints of removed files, and of all files of deleted groups."""
        with self._lock:
            for key in [key for key in self._cache if key[0] in paths or key[1] in groups]:
                del self._cache[key]
            for hint in [hint for hint in self._hints if hint[0] in paths or hint[1] in groups]:
                del self._hints[hint]


class Wanted(NamedTuple):
    """The entries to read: from `low_index`, from the one with `offset`, or from the first piece that can contain `timestamp_ms`. The others are -1.
    Ends before `stop_index`, or when `max_bytes` are reached."""

    low_index: int
    offset: int
    timestamp_ms: int
    stop_index: int
    max_bytes: int


class ReadJob:
    """See `wal.api.ReadJob`."""

    __slots__ = ("_access", "_end", "_group", "_path", "_start", "_wanted", "entries", "joined", "ranges")

    def __init__(self, entries: list[Entry]) -> None:
        self.entries = entries
        self.ranges = False  # a read by index returns gap frames as ranges
        self.joined = False  # a read by offset joins small entries
        self._access: SegmentAccess | None = None

    def plan(self, access: SegmentAccess, place: tuple[str, GroupKey, int, int | None], wanted: Wanted) -> None:
        """`place` = (path, group, end position, position of the piece if known)."""
        self._access = access
        self._path, self._group, self._end, self._start = place
        self._wanted = wanted

    def run(self) -> None:
        access = self._access
        if access is None:
            return
        read = (self._path, self._group, *self._wanted[:3])
        try:
            self._run(access)
        except FileNotFoundError:
            if not access.fs.exists(self._path):  # otherwise only its index has just gone
                access.missing[self._group] = self._path
            return
        except OSError as error:
            access.check_readable(error, self._path, self._start or 0, read)
            raise
        access.forget_unreadable(read)

    def _run(self, access: SegmentAccess) -> None:
        try:
            self._find(access)
        except DamageError as error:
            if access.fs.exists(self._path):
                raise
            raise released(self._path) from error

    def _find(self, access: SegmentAccess) -> None:
        file = access.fs.open(self._path)
        reader = SegmentReader(file, self._path, self._group)
        try:
            entries = self._read_from_hint(access, reader)
            if entries:
                self.entries = entries
                return
            try:
                entries = self._read(access, reader, self._start)
            except DamageError:
                if self._start is not None:
                    raise
                entries = []
            if not entries and self._start is None:
                # The index file may be wrong: only reading the segment itself can prove damage.
                access.rebuild(self._path, self._group, self._end)
                entries = self._read(access, reader, None)
            if not entries:
                raise DamageError(f"{self._path}: entries before position {self._end} are missing (index, offset, timestamp: {self._wanted[:3]})")
            self.entries = entries
        finally:
            if reader.met_gaps:
                access.with_gaps.add(self._group)
            file.close()

    def _read_from_hint(self, access: SegmentAccess, reader: SegmentReader) -> list[Entry]:
        """Continue where an earlier reader stopped; no entries when there is no hint."""
        _, offset, _, stop, max_bytes = self._wanted
        position = access.hint(self._path, self._group, offset) if offset >= 0 else None
        if position is None:
            return []
        try:
            return self._read_from_offset(access, reader, position, self._end, (offset, stop, max_bytes))
        except DamageError:
            return []  # the hint may be wrong; the ordinary read detects real damage

    def _read_from_offset(self, access: SegmentAccess, reader: SegmentReader, start: int, end: int, limits: tuple[int, int, int]) -> list[Entry]:
        """Entries from the DATA entry that contains `offset`, until `max_bytes` are reached; none if it is not in [start, end).

        `limits` = (offset, stop index, max bytes).
        """
        offset, stop, max_bytes = limits
        for position, header, _ in reader.frames(start, end, 1 << 62):
            if header.base_offset > offset:
                break
            if header.base_offset + header.record_count > offset:
                if self.joined and header.length <= JOINED_FRAME_BYTES_MAX:
                    entries, behind = self._read_joined(reader, Joiner(self._group, position, header.index, max_bytes, READ_ENTRIES_MAX), end, stop)
                else:
                    entries, behind = read_entries(reader, position, end, header.index, stop, max_bytes, True, READ_ENTRIES_MAX)
                if entries and behind < end:
                    access.remember(self._path, self._group, entries[-1].base_offset + entries[-1].record_count, behind)
                return entries
        return []

    def _read_joined(self, reader: SegmentReader, joiner: Joiner, end: int, stop: int) -> tuple[list[Entry], int]:
        """Like `read_entries`, which takes over at the first frame that cannot be joined."""
        joiner.read(reader.file, end, stop)
        if joiner.entries and (joiner.is_full or joiner.index >= stop):
            return joiner.entries, joiner.position
        rest, behind = read_entries(reader, joiner.position, end, joiner.index, stop, joiner.bytes_left, True, joiner.frames_left)
        if joiner.entries and rest and rest[0].index - rest[0].merged != joiner.index:
            raise DamageError(f"{self._path}: position {joiner.position}: index {rest[0].index - rest[0].merged} instead of {joiner.index}")
        return joiner.entries + rest, behind if rest else joiner.position

    def _read(self, access: SegmentAccess, reader: SegmentReader, start: int | None) -> list[Entry]:
        low, offset, timestamp, stop, max_bytes = self._wanted
        end = self._end
        if start is None:
            index = access.index(self._path, self._group, self._end, timestamp >= 0)
            if not index.positions:
                return []
            if timestamp >= 0:
                at = next((at for at, stamp in enumerate(index.max_timestamps) if stamp >= timestamp), len(index.positions) - 1)
            elif offset >= 0:
                at = bisect_right(index.offsets, offset) - 1
            else:
                at = bisect_right(index.first_indexes, low) - 1
            if at < 0:
                return []
            start = index.positions[at]
            if timestamp >= 0 and at + 1 < len(index.positions):
                end = index.positions[at + 1]
        if timestamp >= 0:
            return read_entries(reader, start, end, max(low, 0), stop, max_bytes, True)[0]
        if offset >= 0:
            return self._read_from_offset(access, reader, start, end, (offset, stop, max_bytes))
        entries, _ = read_entries(reader, start, end, low, stop, max_bytes, ranges=self.ranges)
        return entries if entries and entries[0].index - entries[0].merged <= low else []


class StartStateReader:
    """See `wal.api.StartStateJob`."""

    __slots__ = ("_access", "_group", "_path", "entries", "found")

    def __init__(self, access: SegmentAccess, path: str, group: GroupKey, found: StartState | None) -> None:
        """`path`: the segment to read, "" when the state is known (`found`) or does not exist."""
        self.entries: list[Entry] = []
        self.found = found
        self._access = access
        self._path = path
        self._group = group

    def run(self) -> None:
        if not self._path:
            return
        try:
            file = self._access.fs.open(self._path)
            try:
                self.found = read_start_state(file, self._path, self._group)
            finally:
                file.close()
        except FileNotFoundError:
            self._access.missing[self._group] = self._path
        except OSError as error:
            self._access.check_readable(error, self._path, BLOCK_BYTES, (self._path, self._group))
            raise


def _place(log: Log, access: SegmentAccess, info: SegmentInfo, start: int | None) -> tuple[str, GroupKey, int, int | None]:
    path = f"{access.directory}/{folder_name(log.topic)}/{segment_name(log.partition, info.number)}"
    return path, log.key, info.end_position, start


def plan_read(log: Log, access: SegmentAccess, low: int, max_bytes: int, for_client: bool) -> ReadJob:
    """Plan a read from index `low`; uses the entries in memory if possible."""
    job = ReadJob(log.memory_slice(low, max_bytes) or [])
    if job.entries or low < log.first_index or low > log.last_index:
        return job
    info = log.durable.segments.find(low, first_index_of)
    if info is not None and low <= info.last_index:
        job.ranges = for_client or access.ranges
        start = _recent(info.recent, low, "first_index")
        job.plan(access, _place(log, access, info, start), Wanted(low, -1, -1, info.last_index + 1, max_bytes))
    return job


def plan_read_at_offset(log: Log, access: SegmentAccess, offset: int, max_bytes: int, joined: bool) -> ReadJob:
    """Plan a read from the DATA entry that contains `offset`; uses the entries in memory if possible."""
    index = log.index_of_offset(offset)
    if index is not None:
        return ReadJob(log.memory_slice(index, max_bytes) or [])
    job = ReadJob([])
    info = log.durable.segments.find(offset, first_offset_of)
    if info is not None and log.start_offset <= offset < log.durable.segments.written_offset:
        job.joined = joined
        start = _recent(info.recent, offset, "base_offset")
        job.plan(access, _place(log, access, info, start), Wanted(-1, offset, -1, info.last_index + 1, max_bytes))
    return job


def plan_read_at_timestamp(log: Log, access: SegmentAccess, timestamp_ms: int) -> ReadJob:
    """Plan a read of the first piece that can contain a record with a timestamp ≥ timestamp_ms; without one, of the entries in memory."""
    for info in log.durable.segments:
        if info.max_timestamp >= timestamp_ms and info.last_index >= log.first_index:
            job = ReadJob([])
            low = log.first_index if info.first_index < log.first_index else -1
            job.plan(access, _place(log, access, info, None), Wanted(low, -1, max(timestamp_ms, 0), info.last_index + 1, 1 << 62))
            return job
    entries = log.memory_entries
    low = max(log.first_index, log.durable.segments.written_index + 1)
    start = bisect_left(entries, low, key=attrgetter("index"))
    return ReadJob(entries[start:])


def plan_start_state(log: Log, access: SegmentAccess, offset: int) -> StartStateReader:
    info = None if log.reset_pending else log.durable.segments.start_at(offset)
    if info is not None and info.first_index >= log.first_index:
        return StartStateReader(access, _place(log, access, info, None)[0], log.key, None)
    pending = [start.state for start in log.starts if start.state.next_offset <= offset]
    return StartStateReader(access, "", log.key, pending[-1] if pending else None)


def lost_segment(log: Log, access: SegmentAccess) -> str:
    missing = access.missing
    path = missing.pop(log.key, "") if missing else ""
    found = parse_segment_name(path.rpartition("/")[2])
    return path if found is not None and any(info.number == found[1] for info in log.durable.segments) else ""


def _recent(recent: list[PieceRecord], wanted: int, name: str) -> int | None:
    """Position of the piece that contains `wanted`, None when it was written before the store was opened."""
    at = bisect_right(recent, wanted, key=attrgetter(name)) - 1
    return recent[at].position if at >= 0 else None
