"""Prepares a checkpoint in steps, so that thousands of logs do not hold the event loop.

First `Capture` takes the states of the state machines, and waits until the logs are flushed as far. Then `Draft` records all logs as they were after
one flush. Loop thread only; both copy everything, because another thread encodes the checkpoint.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from msgspec.structs import replace

from wal.api import AppliedState
from wal.checkpoints.checkpoint import Checkpoint, GroupRecord, Removal, SegmentRecord
from wal.entry import GroupId
from wal.logs.group_log import GroupLog
from wal.segments.durable import trim_runs
from wal.segments.segment_list import row_of

States = dict[GroupLog, tuple[AppliedState, int]]
"""The captured state of each log, and the log's incarnation at that time."""
RaftFiles = dict[GroupId, tuple[int, int, int, str]]
"""Term, vote, first index and quarantine in the human-readable copy of each group's hard state."""
RAFT_FILES_MAX = 32
"""Copies that one checkpoint replaces while the journal is being written. Each takes up to a millisecond, and producers may wait for its end."""
STEP_BYTES = 256 << 10
"""A step captures no further state after so many bytes. Those of all coordinators together could take longer than an election timeout."""
DELETED_BURST, DELETED_EVERY_MS = 20, 3_000
"""Checkpoints for deleted groups: so many may follow each other at once, further ones keep this distance. Each delays records a little."""


class Capture:
    """Use: `step` until it returns True, then wait for `is_flushed`."""

    __slots__ = ("_left", "_unflushed", "states")

    def __init__(self, logs: Iterable[GroupLog]) -> None:
        self._left = list(logs)
        self._unflushed: list[GroupLog] = []
        self.states: States = {}

    def step(self, count: int) -> bool:
        """Look at `count` logs, and capture the states that have changed since the last checkpoint. Returns whether no log is left."""
        captured_bytes = 0
        for _ in range(count):
            if not self._left or captured_bytes >= STEP_BYTES:
                break
            log = self._left.pop()
            if log.capture_state is not None and log.captured_commit != log.committed_index and not log.deleted:
                state = log.capture_state()
                log.captured_commit = log.committed_index if state is None else state.index  # it may still be applying committed entries
                if state is not None:
                    self.states[log] = (state, log.incarnation)
                    self._unflushed.append(log)
                    captured_bytes += len(state.data)
        return not self._left

    def again(self, log: GroupLog) -> None:
        """Capture the state of `log` once more: it has changed without a new entry."""
        self._left.append(log)

    def is_flushed(self) -> bool:
        """Whether every log is flushed up to the index of its state."""
        while self._unflushed:
            log = self._unflushed[-1]
            state, incarnation = self.states[log]
            if log.incarnation == incarnation and (state.index > log.flushed_index or log.reset_pending):
                return False
            self._unflushed.pop()
        return True


class Draft:
    """Use: `step` until it returns True, then write `checkpoint()`, then call `written`.

    Invariant: each log is recorded as it was when the draft began. Until the last step, the store calls `record` before it changes `log.durable`, and
    it neither writes segments nor removes files.

    `sealed`: the sealed segments of each group. `raft_files`: records whose human-readable copies are replaced. `postponed`: further copies are
    out of date. `obsolete`: segments that can be removed once the checkpoint is durable.
    """

    __slots__ = (
        "_gone",
        "_head",
        "_left",
        "_logs",
        "_raft_files_max",
        "_raft_written",
        "_records",
        "_replay",
        "_rewritten",
        "_states",
        "obsolete",
        "postponed",
        "raft_files",
        "sealed",
    )

    def __init__(self, head: Checkpoint, logs: list[GroupLog], states: States, raft_written: RaftFiles, at_rest: bool) -> None:
        """`head`: the checkpoint without its groups. `raft_written` is updated. `at_rest`: nothing is being written to the journal."""
        self._raft_files_max = len(logs) if at_rest else RAFT_FILES_MAX
        self.postponed = False
        self._head = head
        self._logs = logs
        self._states = states
        self._raft_written = raft_written
        self._left = set(logs)
        self._records: list[GroupRecord] = []
        self._replay = head.generation
        self._rewritten: list[tuple[GroupLog, int, int]] = []  # (log, incarnation, rewritten offset)
        self._gone: list[tuple[GroupLog, set[int]]] = []  # (log, numbers of its obsolete segments)
        self.sealed: dict[bytes, bytes] = {}
        self.raft_files: list[GroupRecord] = []
        self.obsolete: list[Removal] = []

    def step(self, count: int) -> bool:
        """Record the next `count` logs. Returns whether no log is left."""
        logs = self._logs[:count]
        del self._logs[:count]
        for log in logs:
            self.record(log)
        return not self._logs

    def record(self, log: GroupLog) -> None:
        """Add `log` as it is now, unless it is recorded already or was created after the draft began."""
        if log not in self._left:
            return
        self._left.remove(log)
        self._take_state(log)
        durable = log.durable
        if not durable.exists:
            return
        record, segments = record_of(log, self.obsolete), durable.segments
        self._records.append(record)
        self._replay = min(self._replay, durable.needed_generation() or self._replay)
        if segments.sealed.rows:
            self.sealed[log.group_id] = segments.sealed.rows
        if (offset := segments.rewritten_offset()) != log.rewritten_offset:
            self._rewritten.append((log, log.incarnation, offset))
        if segments.obsolete:
            self._gone.append((log, set(segments.obsolete)))
        hard_state = (record.term, record.vote, record.first_index, record.quarantined)
        if self._raft_written.get(log.group_id) == hard_state:
            return
        if len(self.raft_files) < self._raft_files_max:
            self._raft_written[log.group_id] = hard_state
            self.raft_files.append(record)
        else:
            self.postponed = True

    def _take_state(self, log: GroupLog) -> None:
        """Use the captured state if the log is flushed up to it. Otherwise the log keeps its earlier state."""
        captured = self._states.get(log)
        if captured is None:
            return
        state, incarnation = captured
        is_skipped = log.durable.applied is not None and state.index < log.durable.applied.index  # see `WriteBehind.plan_releasing`
        if log.incarnation == incarnation and state.index <= log.flushed_index and not log.reset_pending and not is_skipped:
            log.durable.applied = state
            log.applied_floor = max(log.applied_floor, state.index)
            log.advance_start()
        else:
            log.captured_commit = -1

    def checkpoint(self) -> Checkpoint:
        return replace(self._head, replay_generation=self._replay, groups=self._records, removals=self._head.removals + self.obsolete)

    def written(self) -> None:
        """The checkpoint is durable."""
        for log, incarnation, offset in self._rewritten:
            if log.incarnation == incarnation:
                log.rewritten_offset = offset
        for log, numbers in self._gone:
            segments = log.durable.segments
            segments.obsolete = [number for number in segments.obsolete if number not in numbers]


class Checkpoints:
    """Prepares the checkpoints of a store, one at a time.

    `wanted`: one was requested since the last one began. `waiting`: the last step could do nothing before the next flush. `draft`, `postponed`: see
    `Draft`. `deleted`: groups whose deletion is not in both checkpoints on disk, with the number of its flush. They would return if that flush or
    the newer checkpoint got damaged. `_flush_number`: that of the last checkpoint written in this run.
    """

    __slots__ = (
        "_burst_used_ms",
        "_capture",
        "_deleted_after_ms",
        "_deleting",
        "_flush_number",
        "_logs",
        "_step",
        "deleted",
        "draft",
        "postponed",
        "raft_written",
        "sequence",
        "waiting",
        "wanted",
    )

    def __init__(self, logs: Mapping[GroupId, GroupLog], deleting: Mapping[GroupLog, None], groups_per_step: int) -> None:
        """`deleting`: deleted logs whose deletion is not flushed yet."""
        self._logs = logs
        self._deleting = deleting
        self._step = groups_per_step
        self._capture: Capture | None = None
        self._deleted_after_ms = 0
        self._burst_used_ms = 0  # when the whole burst is available again
        self._flush_number = -1
        self.deleted: dict[GroupId, int] = {}
        self.draft: Draft | None = None
        self.postponed = False
        self.raft_written: RaftFiles = {}
        self.sequence = 0
        self.wanted = False
        self.waiting = False

    @property
    def begun(self) -> bool:
        return self._capture is not None or self.draft is not None

    @property
    def due(self) -> bool:
        return self.wanted or self._capture is not None or self.draft is not None

    def step(self, head: Callable[[int], Checkpoint], wait: bool, at_rest: bool) -> Draft | None:
        """Do the next step; the last one returns the draft. `head(sequence)`, `at_rest`: see `Draft`. `wait`: until the captured states can be
        used."""
        self.waiting = False
        if self.draft is None:
            if self._capture is None:
                self._capture, self.wanted = Capture(self._logs.values()), False
            if not self._capture.step(self._step):
                return None
            if wait and not self._capture.is_flushed():
                self.waiting = True
                return None
            self.sequence += 1
            first = replace(head(self.sequence), deleted=list(self._deleted_since_last()))
            self.draft = Draft(first, [*self._deleting, *self._logs.values()], self._capture.states, self.raft_written, at_rest)
            self._capture = None
        if not self.draft.step(self._step):
            return None
        draft, self.draft = self.draft, None
        self.postponed = draft.postponed
        self.wanted |= at_rest and draft.postponed
        return draft

    def rewritten(self, log: GroupLog) -> None:
        """A compaction has changed the state without a new entry. The older state does not fit the new segment."""
        log.captured_commit = -1
        if self._capture is not None:
            self._capture.again(log)
        self.wanted = True

    def group_deleted(self, group: GroupId, flush_number: int) -> None:
        self.raft_written.pop(group, None)
        self.deleted[group] = flush_number

    def want_for_deleted(self, now_ms: int) -> None:
        """Request a checkpoint for `deleted`. Its cost grows with the number of groups, so two are at least a second apart per thousand."""
        if not self.due and now_ms >= self._deleted_after_ms:
            self._burst_used_ms = max(self._burst_used_ms, now_ms) + DELETED_EVERY_MS
            self._deleted_after_ms = max(now_ms + len(self._logs) // 1000 * 1000, self._burst_used_ms - (DELETED_BURST - 1) * DELETED_EVERY_MS)
            self.wanted = True

    def written(self, checkpoint: Checkpoint) -> None:
        self.deleted = self._deleted_since_last()  # the others are in both checkpoints now
        self._flush_number = checkpoint.flush_number

    def _deleted_since_last(self) -> dict[GroupId, int]:
        return {group: number for group, number in self.deleted.items() if number > self._flush_number}

    def failed(self) -> None:
        self.wanted = True
        self.raft_written.clear()  # some of the human-readable copies may be missing


def record_of(log: GroupLog, obsolete: list[Removal]) -> GroupRecord:
    """Checkpoint record of `log`, without its sealed segments. Those that are no longer needed are added to `obsolete`."""
    durable = log.durable
    segments = durable.segments
    applied = durable.applied
    durable.advance_start()
    first = durable.first_index
    if durable.needs_state:
        first = min(first, (applied.index if applied is not None else 0) + 1)
    segments.drop_before(first)
    trim_runs(durable.runs, min(first, segments.written_index + 1))
    if segments.obsolete:
        obsolete.append(Removal(log.topic, log.key[0], log.partition, list(segments.obsolete), False))
    written = segments.written_index
    configurations = [found for at, found in enumerate(durable.configurations) if at == 0 or found[0] <= written]
    return GroupRecord(
        topic=log.topic,
        topic_id=log.key[0],
        partition=log.partition,
        segments=[] if segments.active is None else [SegmentRecord(*row_of(segments.active))],
        next_number=segments.numbers.next,
        written_index=written,
        written_term=segments.written_term,
        written_offset=segments.written_offset,
        runs=list(durable.runs),
        last_index=durable.last_index,
        last_term=durable.last_term,
        term=durable.hard_state.term,
        vote=durable.hard_state.vote,
        configurations=configurations,
        first_index=first,
        start_offset=durable.start_offset,
        needs_state=durable.needs_state,
        quarantined=durable.quarantined,
        applied=None if applied is None else (applied.index, applied.data),
        begin=durable.begin,
    )
