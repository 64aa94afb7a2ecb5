"""Interface of the write-ahead log for the layers above. `wal.logs.store.WalStore` and `wal.logs.group_log.GroupLog` implement it.

Thread rules: everything here is called on the loop thread and only touches memory, except `Job.run` and `ReadJob.run`, which block and are
called on a disk thread. A job's `complete` is called on the loop thread after `run` returned. At most one flush job and one background job are out
at a time. A job whose `run` raises is fatal for the process (a failed fsync is never retried) unless the error is `TemporaryError` from a background
job: then `next_background` plans the work again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from wal.entry import Buffer, Entry, GroupId

READ_ENTRIES_MAX: Final = 5_000
"""A read from memory or by offset returns at most this many entries. A limit in bytes alone would allow a million small ones."""


class HardState(NamedTuple):
    """Raft's durable term and vote. `vote` is a replica id, 0 for none."""

    term: int
    vote: int


class Job(Protocol):
    """A piece of blocking disk work."""

    size_bytes: int

    def run(self) -> None: ...

    def complete(self) -> None: ...


class Flush(Job, Protocol):
    """A job that writes and fsyncs the journal."""

    def group_ids(self) -> list[GroupId]:
        """The groups that have frames in this flush."""


class ReadJob(Protocol):
    """A read from segments. After `run`, `entries` holds consecutive entries: at least one, up to the requested bytes; none if they were trimmed.

    `run` raises DamageError when the data is corrupt: the caller quarantines the group. An OSError does not prove corruption: the caller retries
    later.
    """

    entries: list[Entry]

    def run(self) -> None: ...


class AppliedState(NamedTuple):
    """State of a state machine after applying `index`, as opaque bytes. Stored in the checkpoint and returned after a restart."""

    index: int  # type: ignore[assignment]
    data: bytes


class SegmentSummary(NamedTuple):
    """One segment of a log, for retention. The last one of a log is the active one; it includes committed entries that are not on disk yet.

    `first_offset`, `end_offset`: its records, the end exclusive. `max_timestamp`: ms, -1 unknown. `created_ms`: wall time, -1 unknown.
    `state_bytes`: size of the state that it begins with. With 0 it has none, so the log cannot begin with it. A segment may be empty.
    `rewritten_ms`: wall time when all of its entries had been rewritten for the first time, -1 not yet.
    """

    number: int
    first_index: int
    first_offset: int
    end_offset: int
    size_bytes: int
    max_timestamp: int
    created_ms: int
    state_bytes: int
    rewritten_ms: int = -1


class StartState(NamedTuple):
    """State of a group after entry `index`, with which a segment begins. A replica that has it needs no entries up to `index`."""

    index: int  # type: ignore[assignment]
    term: int
    next_offset: int
    configuration: bytes
    data: bytes


class StartStateJob(ReadJob, Protocol):
    """After `run`, `found` is the state with which the log begins. None if there is none: start a segment, and ask again once it is written.

    `entries` is always empty. Errors are those of `ReadJob`.
    """

    found: StartState | None


Visit = Callable[[int, int, Buffer], bool]
"""Receives (base offset, record count, payload) of a data entry. Returns whether the scan goes on."""


class Rewrite(Protocol):
    """Decides what is left of the data entries of segments. Called on the thread of the job."""

    def begin(self, state: bytes) -> None:
        """The new segment begins with this state of the state machine, b"" if it has none."""

    def payload(self, base_offset: int, payload: Buffer) -> Buffer:
        """The new payload of the next data entry: `payload` itself if it stays, b"" if nothing is left."""

    def is_outdated(self, command: Buffer) -> bool:
        """Whether the command entry with this payload can become a no-op."""

    def may_use_reserve(self) -> bool:
        """Whether it also runs on a full disk, because nothing else frees that space."""


class ScanJob(Protocol):
    """Reads sealed segments on a disk thread."""

    def step(self) -> bool:
        """Read a few MiB. Returns whether the scan has ended. Errors are those of `ReadJob`."""

    def order(self) -> bytes:
        """Describe the work, for another process that does it instead of `step` (`wal.segments.rewriting`)."""

    def close(self) -> None:
        """Close the files, also before the end."""


class RewriteJob(Protocol):
    """Writes consecutive sealed segments again, as one."""

    def step(self) -> bool:
        """Do a few MiB of the work on a disk thread. Returns whether it is done. Raises DiskFullError, and the errors of `ReadJob`."""

    def order(self) -> bytes:
        """Describe the work, for another process that does it instead of `step` (`wal.segments.rewriting`)."""

    def check_log(self) -> None:
        """Raise FileNotFoundError when the log was deleted or replaced: its files may belong to another log now."""

    def take(self, result: bytes) -> None:
        """Use what the other process has written. Call this on a disk thread. Errors are those of `ReadJob`."""

    def complete(self, use: bool = True) -> bool:
        """Call this on the loop thread, also after an error. Replaces the segments if anything has changed. False: they stay as they were, because
        `use` is False, the work is not done, or some of their entries were released meanwhile."""


class CheckJob(ReadJob, Protocol):
    """Reads one segment to find damage. Each `run` is a step; repeat it until `ended`. `entries` is always empty.

    `step_bytes`: read by the last step. `next_index`: first entry after the segment. After an OSError, `run` begins again with the segment.
    FileNotFoundError: the log has released the segment, or the file is missing.
    """

    path: str
    next_index: int
    step_bytes: int
    ended: bool

    def close(self) -> None:
        """Close the file, also before the end."""


class Sealed(Protocol):
    """Work on the segments of a log that are complete on disk."""

    def has_gap_frames(self) -> bool:
        """Whether a reader has met gap frames, which a rewrite would now turn into ranges (`wal.gaps`)."""

    def forget_gap_frames(self) -> None:
        """`has_gap_frames` is False until a reader meets some again."""

    def segments(self) -> Sequence[SegmentSummary]: ...

    def seal_active(self) -> None:
        """On a full disk, end the active file where it is, so that it can be rewritten. That borrows the room of one entry from the reserve."""

    def scan_job(self, first_index: int, stop_index: int, visit: Visit) -> ScanJob:
        """Read the sealed segments with entries of [first_index, stop_index) only. Skips entries without a payload."""

    def check_job(self, index: int, active: bool = False) -> CheckJob | None:
        """Check the first sealed segment that begins at or after entry `index`; None if there is none. `active`: also the last segment, to which
        nothing may be written meanwhile."""

    def rewrite_job(self, first_index: int, stop_index: int, rewrite: Rewrite, whole: bool = True) -> RewriteJob | None:
        """Write the sealed segments with entries of [first_index, stop_index) only again, as one. None if there are none.

        `whole`: note the time for segments that were not rewritten before, because `rewrite` covers all of their entries.
        """


class GroupLog(Protocol):
    """One group's log. first_index ≤ index ≤ last_index are readable; flushed_index ≤ last_index; committed_index ≤ last_index.

    An empty log has last_index == first_index - 1 (first_index is 1 for a new group, snapshot index + 1 after a snapshot).
    """

    group_id: GroupId
    topic: str
    partition: int
    first_index: int
    last_index: int
    last_term: int
    flushed_index: int  # durable here, and not truncated since
    committed_index: int  # set by advance_commit; entries up to it may be written behind
    next_offset: int  # log end offset, entries that are not flushed included
    start_offset: int  # first offset that exists
    hard_state: HardState  # as last saved, staged or flushed
    quarantined: str  # why, "" when healthy
    configurations: list[tuple[int, bytes]]  # (index, payload) of CONFIGURATION entries and the initial one (index 0 or the snapshot's), ascending
    applied_state: AppliedState | None  # as recovered at open
    incarnation: int  # rises when the log is replaced by a snapshot, or deleted
    rewritten_offset: int  # the segments below have all been rewritten, and the last checkpoint names the new ones
    segment_bytes: int  # size at which the state machine will begin a new segment; 0 unknown
    applied_index: int  # set with segment_bytes; the state machine may still begin a segment after any later entry
    delete_delay_ms: int  # how long the files of released segments are kept
    capture_state: Callable[[], AppliedState | None] | None  # set by the state machine; called on the loop thread for a checkpoint

    @property
    def size_bytes(self) -> int:
        """Size of the log on disk, including entries that are not in segments yet."""

    def controls_staged(self) -> bool:
        """Whether a frame other than an entry (a truncation, a snapshot, …) waits for a flush. Hard states never wait: each flush takes them all."""

    def term(self, index: int) -> int | None:
        """Term of `index` in [first_index - 1, last_index]; None outside. Never reads the disk."""

    def term_runs(self) -> Sequence[tuple[int, int, int]]:
        """All (term, first index, first offset) of the log, ascending: serves OffsetForLeaderEpoch."""

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries after last_index (indexes must be consecutive). They are staged for the next flush and readable at once."""

    def truncate_suffix(self, index: int) -> None:
        """Remove entries ≥ index. Raises InvariantError at or below committed_index."""

    def truncate_prefix(self, index: int, offset: int) -> None:
        """Release entries < index and records < offset. Staged as a log_start frame; the next checkpoint lets their segments be deleted."""

    def start_segment(self, state: AppliedState) -> bool:
        """Begin a new segment after entry `state.index`, which must be committed. The segment starts with `state`, so that the log can begin there.

        The file is written by the next background work, also if no entry follows. Returns False when later entries are in a segment already, or are
        being written: call it again with a newer state.

        After `install_snapshot`, call it with the installed state before the next flush: both become durable together, and recovery returns the state
        as `applied_state`. One above `WalStore.entry_bytes_max` waits for a larger journal file.
        """

    def segments(self) -> Sequence[SegmentSummary]:
        """All segments in order, those included that are requested and not written yet; the last one is the active one. Never reads the disk, but
        visits every segment and every entry that is not written: not for hot paths."""

    def active_segment(self) -> SegmentSummary:
        """The last of `segments`."""

    def release(self, offset: int) -> None:
        """Release records below `offset`. `start_offset` rises to it. `first_index` rises to the last segment with a state that begins at or before
        it, at once or when such a segment is written; the next checkpoint lets the segments before it be deleted."""

    def start_state_job(self, offset: int = 0) -> StartStateJob:
        """Read the state with which the log begins: all that a follower needs before the entries from `first_index` on.

        With a higher `offset` than `start_offset`: the state with which the log would begin after `release(offset)`.
        """

    def install_snapshot(self, index: int, term: int, next_offset: int, configuration: bytes) -> None:
        """Replace the whole log by a snapshot: the next entry is `index` + 1 (staged as snapshot_installed). Index 0 empties the log, so that the
        leader can send it again from the first entry."""

    def save_hard_state(self, term: int, vote: int) -> None: ...

    def advance_commit(self, index: int) -> None: ...

    def quarantine(self, reason: str) -> None:
        """Mark the log as damaged; durable with the next flush. Reason "" removes the mark, once the replica has its entries again.

        A reason that begins with `wal.journal.recovery.VOTE_UNKNOWN` means that a vote may be lost: the replica must rejoin under a new id.
        """

    def memory_slice(self, low: int, max_bytes: int) -> list[Entry] | None:
        """Entries from index `low`: at least one, at most max_bytes of payload; [] after the end; None when `low` is no longer in memory."""

    def index_of_offset(self, offset: int) -> int | None:
        """Index of the DATA entry with base_offset ≤ offset < base_offset + record_count; None if it is not in memory."""

    def lost_segment(self) -> str:
        """To ask after a read: the path of a file that was not there although the log needs it, "" when none is missing. It is damage."""

    @property
    def sealed(self) -> Sealed: ...

    def read_job(self, low: int, max_bytes: int, for_client: bool = False) -> ReadJob:
        """Read entries from index `low`, from segments or from memory. `for_client`: emptied entries as ranges, even if not all nodes know them."""

    def read_job_at_offset(self, offset: int, max_bytes: int, joined: bool = False) -> ReadJob:
        """Read from the DATA entry that contains `offset`.

        `joined`: only the records count. One entry may then have those of several small ones, and entries without records may be missing.
        """

    def read_job_at_timestamp(self, timestamp_ms: int) -> ReadJob:
        """Read the first piece that can contain a record with a timestamp ≥ timestamp_ms, to its end."""


class Cache(Protocol):
    """Entries in memory that can be read from disk again."""

    size_bytes: int

    def shrink(self, size_bytes: int) -> None:
        """Drop the oldest entries until at most `size_bytes` are left."""


class WalStore(Protocol):
    """All logs of one node. One journal, one checkpoint, segments of each partition."""

    groups: dict[GroupId, GroupLog]
    quarantined: dict[GroupId, GroupLog]  # those of `groups` that are marked as damaged
    lost: str  # why groups that were created here may be missing, "" when none is; see `replaced_lost`
    disk_full: bool  # produce must be refused with a retriable error; resets itself when there is space
    space_needed_bytes: int  # free space at which `disk_full` resets
    memory_bytes: int  # payload bytes held for entries that are not in segments yet
    entry_bytes_max: int  # largest payload of an entry
    memory_limit_bytes: int  # producers slow down when memory_bytes exceeds it

    @property
    def cache(self) -> Cache:
        """Entries that are in segments, and kept for readers of the log's end."""

    def missing_space_bytes(self, entry_bytes: int) -> int:
        """Disk space to free before the journal can grow for an entry of this size. Asks the file system only if it has to grow."""

    def has_room_for(self, size_bytes: int, is_essential: bool = False) -> bool:
        """Whether a follower may append records of this size. False only on a full disk, where the rest of the journal is kept for deletions.

        `is_essential`: they are those of a coordinator, and may exceed the memory limit; see `is_journal_full`.
        """

    def is_journal_full(self) -> bool:
        """Whether the disk is full, and the records of coordinators and queues must be refused, too.

        They may exceed the memory limit by a quarter, because other records can have used all of it.
        """

    def overhead_bytes(self) -> int:
        """Memory that the entries of memory_bytes take beside their payload. For small ones it is ten times as much.

        At most twice its limit is reported. After a crash or on a full disk it can be more, and must not use up the budget of readers.
        """

    def memory_is_short(self) -> bool:
        """Whether memory_bytes is above three quarters of its limit. Then entries are written behind even if a group has less than a piece.
        Producers that were paused at the limit continue when this is False again."""

    def create_group(self, group_id: GroupId, topic: str, configuration: bytes) -> GroupLog: ...

    def delete_group(self, group_id: GroupId) -> None: ...

    def replaced_lost(self) -> None:
        """All groups that were missing exist again. `lost` survives restarts until this was called and they are durable."""

    def is_removing(self, group_id: GroupId) -> bool:
        """Whether a deleted group may still have files, or is still in the last checkpoint. No group with this id must be created until then."""

    def removing_topics(self) -> set[bytes]:
        """Ids of the topics with a group for which `is_removing` is true."""

    @property
    def flushed_number(self) -> int:
        """The number of the last completed flush. It continues after a restart, and decreases only if the journal has lost flushes."""

    def has_staged(self) -> bool: ...

    def note_idle(self) -> None:
        """Request a seal block; call it when nothing was flushed for about 200 ms. Unless the journal is sealed already, `has_staged` becomes true.

        After a seal block, recovery can distinguish damage in the last flush from a torn tail.
        """

    def next_flush(self) -> Flush | None:
        """Take the staged frames as one flush, at most one journal file; None when nothing is staged or the journal has no room yet.

        It contains all hard states saved so far. Entries, and frames staged after them, may wait for the next flush: `has_staged` then stays true.
        """

    def next_background(self, busy: bool = False) -> Job | None:
        """Next write-behind, checkpoint, new journal file or removal of files; None when there is nothing to do.

        `busy`: the node needs its CPU time. Old journal files are not emptied then, as long as the current one has much room.
        """

    def close(self) -> None: ...
