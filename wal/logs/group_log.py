"""Log of one group in memory; implements `wal.api.GroupLog`.

Owns the entries in memory, the frames staged for the next flush, and the cursors. Loop thread only, no I/O. `DurableLog` owns the state on disk.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Protocol

from chronik._base.errors import check
from wal.api import READ_ENTRIES_MAX, AppliedState, HardState, Sealed, SegmentSummary, StartState
from wal.entry import Entry, EntryKind, GroupId
from wal.frame import HAS_STATE_FLAG, HEADER_BYTES, NEEDS_STATE_FLAG, Control, Copy, FrameKind, Item, pack_created, state_frame
from wal.logs.early import EarlyPiece
from wal.segments.durable import DurableLog, keep_last_base, run_term, trim_runs, truncate_runs
from wal.segments.read_job import (
    ReadJob,
    SegmentAccess,
    StartStateReader,
    lost_segment,
    plan_read,
    plan_read_at_offset,
    plan_read_at_timestamp,
    plan_start_state,
)
from wal.segments.rolling import PendingStart, summarize
from wal.segments.segment import GroupKey, SegmentInfo

_index_of = attrgetter("index")
_offset_of = attrgetter("base_offset")


class Owner(Protocol):
    """The parts of the store that a log uses."""

    access: SegmentAccess
    entry_bytes_max: int
    memory_bytes: int
    memory_entries: int
    piece_bytes: int
    wall_ms: Callable[[], int]

    def stage(self, log: GroupLog) -> None:
        """Add `log` to the next flush."""

    def queue_write_behind(self, log: GroupLog) -> None:
        """Queue `log` for write-behind: it has enough committed, flushed entries for a piece."""

    def sealed(self, log: GroupLog) -> Sealed: ...

    def quarantine_changed(self, log: GroupLog) -> None: ...


class GroupLog:
    """See `wal.api.GroupLog`. Cursors besides those:

    `_entries`: entries in memory, consecutive, up to last_index. Invariant: all entries above `durable.segments.written_index` are there,
    unless a snapshot was installed and is not flushed yet.
    `_range_index`: no range in `_entries` ends above it, so from there on each index has a place of its own (`_place`).
    `flight_index`: highest entry of the running flush, lowered by truncation, 0 for none. Invariant: flushed_index rises only to it, so that a late
    fsync never counts for an index that was truncated and rewritten.
    `writable_index`: entries up to it are committed and flushed; `writable_bytes` of those are not in segments. Invariant: written_index ≤
    writable_index.
    `starts`: segments that were requested and are not written yet, ascending. `taken_index`: last entry that is in a segment or in a running
    write-behind job; no new segment can begin before its end.
    `early`: pieces after the valid end of the active segment, ascending. Those up to `early_index` can still become part of it. Invariant: while
    there are any, write-behind plans no write to this log's segments. `named_segment`: one whose name a flush has made durable.
    `applied_floor`: the state machine has applied at least this index. Invariant: first_index ≤ applied_floor + 1 after `release`.
    `incarnation`: incremented when the log is replaced by a snapshot or deleted, so that jobs planned before can be recognised.
    `reset_pending`: from then until that is flushed, `durable` describes the log before.
    `is_staged`, `is_queued`: waits for the next flush, for write-behind. `copied_generation`: entries in journal files up to this generation were
    staged again. `captured_commit`: how far the state was when it was captured last. It is captured again if more is committed now.
    """

    __slots__ = (
        "_entries",
        "_owner",
        "_range_index",
        "_runs",
        "applied_floor",
        "applied_index",
        "applied_state",
        "capture_state",
        "captured_commit",
        "committed_index",
        "configurations",
        "copied_generation",
        "created_ms",
        "delete_delay_ms",
        "deleted",
        "durable",
        "early",
        "early_index",
        "first_index",
        "flight_index",
        "flushed_index",
        "group_id",
        "hard_state",
        "hard_state_staged",
        "incarnation",
        "is_queued",
        "is_staged",
        "key",
        "last_index",
        "last_term",
        "named_segment",
        "next_offset",
        "partition",
        "quarantined",
        "reset_pending",
        "rewritten_offset",
        "segment_bytes",
        "staged",
        "start_offset",
        "starts",
        "taken_index",
        "topic",
        "writable_bytes",
        "writable_index",
    )

    def __init__(self, owner: Owner, group_id: GroupId, topic: str) -> None:
        self._owner = owner
        self.group_id = group_id
        self.topic = topic
        self.key: GroupKey = (group_id[:16], int.from_bytes(group_id[16:], "big"))
        self.partition = self.key[1]
        self.first_index = 1
        self.last_index = 0
        self.last_term = 0
        self.flushed_index = 0
        self.committed_index = 0
        self.next_offset = 0
        self.start_offset = 0
        self.hard_state = HardState(0, 0)
        self.quarantined = ""
        self.configurations: list[tuple[int, bytes]] = []
        self.applied_state: AppliedState | None = None
        self.capture_state: Callable[[], AppliedState | None] | None = None
        self.captured_commit = -1
        self._entries: list[Entry] = []
        self._range_index = 0
        self._runs: list[tuple[int, int, int]] = []
        self.staged: list[Item] = []
        self.hard_state_staged = False
        self.is_staged = False
        self.flight_index = 0
        self.durable = DurableLog()
        self.writable_index = 0
        self.writable_bytes = 0
        self.is_queued = False
        self.reset_pending = False
        self.incarnation = 0
        self.copied_generation = 0
        self.deleted = False
        self.starts: list[PendingStart] = []
        self.taken_index = 0
        self.early: list[EarlyPiece] = []
        self.early_index = self.named_segment = self.segment_bytes = 0
        self.applied_floor = 0
        self.applied_index = 0
        self.delete_delay_ms = 0
        self.rewritten_offset = 0
        self.created_ms = owner.wall_ms()  # when the first segment began, unless it has a state

    # Create and recover

    def create(self, configuration: bytes) -> None:
        """Start an empty log with its first voters; staged."""
        self.configurations = [(0, configuration)]
        self.durable.configurations = [(0, configuration)]
        self.stage(Control(FrameKind.GROUP_CREATED, payload=pack_created(self.topic, configuration)))

    def recover(self, durable: DurableLog, entries: list[Entry]) -> None:
        """Start with the recovered state `durable` and with `entries`, those that are in no segment."""
        segments = durable.segments
        self.durable = durable
        self.hard_state = durable.hard_state
        self.quarantined = durable.quarantined
        self.first_index = durable.first_index
        self.start_offset = durable.start_offset
        self.configurations = list(durable.configurations)
        self.applied_state = durable.applied
        self._runs = list(durable.runs)
        self._entries = entries
        self._range_index = max([entry.index for entry in entries if entry.merged], default=0)
        self.last_index = self.flushed_index = durable.last_index
        self.last_term = durable.last_term
        self.writable_index = segments.written_index
        self.taken_index = segments.written_index
        self.rewritten_offset = segments.rewritten_offset()
        self.applied_floor = durable.applied.index if durable.applied is not None else 0
        self.committed_index = max(segments.written_index, self.applied_floor)
        self.next_offset = entries[-1].base_offset + entries[-1].record_count if entries else segments.written_offset
        self._owner.memory_bytes += sum(entry.size for entry in entries)
        self._owner.memory_entries += len(entries)
        self.advance_writable()
        if durable.begin is not None:
            self.starts = [PendingStart(durable.begin, self._owner.wall_ms())]
            if not self.is_queued:
                self._owner.queue_write_behind(self)

    # Changes

    def append(self, entries: Sequence[Entry]) -> None:
        index, term, offset, size = self.last_index, self.last_term, self.next_offset, 0
        runs = self._runs
        size_max = self._owner.entry_bytes_max
        for entry in entries:
            index += 1
            if entry.index - entry.merged != index or entry.term < term or entry.base_offset != offset or entry.size > size_max:
                self._refuse(entry, index, term, offset)
            if entry.term != term or not runs:
                term = entry.term
                runs.append((term, index, offset))
            if entry.kind == EntryKind.CONFIGURATION:
                self.configurations.append((index, entry.payload()))
            if entry.merged:
                index = self._range_index = entry.index
            offset += entry.record_count
            size += entry.size
        self._entries.extend(entries)
        self.last_index, self.last_term, self.next_offset = index, term, offset
        self._owner.memory_bytes += size
        self._owner.memory_entries += len(entries)
        self.staged.extend(entries)
        if not self.is_staged:
            self._owner.stage(self)

    def truncate_suffix(self, index: int) -> None:
        if index > self.last_index:
            return
        check(
            index > self.committed_index,
            f"{self.topic}/{self.partition}: truncation at {index} would remove committed entries (committed up to {self.committed_index})",
        )
        keep = self._place(index)
        removed = self._entries[keep:]
        check(removed[0].index - removed[0].merged == index, f"{self.topic}/{self.partition}: truncation at {index} is inside of {removed[0]!r}")
        self.next_offset = removed[0].base_offset
        del self._entries[keep:]
        self._uncount(removed)
        self.last_index = index - 1
        truncate_runs(self._runs, index)
        while self.configurations and self.configurations[-1][0] >= index:
            self.configurations.pop()
        self.last_term = run_term(self._runs, index - 1)
        self.flushed_index = min(self.flushed_index, index - 1)
        self.flight_index = min(self.flight_index, index - 1)
        self.early_index = min(self.early_index, index - 1)
        if self.early:
            self._owner.queue_write_behind(self)
        self.staged = [item for item in self.staged if item_index(item) < index]
        self.stage(Control(FrameKind.TRUNCATE_SUFFIX, self.last_term, index))

    def truncate_prefix(self, index: int, offset: int) -> None:
        index = max(index, self.first_index)
        offset = max(offset, self.start_offset)
        check(index <= self.committed_index + 1, f"{self.topic}/{self.partition}: log start {index} is above the committed {self.committed_index}")
        if index == self.first_index and offset == self.start_offset:
            return
        self.first_index = index
        self.start_offset = offset
        trim_runs(self._runs, index)
        keep_last_base(self.configurations, index)
        flags = NEEDS_STATE_FLAG if self.capture_state is not None else 0
        self.stage(Control(FrameKind.LOG_START, 0, index, offset, flags=flags))

    def start_segment(self, state: AppliedState) -> bool:
        index = state.index
        check(
            index <= self.committed_index, f"{self.topic}/{self.partition}: a segment cannot begin after {index}: {self.committed_index} is committed"
        )
        term = self.term(index)
        self.applied_floor = max(self.applied_floor, index)
        if term is None or index < max(self.taken_index, self.starts[-1].state.index if self.starts else 0):
            return False
        if self.starts and self.starts[-1].state.index == index:
            return True
        active = None if self.reset_pending else self.durable.segments.active
        if active is not None and active.state_bytes and active.first_index == index + 1:
            return True  # it begins there already, and is empty
        after = self._place(index + 1)
        next_offset = self._entries[after].base_offset if after < len(self._entries) else self.next_offset
        configuration = next((payload for found, payload in reversed(self.configurations) if found <= index), None)
        if configuration is None:
            return False  # recovery has kept older entries than the configuration, until the state machine has applied them
        start = StartState(index, term, next_offset, configuration, state.data)
        self.starts.append(PendingStart(start, self._owner.wall_ms()))
        if self.reset_pending:
            self._flush_with_snapshot(start)
        if not self.is_queued and self.has_piece():
            self._owner.queue_write_behind(self)
        return True

    def _flush_with_snapshot(self, start: StartState) -> None:
        """Add the state to the staged frame of the snapshot that was just installed: without it, the log cannot be used after a crash."""
        for item in self.staged:
            if type(item) is Control and item.kind == FrameKind.SNAPSHOT_INSTALLED and item.index == start.index and not item.flags:
                item.payload, item.flags = state_frame(start).payload, HAS_STATE_FLAG

    def release(self, offset: int) -> None:
        check(
            offset <= self.next_offset,
            f"{self.topic}/{self.partition}: records up to {offset} cannot be released: the log ends at {self.next_offset}",
        )
        if offset > self.start_offset:
            self.start_offset = offset
            self.stage(Control(FrameKind.LOG_START, 0, 0, offset, flags=NEEDS_STATE_FLAG))
            self.advance_start()

    def advance_start(self) -> None:
        """Raise first_index to the last segment with a state that begins at or before start_offset and is applied."""
        if self.reset_pending:
            return
        start = self.durable.segments.start_at(self.start_offset)
        if start is not None and self.first_index < start.first_index <= self.applied_floor + 1:
            self.first_index = start.first_index
            trim_runs(self._runs, self.first_index)
            keep_last_base(self.configurations, self.first_index)

    def install_snapshot(self, index: int, term: int, next_offset: int, configuration: bytes) -> None:
        self.drop_memory()
        self.staged = [item for item in self.staged if type(item) is Control and item.kind in (FrameKind.GROUP_CREATED, FrameKind.QUARANTINED)]
        self.first_index = index + 1
        self.last_index = self.committed_index = index
        self.flushed_index = min(self.flushed_index, index)
        self.last_term = term
        self.next_offset = self.start_offset = next_offset
        self.configurations = [(index, configuration)]
        self._runs = [(term, index, next_offset)] if index else []
        self.applied_state = None
        self.applied_floor = index
        self.stage(Control(FrameKind.SNAPSHOT_INSTALLED, term, index, next_offset, configuration))

    def segments(self) -> Sequence[SegmentSummary]:
        return self._summarize(self.durable.segments.all())

    def active_segment(self) -> SegmentSummary:
        active = self.durable.segments.active
        return self._summarize([] if active is None else [active])[-1]

    def _summarize(self, infos: Sequence[SegmentInfo]) -> Sequence[SegmentSummary]:
        segments = self.durable.segments
        if self.reset_pending:
            infos, written, offset = [], self._memory_first() - 1, self.start_offset
        else:
            written, offset = segments.written_index, segments.written_offset
        entries = self.between(written + 1, self.committed_index)
        number = segments.coming or segments.numbers.next
        first = SegmentSummary(number, written + 1, offset, offset, size_bytes=0, max_timestamp=-1, created_ms=self.created_ms, state_bytes=0)
        return summarize(infos, first, self.starts, entries)

    def controls_staged(self) -> bool:
        return any(type(item) is Control for item in self.staged)

    def save_hard_state(self, term: int, vote: int) -> None:
        state = HardState(term, vote)
        if state == self.hard_state:
            return
        check(
            term > self.hard_state.term or (term == self.hard_state.term and self.hard_state.vote == 0),
            f"{self.topic}/{self.partition}: hard state would go back from {self.hard_state} to {state}",
        )
        self.hard_state = state
        self.hard_state_staged = True
        if not self.is_staged:
            self._owner.stage(self)

    def advance_commit(self, index: int) -> None:
        if index <= self.committed_index:
            return
        if index > self.last_index:
            check(False, f"{self.topic}/{self.partition}: commit {index} is beyond the end {self.last_index}")
        self.committed_index = index
        self.advance_writable()

    def quarantine(self, reason: str) -> None:
        """See `wal.api.GroupLog`. The staged frame contains the end of the log: recovery can trust the entries up to there."""
        if reason == self.quarantined:
            return
        self.quarantined = reason
        self._owner.quarantine_changed(self)
        self.stage(Control(FrameKind.QUARANTINED, self.last_term, self.last_index, self.next_offset, reason.encode()))

    # Reading

    def term(self, index: int) -> int | None:
        if index == self.last_index:
            return self.last_term
        if index > self.last_index or index < self.first_index - 1:
            return None
        return run_term(self._runs, index)

    def term_runs(self) -> Sequence[tuple[int, int, int]]:
        return self._runs

    def memory_slice(self, low: int, max_bytes: int) -> list[Entry] | None:
        if low > self.last_index:
            return []
        entries = self._entries
        start = low - (self.last_index + 1 - len(entries)) if low >= self._range_index else self._place(low)
        if start < 0 or low < self.first_index:
            return None
        stop = start + 1
        size = entries[start].size
        count = min(len(entries), start + READ_ENTRIES_MAX)
        while stop < count:
            size += entries[stop].size
            if size > max_bytes:
                break
            stop += 1
        return entries[start:stop]

    def index_of_offset(self, offset: int) -> int | None:
        entries = self._entries
        at = bisect_right(entries, offset, key=_offset_of) - 1
        if at < 0:
            return None
        entry = entries[at]
        if offset >= entry.base_offset + entry.record_count or entry.index < self.first_index:
            return None
        return entry.index

    def lost_segment(self) -> str:
        return lost_segment(self, self._owner.access)

    @property
    def sealed(self) -> Sealed:
        return self._owner.sealed(self)

    def read_job(self, low: int, max_bytes: int, for_client: bool = False) -> ReadJob:
        return plan_read(self, self._owner.access, low, max_bytes, for_client)

    def read_job_at_offset(self, offset: int, max_bytes: int, joined: bool = False) -> ReadJob:
        return plan_read_at_offset(self, self._owner.access, offset, max_bytes, joined)

    def read_job_at_timestamp(self, timestamp_ms: int) -> ReadJob:
        return plan_read_at_timestamp(self, self._owner.access, timestamp_ms)

    def start_state_job(self, offset: int = 0) -> StartStateReader:
        return plan_start_state(self, self._owner.access, max(offset, self.start_offset))

    @property
    def memory_entries(self) -> list[Entry]:
        """Entries in memory; the caller must not change the list."""
        return self._entries

    # For the store

    @property
    def size_bytes(self) -> int:
        """Bytes of the segments, and of the entries that are not in them yet."""
        counted = 0 if self.reset_pending else max(self._place(self.writable_index + 1), 0)
        return self.durable.segments.size_bytes() + self.writable_bytes + sum(entry.size for entry in self._entries[counted:])

    def advance_flushed(self) -> None:
        """Advance flushed_index after a completed flush."""
        if self.flight_index > self.flushed_index:
            self.flushed_index = self.flight_index
            self.advance_writable()
        self.flight_index = 0

    def advance_writable(self) -> None:
        """Advance writable_index to the last committed and flushed entry."""
        limit = min(self.committed_index, self.flushed_index)
        index = self.writable_index
        if limit <= index or self.reset_pending:
            return
        entries = self._entries
        base = self.last_index + 1 - len(entries)
        start, stop = index + 1 - base, limit + 1 - base
        if index < self._range_index:
            start, stop = self._place(index + 1), self._place(limit + 1)
            limit = entries[stop - 1].index if stop > start else index  # a range is written as a whole
        size = self.writable_bytes
        for at in range(start, stop):
            size += entries[at].size
        self.writable_index = limit
        self.writable_bytes = size
        if not self.is_queued and (size >= self._owner.piece_bytes or (self.starts and self.has_piece())):
            self._owner.queue_write_behind(self)

    @property
    def has_writable(self) -> bool:
        """Whether committed, flushed entries are in no segment yet."""
        return self.writable_index > self.durable.segments.written_index

    def has_piece(self) -> bool:
        """Whether there is anything to write: entries, or a new segment."""
        written = self.durable.segments.written_index
        return not self.reset_pending and (self.writable_index > written or self.due_start() is not None)

    def awaits_start(self) -> bool:
        """Whether the active segment should end among writable entries that are not applied yet. Once they are written, it cannot."""
        if not self.segment_bytes or self.starts or self.applied_index >= self.writable_index:
            return False
        active = self.durable.segments.active
        written_bytes = 0 if active is None else active.end_position - active.state_bytes
        frame_bytes = HEADER_BYTES * (self.writable_index - self.durable.segments.written_index)
        return written_bytes + self.writable_bytes + frame_bytes > self.segment_bytes

    def early_limit(self) -> int:
        """Early pieces that end after this index have to be withdrawn."""
        if self.quarantined:
            return 0
        return min(self.early_index, self.starts[0].state.index) if self.starts else self.early_index

    def early_is_void(self) -> bool:
        """Whether some early piece has to be withdrawn."""
        return bool(self.early) and self.early[-1].task.entries[-1].index > self.early_limit()

    def due_start(self) -> PendingStart | None:
        """The segment to begin now, because all entries before it are written."""
        starts = self.starts
        return starts[0] if starts and not self.reset_pending and starts[0].state.index == self.durable.segments.written_index else None

    def released_start(self) -> StartState | None:
        """The state of the last requested segment before which all entries are flushed, and all records are durably deleted."""
        if self.reset_pending:
            return None
        for start in reversed(self.starts):
            state = start.state
            if state.index > self.writable_index or state.next_offset > self.durable.start_offset:
                continue
            is_due = state.index == self.durable.segments.written_index
            if is_due or self._entries[self._place(state.index)].index == state.index:  # a range is never split
                return state
        return None

    def writable_entries(self, max_bytes: int) -> list[Entry]:
        """Entries for the next piece: up to `max_bytes`, at least one if any is writable."""
        start = self._place(self.durable.segments.written_index + 1)
        stop = self._place(min(self.writable_index, self.starts[0].state.index if self.starts else self.writable_index) + 1)
        size = 0
        entries = self._entries
        for at in range(start, stop):
            size += entries[at].size
            if size > max_bytes and at > start:
                return entries[start:at]
        return entries[start:stop]

    def between(self, first: int, last: int) -> list[Entry]:
        """The entries from index `first` to `last`, which must be in memory."""
        if first < self._range_index:
            return self._entries[self._place(first) : self._place(last + 1)]
        base = self.last_index + 1 - len(self._entries)
        return self._entries[first - base : last + 1 - base]

    def stage_copies(self, entries: list[Entry], generation: int) -> None:
        """Stage `entries` again, because they are only in journal generations ≤ `generation`."""
        self.copied_generation = generation
        self.staged[:0] = [Copy(entry) for entry in entries]
        if not self.is_staged:
            self._owner.stage(self)

    def evict(self, index: int) -> None:
        """Drop entries ≤ index from memory, as far as they are in segments."""
        count = self._place(min(index, self.durable.segments.written_index) + 1)
        if count > 0 and not self.reset_pending:
            del self._entries[:count]

    def _uncount(self, entries: list[Entry]) -> None:
        self._owner.memory_bytes -= sum(entry.size for entry in entries)
        self._owner.memory_entries -= len(entries)

    def drop_memory(self) -> None:
        """Drop all entries from memory, because the log is replaced or deleted."""
        first_unwritten = 0 if self.reset_pending else max(0, self._place(self.durable.segments.written_index + 1))
        self._uncount(self._entries[first_unwritten:])
        self._entries = []
        self._range_index = 0
        self.starts = []
        self.early = []
        self.taken_index = self.rewritten_offset = 0
        self.flight_index = 0
        self.writable_bytes = 0
        self.hard_state_staged = self.hard_state_staged and not self.deleted
        self.reset_pending = True
        self.incarnation += 1

    def reset_flushed(self) -> None:
        """The installed snapshot is durable: from now on, entries after it can be written behind."""
        self.reset_pending = False
        self.taken_index = self.writable_index = self.durable.segments.written_index
        self.writable_bytes = 0
        self.flushed_index = max(self.flushed_index, self.writable_index)
        self.advance_writable()
        if self.starts and not self.is_queued:
            self._owner.queue_write_behind(self)

    def _memory_first(self) -> int:
        return self._entries[0].index - self._entries[0].merged if self._entries else self.last_index + 1

    def _place(self, index: int) -> int:
        """Place in `_entries` of the entry or range with `index`; negative if it is no longer in memory."""
        if index >= self._range_index:
            return index - (self.last_index + 1 - len(self._entries))
        return bisect_left(self._entries, index, key=_index_of) if index >= self._memory_first() else -1

    def stage(self, item: Item) -> None:
        self.staged.append(item)
        if not self.is_staged:
            self._owner.stage(self)

    def _refuse(self, entry: Entry, index: int, term: int, offset: int) -> None:
        check(
            False,
            f"{self.topic}/{self.partition}: entry {entry!r} cannot be appended: expected index {index}, term ≥ {term}, offset {offset}, "
            f"size ≤ {self._owner.entry_bytes_max}",
        )


def item_index(item: Item) -> int:
    """Index of an entry or of its copy, 0 for other frames."""
    if type(item) is Entry:
        return item.index
    return item.entry.index if type(item) is Copy else 0
