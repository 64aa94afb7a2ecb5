"""Durable state of one group's log: what recovery would restore after a crash now. Checkpoints are made of it.

`DurableLog` changes only when a flush completes or a piece is written, and applies the same frames that recovery reads. A checkpoint therefore always
equals the journal up to the last completed flush. Loop thread only.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from operator import itemgetter

from wal.api import AppliedState, HardState, StartState
from wal.entry import Buffer, Entry, EntryKind
from wal.frame import HAS_STATE_FLAG, NEEDS_STATE_FLAG, Control, FrameKind, Header, Item, unpack_state
from wal.segments.segment_list import Segments

Configurations = list[tuple[int, bytes]]
_first_index_of = itemgetter(1)


def raise_hard_state(current: HardState, term: int, vote: int) -> HardState:
    """The later of two hard states: terms never decrease, a vote is never withdrawn."""
    if term > current.term:
        return HardState(term, vote)
    if term == current.term and vote:
        return HardState(term, vote)
    return current


class DurableLog:
    """Durable part of a group.

    `exists`: group_created is flushed and group_deleted is not. `last_index`, `last_term`: last flushed entry that no flushed truncation removed.
    `begin`: installed state with which the log begins, until it is in a segment.
    `runs`: (term, first index, first offset) of all entries up to it, ascending.
    `ranges`: (first index, journal generation) of flushed entries that are not in segments, ascending; each range ends where the next one begins.
    Invariant: `ranges` is empty exactly if last_index ≤ segments.written_index.
    """

    __slots__ = (
        "applied",
        "begin",
        "configurations",
        "exists",
        "first_index",
        "hard_state",
        "last_index",
        "last_term",
        "needs_state",
        "quarantined",
        "ranges",
        "runs",
        "segments",
        "start_offset",
    )

    def __init__(self) -> None:
        self.exists = False
        self.applied: AppliedState | None = None  # of the last checkpoint, or installed after it
        self.begin: StartState | None = None
        self.hard_state = HardState(0, 0)
        self.first_index = 1
        self.start_offset = 0
        self.needs_state = False
        self.last_index = 0
        self.last_term = 0
        self.quarantined = ""
        self.configurations: Configurations = []
        self.segments = Segments(0, 0, 0)
        self.runs: list[tuple[int, int, int]] = []
        self.ranges: list[tuple[int, int]] = []

    def add_entries(self, entries: Sequence[Entry], generation: int) -> None:
        """Record that consecutive `entries` were flushed in journal generation `generation`."""
        last = entries[-1]
        if last.index <= self.segments.written_index:
            return
        if not self.ranges or self.ranges[-1][1] != generation:
            self.ranges.append((entries[0].index - entries[0].merged, generation))
        if last.term != self.last_term or not self.runs:
            extend_runs(self.runs, entries)
        self.last_index = last.index
        self.last_term = last.term

    def apply(self, items: Sequence[Item], generation: int) -> None:
        """Apply the frames of this group in a completed flush. Flushes with entries only use the faster `add_entries`."""
        for item in items:
            if type(item) is Entry:
                self.add_entries((item,), generation)
                if item.kind == EntryKind.CONFIGURATION:
                    self.configurations.append((item.index, item.payload()))
            elif type(item) is Control:
                self._apply_control(item)
            else:
                self._move(item.entry, generation)  # type: ignore[union-attr]

    def _apply_control(self, item: Control) -> None:
        match item.kind:
            case FrameKind.HARD_STATE:
                self.hard_state = raise_hard_state(self.hard_state, item.term, item.index)
            case FrameKind.TRUNCATE_SUFFIX:
                self.truncate(item.index, item.term)
            case FrameKind.LOG_START:
                self.first_index = max(self.first_index, item.index)
                self.start_offset = max(self.start_offset, item.base_offset)
                self.needs_state = bool(item.flags & NEEDS_STATE_FLAG)
                keep_last_base(self.configurations, self.first_index)
            case FrameKind.SNAPSHOT_INSTALLED:
                self.install(item, item.payload)
                self.segments.obsolete.sort()
            case FrameKind.QUARANTINED:
                self.quarantined = item.payload.decode()
            case FrameKind.GROUP_CREATED:
                self.exists = True
            case FrameKind.GROUP_DELETED:
                self.exists = False
                self.ranges.clear()
            case _:
                pass

    def install(self, frame: Control | Header, payload: Buffer) -> None:
        """Apply a snapshot_installed frame: the log begins anew after its index."""
        index, term, next_offset = frame.index, frame.term, frame.base_offset
        self.begin = unpack_state(frame, payload) if frame.flags & HAS_STATE_FLAG else None
        self.applied = AppliedState(index, self.begin.data) if self.begin is not None else None
        self.configurations = [(index, self.begin.configuration if self.begin is not None else bytes(payload))]
        self.segments.reset(index, term, next_offset)
        self.ranges.clear()
        self.runs = [(term, index, next_offset)] if index else []
        self.first_index, self.start_offset, self.needs_state = index + 1, next_offset, False
        self.last_index, self.last_term = index, term

    def truncate(self, index: int, term_before: int) -> None:
        """Remove entries ≥ index; `term_before` is the term of entry `index` - 1."""
        if index > self.last_index:
            return
        while self.ranges and self.ranges[-1][0] >= index:
            self.ranges.pop()
        while self.configurations and self.configurations[-1][0] >= index:
            self.configurations.pop()
        truncate_runs(self.runs, index)
        self.last_index = index - 1
        self.last_term = term_before
        self.prune()

    def prune(self) -> None:
        """Drop ranges whose entries are all in segments."""
        written = self.segments.written_index
        if self.last_index <= written:
            self.ranges.clear()
            return
        while len(self.ranges) > 1 and self.ranges[1][0] <= written + 1:
            self.ranges.pop(0)

    def advance_start(self) -> None:
        """Raise first_index to the last segment with a state that begins at or before start_offset. Entries before it are needed only until a
        checkpoint has a later state."""
        start = self.segments.start_at(self.start_offset)
        if start is not None and start.first_index > self.first_index:
            self.first_index = start.first_index
            self.needs_state = True
            keep_last_base(self.configurations, start.first_index)

    def has_released(self) -> bool:
        """Whether a checkpoint would let a segment be deleted."""
        segments = self.segments
        start = segments.start_at(self.start_offset)
        first = max(self.first_index, start.first_index if start is not None else 0)
        return bool(segments.sealed) and segments.sealed[0].last_index < first

    def needed_generation(self) -> int | None:
        """Oldest journal generation that recovery needs for this group's entries."""
        ranges = self.ranges
        if len(ranges) == 1:
            return ranges[0][1]
        return min([generation for _, generation in ranges]) if ranges else None

    def unwritten_ranges(self, generation: int) -> list[tuple[int, int]]:
        """(first, last index) of the entries that are flushed in generations ≤ `generation` and in no segment, ascending."""
        written = self.segments.written_index
        lasts = [first - 1 for first, _ in self.ranges[1:]] + [self.last_index]
        return [(max(first, written + 1), last) for (first, found), last in zip(self.ranges, lasts, strict=False) if found <= generation]

    def _move(self, entry: Entry, generation: int) -> None:
        """Record that `entry` was copied to `generation`."""
        low, index = entry.index - entry.merged, entry.index
        if index <= self.segments.written_index or index > self.last_index or not self.ranges:
            return
        before = [(first, found) for first, found in self.ranges if first < low]
        after = [(first, found) for first, found in self.ranges if first > index]
        covering = self.ranges[len(self.ranges) - len(after) - 1][1]
        if index < self.last_index and (not after or after[0][0] > index + 1):
            after.insert(0, (index + 1, covering))
        if not before or before[-1][1] != generation:
            before.append((low, generation))
        self.ranges = before + after
        self.prune()  # ranges before the copied entry may be in segments by now; nothing else would release their generation


def keep_last_base(configurations: Configurations, first_index: int) -> None:
    """Drop configurations below `first_index`, except the last of them, which is still in force there."""
    while len(configurations) > 1 and configurations[1][0] < first_index:
        configurations.pop(0)


def truncate_runs(runs: list[tuple[int, int, int]], index: int) -> None:
    """Drop runs that begin at or after `index`."""
    while runs and runs[-1][1] >= index:
        runs.pop()


def run_term(runs: list[tuple[int, int, int]], index: int) -> int:
    """Term of the entry at `index`, 0 when the runs begin after it."""
    at = bisect_right(runs, index, key=_first_index_of)
    return runs[at - 1][0] if at else 0


def trim_runs(runs: list[tuple[int, int, int]], first_index: int) -> None:
    """Drop runs that end before entry `first_index` - 1."""
    while len(runs) > 1 and runs[1][1] < first_index:
        runs.pop(0)


def extend_runs(runs: list[tuple[int, int, int]], entries: Sequence[Entry]) -> None:
    """Add the runs of the entries that follow."""
    term = runs[-1][0] if runs else -1
    for entry in entries:
        if entry.term != term:
            term = entry.term
            runs.append((term, entry.index - entry.merged, entry.base_offset))
