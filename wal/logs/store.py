"""All logs of one node: one journal, one checkpoint, segments of each partition. Implements `wal.api.WalStore`.

Owns the set of logs and the figures of memory and free space, and connects `wal.logs.flushes` with `wal.logs.background`.
Loop thread only. Blocking work is returned as jobs (`wal.logs.jobs`), except in `open` and `close`.
Idle groups cost nothing: only groups with staged frames or with entries outside segments are visited.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import cast

from chronik._base.errors import FlushError, TemporaryError, check
from wal import api
from wal.api import Flush, Job
from wal.checkpoints.checkpoint import Removal
from wal.disks import Disks
from wal.entry import GroupId
from wal.filesystem import FileSystem, Lock
from wal.frame import Control, FrameKind
from wal.headroom import Headroom
from wal.journal.journal import Journal, JournalFile, make_journal_file, padded
from wal.journal.mark import open_mark
from wal.logs.background import Background
from wal.logs.checkpoint_draft import Checkpoints
from wal.logs.directory import open_directory
from wal.logs.flushes import Flushes
from wal.logs.group_log import GroupLog
from wal.logs.reclaim import Reclaim
from wal.logs.sealed import Sealed
from wal.logs.trash import Removals, Trash
from wal.logs.write_behind import WriteBehind
from wal.logs.write_once import WriteOnce
from wal.segments.numbers import NumberTable
from wal.segments.read_job import SegmentAccess
from wal.segments.rewriting import SegmentFiles
from wal.segments.segment import Describe
from wal.settings import IDLE_ENTRIES, WalSettings

KEPT_SHARE = 8
"""On a full disk, records leave one part in so many of the last journal file to votes, commands and `__meta`."""
SMALL_FILES = 8
"""The headroom holds so many of the small journal files with which a node starts on a full disk."""
SPARED_SHARE = 16
"""After such a start, one part in so many of the headroom stays free for the node's own small files, until the first background job."""


def no_timestamps(_: object) -> int:
    """The default `describe`: no timestamp is known."""
    return -1


def no_clock() -> int:
    """The default `wall_ms`: the age of segments is unknown."""
    return -1


class WalStore:
    """See `wal.api.WalStore`."""

    def __init__(self, fs: FileSystem, directory: str, settings: WalSettings, describe: Describe, wall_ms: Callable[[], int]) -> None:
        """Call `open` instead."""
        self.fs = fs
        self.directory = directory
        self.settings = settings
        self.disks = Disks(fs, directory, settings)
        self.headroom = Headroom(fs, self.disks, settings.headroom_bytes)
        self._logs: dict[GroupId, GroupLog] = {}
        self.groups = cast(dict[GroupId, api.GroupLog], self._logs)
        self.quarantined: dict[GroupId, api.GroupLog] = {}
        self.lost = ""
        self.disk_full = False
        self.memory_bytes = self.memory_entries = 0
        self.memory_limit_bytes = settings.memory_limit
        self.entry_bytes_max = settings.entry_bytes_max
        self.piece_bytes = settings.segment_piece_bytes
        self.wall_ms = wall_ms
        self.access = SegmentAccess(fs, f"{directory}/wal", describe)
        self.recovery_notes: list[str] = []
        self._lock: Lock | None = None
        self._journal = Journal(f"{directory}/journal", settings, 0, 0, 1)
        self._write_behind = WriteBehind(self, fs, self.disks, settings, describe)
        self.cache = self._write_behind.cache
        self._deleting: dict[GroupLog, None] = {}
        self._numbers = NumberTable()
        self._reclaim = Reclaim(self._journal, self._write_behind.holding)
        self.space_needed_bytes = settings.reserve_bytes
        self._checkpoints = Checkpoints(self._logs, self._deleting, settings.groups_per_step)
        self._trash = Trash(fs, directory)
        self._removals = Removals(fs, directory, self._trash, self.access, self._write_behind.unsynced, self._logs)
        self.write_once = WriteOnce(self.access, self._journal, self._write_behind)
        self._flushes = Flushes(self, self._journal, self._reclaim, self._checkpoints, self._write_behind.holding, self.write_once)
        self._background = Background(
            self, self._journal, self._flushes, self._write_behind, self._reclaim, self._checkpoints, self._removals, self._trash
        )
        self._lost_replaced = False

    # Open and close

    @classmethod
    def open(
        cls, fs: FileSystem, directory: str, settings: WalSettings, describe: Describe = no_timestamps, wall_ms: Callable[[], int] = no_clock
    ) -> WalStore:
        """Recover `directory`, or create it. Blocks. `describe` returns the largest timestamp (ms) in a DATA payload, for rebuilding indexes.
        `wall_ms` is the clock for the age of segments.

        Raises DataDirectoryError (locked, not ours, unwritable, unknown version) and DamageError (no readable checkpoint).
        """
        store = cls(fs, directory.rstrip("/"), settings, describe, wall_ms)
        store._open()
        return store

    def _open(self) -> None:
        opened = open_directory(self.fs, self.directory, self.settings)
        self._lock = opened.lock
        try:
            scan, checkpoint = opened.scan, opened.checkpoint
            journal = self._journal
            journal.salt = opened.salt
            # Skip one generation: a torn flush may have left blocks of it on disk, all but the first. They could otherwise complete a new flush
            # that is torn at the same position.
            journal.generation = max(checkpoint.generation, scan.generation) + 1
            journal.next_number = scan.last_number + 1
            self._flushes.number = scan.last_number
            self._flushes.generation = scan.blocks[-1].header.generation if scan.blocks else checkpoint.flush_generation
            self._checkpoints.sequence = opened.sequence
            self._background.checkpoint_writer.continue_after(checkpoint)
            self._background.stamps = opened.stamps
            self._checkpoints.wanted = bool(opened.problem or opened.stamps.losing)
            self._removals.pending = opened.replay.removals
            for deleted in opened.replay.deleted:
                self._checkpoints.group_deleted(deleted, scan.last_number)
            self.lost = opened.replay.lost
            self.recovery_notes = [note for note in (opened.problem, scan.torn and f"torn tail ignored: {scan.torn}") if note]
            for group in opened.replay.groups.values():
                log = GroupLog(self, group.group_id, group.topic)
                log.recover(group.durable, group.entries)
                if any(entry.size > self.settings.ordinary_bytes_max for entry in group.entries):
                    journal.widen()
                self._logs[group.group_id] = log
                self._share_numbers(log)
                self.quarantine_changed(log)
                if group.durable.ranges:
                    self._write_behind.holding[log] = None
                if group.damaged:
                    reason, log.quarantined = log.quarantined, ""
                    log.quarantine(reason)
                    self._checkpoints.wanted = True
                    self.recovery_notes.append(f"{log.topic}/{log.partition} quarantined: {reason}")
            for file in opened.files:
                journal.add(file)
            with self.headroom.lent(self.settings.headroom_bytes // SPARED_SHARE):
                self._begin_writing()
        except BaseException:
            self._close_files()
            raise

    def _begin_writing(self) -> None:
        """The part of a start that may need space."""
        journal = self._journal
        journal.mark = open_mark(self.fs, self.directory, journal.salt)
        if not journal.free:
            self._add_first_file()
        self.note_space(self.disks.free_bytes())  # on a full disk, old journal files are emptied in another way
        self._flushes.enter_next()
        self._seal_recovered()
        self._trash.recover()

    def _seal_recovered(self) -> None:
        """Write a seal block before anything else: later damage in the recovered flushes can then not be taken for a torn tail."""
        seal = self._flushes.take_seal()
        seal.run()
        seal.complete()

    def _add_first_file(self) -> None:
        """Without space for an ordinary file and the headroom, make a small one. It is enough for elections and deletions."""
        journal, headroom_bytes = self._journal, self.settings.headroom_bytes
        is_short = self.fs.free_bytes(journal.directory) < journal.file_bytes + headroom_bytes
        if headroom_bytes and is_short and "journal" not in self.disks.apart:
            journal.add_small(self._make_file(padded(headroom_bytes // SMALL_FILES)))
        else:
            journal.add(self._make_file(journal.file_bytes))

    def _make_file(self, size_bytes: int) -> JournalFile:
        journal = self._journal
        return make_journal_file(self.fs, journal.directory, journal.next_file_number(), size_bytes, self.settings.direct)

    def close(self) -> None:
        """Write committed entries behind, make a checkpoint and release the directory. Blocks. After a failure it only closes files."""
        try:
            if self._lock is not None and self._flushes.running is None and self._background.running is None:
                self._background.finish()
                self._flushes.finish()
        except (OSError, TemporaryError, FlushError) as error:
            self.recovery_notes.append(f"closed without a checkpoint: {error}")  # the journal is complete
        finally:
            self._close_files()

    def _close_files(self) -> None:
        self._journal.close()
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    # Groups

    def create_group(self, group_id: GroupId, topic: str, configuration: bytes) -> GroupLog:
        """Create an empty group with its first voters; staged."""
        check(group_id not in self._logs, f"group {topic} {group_id.hex()} exists already")
        check(bool(topic) and "/" not in topic and topic not in (".", ".."), f"{topic!r} is not a valid directory name for a topic")
        log = GroupLog(self, group_id, topic)
        self._logs[group_id] = log
        self._share_numbers(log)
        log.create(configuration)
        return log

    def _share_numbers(self, log: GroupLog) -> None:
        segments = log.durable.segments
        segments.numbers = self._numbers.share(log.topic, log.partition, segments.numbers)

    def delete_group(self, group_id: GroupId) -> None:
        """Delete a group from memory at once, and its files when the deletion is durable."""
        log = self._logs.pop(group_id)
        log.deleted = True
        log.capture_state = None  # it refers to the state machine, which refers to the log
        log.drop_memory()
        log.staged = []
        self._write_behind.forget(log)
        self._deleting[log] = None
        self.quarantined.pop(group_id, None)
        log.stage(Control(FrameKind.GROUP_DELETED))

    def replaced_lost(self) -> None:
        self._lost_replaced = True

    def still_lost(self) -> str:
        """`lost` for the next checkpoint."""
        if self.lost and self._lost_replaced:
            logs = self._logs.values()
            if all(log.durable.exists and log.durable.quarantined == log.quarantined for log in logs):
                self.lost = ""
        return self.lost

    def is_removing(self, group_id: GroupId) -> bool:
        return group_id in self._checkpoints.deleted or any(log.group_id == group_id for log in self._deleting) or self._removals.has_group(group_id)

    def removing_topics(self) -> set[bytes]:
        groups = (*self._checkpoints.deleted, *(log.group_id for log in self._deleting))
        return {group_id[:16] for group_id in groups} | {removal.topic_id for removal in self._removals.pending if removal.whole}

    # Called by logs

    def stage(self, log: GroupLog) -> None:
        log.is_staged = True
        self._flushes.dirty.append(log)

    def queue_write_behind(self, log: GroupLog) -> None:
        self._write_behind.queue(log)

    def sealed(self, log: GroupLog) -> api.Sealed:
        files = SegmentFiles(self.fs, self.directory, log.topic, log.key, self.access.describe, self.settings, ranges=self.access.ranges)
        request_seal = partial(self._write_behind.request_seal, log)
        return Sealed(log, files, self.access, self.wall_ms, partial(self.before_rewrite, log), partial(self.rewritten, log), request_seal)

    def quarantine_changed(self, log: GroupLog) -> None:
        if log.quarantined and not log.deleted:
            self.quarantined[log.group_id] = log
        elif self.quarantined.get(log.group_id) is log:
            del self.quarantined[log.group_id]

    def before_rewrite(self, log: GroupLog) -> None:
        if self._checkpoints.draft is not None:
            self._checkpoints.draft.record(log)

    def rewritten(self, log: GroupLog, number: int, used: bool) -> None:
        """Segments of `log` were rewritten as segment `number`. Remove the old files after the next checkpoint, or the new one if it is not used."""
        if used:
            self._checkpoints.rewritten(log)
        elif not log.deleted:
            self._removals.pending.append(Removal(log.topic, log.key[0], log.partition, [number], False))
        elif log.group_id not in self._logs and log not in self._deleting:  # its files are gone already, except for this one
            self._removals.add_groups([log])

    def overhead_bytes(self) -> int:
        size_bytes = (self.memory_entries - IDLE_ENTRIES * len(self._logs)) * self.settings.entry_overhead_bytes
        return min(max(size_bytes, 0), 2 * self.settings.overhead_bytes_max)

    def memory_is_short(self) -> bool:
        return self.memory_bytes >= self.memory_limit_bytes * 3 // 4

    def has_room_for(self, size_bytes: int, is_essential: bool = False) -> bool:
        if not self.disk_full:
            return True
        journal = self._journal
        fits = bool(journal.free) or journal.room - size_bytes >= journal.current_bytes // KEPT_SHARE
        limit_bytes = self._essential_limit_bytes() if is_essential else self.memory_limit_bytes
        return fits and self.memory_bytes <= limit_bytes

    def _essential_limit_bytes(self) -> int:
        return self.memory_limit_bytes * 5 // 4

    def is_journal_full(self) -> bool:
        if not self.disk_full:
            return False
        journal = self._journal
        is_running_out = not journal.free and journal.room < journal.file_bytes // KEPT_SHARE
        is_far_above_limit = self.memory_bytes > self._essential_limit_bytes()
        has_too_many_entries = self.memory_is_short() and self.overhead_bytes() > self.settings.overhead_bytes_max
        return is_running_out or is_far_above_limit or has_too_many_entries

    def holds_too_much(self) -> bool:
        """Whether entries should be written behind before they fill a piece."""
        return self.memory_is_short() or self.overhead_bytes() > self.settings.overhead_bytes_max

    # Flushes and background work

    def has_staged(self) -> bool:
        return bool(self._flushes.dirty) or self._flushes.seal_wanted

    def note_idle(self) -> None:
        self._flushes.note_idle()

    def next_flush(self) -> Flush | None:
        return self._flushes.next_job()

    def next_background(self, busy: bool = False) -> Job | None:
        return self._background.next_job(busy)

    @property
    def flushed_number(self) -> int:
        return self._flushes.number

    def deletions_flushed(self, logs: list[GroupLog]) -> None:
        for log in logs:
            del self._deleting[log]
            self._numbers.release(log.topic, log.partition)
            self._checkpoints.group_deleted(log.group_id, self._flushes.number)
        self._removals.add_groups(logs)
        if logs:
            self._write_behind.cache.forget_deleted()

    def note_space(self, free_bytes: int) -> None:
        """Update `disk_full`. It resets only when there is space for the write that failed."""
        reserve = self._journal.reserve_bytes
        self.disk_full = free_bytes < (self.space_needed_bytes if self.disk_full else reserve)
        if not self.disk_full:
            self.space_needed_bytes = reserve

    def missing_space_bytes(self, entry_bytes: int) -> int:
        settings = self.settings
        if entry_bytes <= settings.ordinary_bytes_max or self._journal.file_bytes > settings.journal_file_bytes:
            return 0
        return max(settings.widening_bytes - self.disks.free_bytes(), 0)

    def note_no_space(self, size_bytes: int) -> None:
        self.disk_full = True
        self.space_needed_bytes = max(self.space_needed_bytes, self._journal.reserve_bytes + size_bytes)
