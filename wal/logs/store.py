"""All logs of one node: one journal, one checkpoint, segments of each partition. Implements `wal.api.WalStore`.

Selects the frames of a flush, and decides when entries are written behind (`wal.logs.write_behind`), when a checkpoint is made and which journal
files are reused (`wal.logs.reclaim`). Loop thread only. Blocking work is returned as jobs (`wal.logs.jobs`), except in `open` and `close`.
Idle groups cost nothing: only groups with staged frames or with entries outside segments are visited.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import cast

from wal import api
from wal.api import Flush, Job
from wal.checkpoints.checkpoint import CHECKPOINT_VERSION, Checkpoint, Removal
from wal.checkpoints.writer import CheckpointWriter
from wal.entry import Entry, GroupId
from wal.errors import DiskFullError, FlushError, TemporaryError, check
from wal.filesystem import FileSystem, Lock
from wal.frame import Control, FrameKind
from wal.journal.journal import BlockKind, Journal, JournalFile, make_journal_file, padded
from wal.journal.mark import open_mark
from wal.logs.checkpoint_draft import Checkpoints, Draft
from wal.logs.directory import open_directory
from wal.logs.flush_frames import take_frames
from wal.logs.group_log import GroupLog
from wal.logs.jobs import BackgroundJob, CheckpointJob, FlushJob, GroupFrames, MakeFileJob, RemovalJob, SpaceJob, WriteBehindJob
from wal.logs.reclaim import Reclaim
from wal.logs.trash import Removals, Trash, TrashJob
from wal.logs.write_behind import WriteBehind
from wal.region import RegionWriter
from wal.segments.numbers import NumberTable
from wal.segments.read_job import SegmentAccess
from wal.segments.rewriting import SegmentFiles
from wal.segments.segment import Describe
from wal.settings import BLOCK_BYTES, IDLE_ENTRIES, WalSettings


def no_timestamps(_: object) -> int:
    """The default `describe`: no timestamp is known."""
    return -1


def no_clock() -> int:
    """The default `wall_ms`: the age of segments is unknown."""
    return -1


class WalStore:
    """See `wal.api.WalStore`.

    `_dirty`: logs with staged frames. `_starved`: the last flush found no room in the journal.
    `_large_file_bytes`: size of the journal file that an installed state waits for, because it fits into no ordinary one; 0 for none.
    Invariant: a journal file is freed only when a checkpoint is durable whose replay generation is above the file's.
    """

    def __init__(self, fs: FileSystem, directory: str, settings: WalSettings, describe: Describe, wall_ms: Callable[[], int]) -> None:
        """Call `open` instead."""
        self.fs = fs
        self.directory = directory
        self.settings = settings
        self._logs: dict[GroupId, GroupLog] = {}
        self.groups = cast(dict[GroupId, api.GroupLog], self._logs)
        self.quarantined: dict[GroupId, api.GroupLog] = {}
        self.lost = ""
        self.disk_full = False
        self.memory_bytes = self.memory_entries = 0
        self.memory_limit_bytes = settings.memory_limit
        self.entry_bytes_max = settings.entry_bytes_max
        self.wall_ms = wall_ms
        self.access = SegmentAccess(fs, f"{directory}/wal", describe)
        self.recovery_notes: list[str] = []
        self._lock: Lock | None = None
        self._journal = Journal(f"{directory}/journal", settings, 0, 0, 1)
        self._flush_writer = RegionWriter(settings.buffer_bytes)
        self._write_behind = WriteBehind(self, fs, directory, settings, describe)
        self.cache = self._write_behind.cache
        self._dirty: list[GroupLog] = []
        self._deleting: dict[GroupLog, None] = {}
        self._numbers = NumberTable()
        self._flush: FlushJob | None = None
        self._background: BackgroundJob | None = None
        self._seal_wanted = False
        self._sealed = True
        self.flushed_number = 0
        self._flushed_generation = 0
        self._reclaim = Reclaim(self._journal, self._write_behind.holding)
        self._starved = False
        self._large_file_bytes = 0
        self.space_needed_bytes = settings.reserve_bytes
        self._checkpoints = Checkpoints(self._logs, self._deleting, settings.groups_per_step)
        self._checkpoint_writer = CheckpointWriter(fs, directory, settings.checkpoint_segments_max)
        self._trash = Trash(fs, directory)
        self._removals = Removals(fs, directory, self._trash, self.access, self._write_behind.unsynced, self._logs)
        self._trash_last = False  # whether the last background job was a step of the trash: unless the disk is full, they take turns with other work
        self._failed = False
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
            self.flushed_number = scan.last_number
            self._flushed_generation = scan.blocks[-1].header.generation if scan.blocks else checkpoint.flush_generation
            self._checkpoints.sequence = opened.sequence
            self._checkpoint_writer.continue_after(checkpoint)
            self._checkpoints.wanted = bool(opened.problem)
            self._removals.pending = opened.replay.removals
            for deleted in opened.replay.deleted:
                self._checkpoints.group_deleted(deleted, scan.last_number)
            self.lost = opened.replay.lost
            self.recovery_notes = [note for note in (opened.problem, scan.torn and f"torn tail ignored: {scan.torn}") if note]
            for group in opened.replay.groups.values():
                log = GroupLog(self, group.group_id, group.topic)
                log.recover(group.durable, group.entries)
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
            journal.mark = open_mark(self.fs, self.directory, opened.salt)
            if not journal.free:
                journal.add(self._make_file())
            self._enter_next()
            self._seal_recovered()
            self._trash.recover()
            self._note_space(self.fs.free_bytes(self.directory))
        except BaseException:
            self._close_files()
            raise

    def _seal_recovered(self) -> None:
        """Write a seal block before anything else: later damage in the recovered flushes can then not be taken for a torn tail."""
        seal = self._take_seal()
        seal.run()
        seal.complete()

    def _make_file(self) -> JournalFile:
        settings = self.settings
        return make_journal_file(self.fs, self._journal.directory, self._journal.next_file_number(), settings.journal_file_bytes, settings.direct)

    def close(self) -> None:
        """Write committed entries behind, make a checkpoint and release the directory. Blocks. After a failure it only closes files."""
        try:
            if self._lock is not None and self._flush is None and self._background is None and not self._failed:
                self._close_cleanly()
        except (OSError, TemporaryError, FlushError) as error:
            self.recovery_notes.append(f"closed without a checkpoint: {error}")  # the journal is complete
        finally:
            self._close_files()

    def _close_cleanly(self) -> None:
        if self._checkpoints.begun:
            self._checkpoint_now()
        while (job := self._plan_write_behind(self._write_behind.unwritten())) is not None:
            job.run()
            job.complete()
        self._checkpoint_now()
        if not self._sealed and self._journal.room >= BLOCK_BYTES:
            self._take_seal().run()

    def _checkpoint_now(self) -> None:
        draft: Draft | None = None
        while draft is None:
            draft = self._checkpoints.step(self._checkpoint_head, wait=False, at_rest=True)
        job = self._plan_checkpoint(draft)
        job.run()
        job.complete()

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
        log.drop_memory()
        log.staged = []
        self._write_behind.forget(log)
        self._deleting[log] = None
        self.quarantined.pop(group_id, None)
        log.staged.append(Control(FrameKind.GROUP_DELETED))
        if not log.is_staged:
            self.stage(log)

    def replaced_lost(self) -> None:
        self._lost_replaced = True

    def _still_lost(self) -> str:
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
        self._dirty.append(log)

    def queue_write_behind(self, log: GroupLog) -> None:
        self._write_behind.queue(log)

    def piece_bytes(self) -> int:
        return self.settings.segment_piece_bytes

    def segment_files(self, log: GroupLog) -> SegmentFiles:
        return SegmentFiles(self.fs, self.directory, log.topic, log.key, self.access.describe, self.settings, ranges=self.access.ranges)

    def quarantine_changed(self, log: GroupLog) -> None:
        if log.quarantined and not log.deleted:
            self.quarantined[log.group_id] = log
        elif self.quarantined.get(log.group_id) is log:
            del self.quarantined[log.group_id]

    def before_rewrite(self, log: GroupLog) -> None:
        if self._checkpoints.draft is not None:
            self._checkpoints.draft.record(log)

    def rewritten(self, log: GroupLog, number: int, used: bool) -> None:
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

    # Flush

    def has_staged(self) -> bool:
        return bool(self._dirty) or self._seal_wanted

    def note_idle(self) -> None:
        self._seal_wanted = not self._sealed and not self._dirty and self._flush is None

    def next_flush(self) -> Flush | None:
        if self._flush is not None:
            return None
        journal = self._journal
        if not self._dirty:
            wanted, self._seal_wanted = self._seal_wanted, False
            if wanted and journal.room < BLOCK_BYTES and journal.free:
                self._enter_next()
            return self._take_seal() if wanted and journal.room >= BLOCK_BYTES else None
        groups, length, count = self._take()
        if not groups and self._next_file_helps():
            self._enter_next()
            groups, length, count = self._take()
        self._starved = not groups
        if not groups:
            return None
        self._seal_wanted = False
        self._sealed = False
        self._flush = FlushJob(journal.take(BlockKind.FLUSH, length, count), groups, self._flush_writer, self._flush_complete)
        if journal.marked_generation != journal.generation:
            journal.marked_generation, self._flush.mark = journal.generation, journal.mark
        return self._flush

    def _next_file_helps(self) -> bool:
        """Nothing staged fits into the current file. Orders a larger file for a frame that needs one."""
        journal = self._journal
        large = [log.staged[0].size for log in self._dirty if log.staged and log.staged[0].size > self.entry_bytes_max]
        if large:
            size_bytes = padded(max(large)) + self.settings.journal_file_bytes  # other logs share the flush
            if journal.prefer(size_bytes):
                return True
            self._large_file_bytes = size_bytes
            if len(large) == len(self._dirty):
                return False
        return bool(journal.free and journal.position)

    def _take_seal(self) -> FlushJob:
        self._seal_wanted = False
        self._sealed = True
        self._checkpoints.wanted |= self._checkpoints.postponed and self._at_rest()
        self._flush = FlushJob(self._journal.take(BlockKind.SEAL, 0, 0), [], self._flush_writer, self._flush_complete)
        return self._flush

    def _enter_next(self) -> None:
        """Switch to the next journal file, and start to empty old ones before the last free file is needed."""
        check(self._journal.enter_next(), "no free journal file")
        self._reclaim.choose(self.disk_full)

    def _kept_room(self) -> int:
        """Bytes of the current file that are reserved for hard states and copies while no other file is free."""
        journal, settings = self._journal, self.settings
        if len(journal.files) < settings.journal_files:
            return 0
        return self._reclaim.reserve_bytes + settings.journal_file_bytes // 16

    def _take(self) -> tuple[list[GroupFrames], int, int]:
        """Take frames for one flush: (frames by group, bytes, number of frames)."""
        room = self._journal.room
        entry_room = room - (0 if self._journal.free else self._kept_room())
        groups, length, count, self._dirty = take_frames(self._dirty, self.settings, room, entry_room)
        return groups, length, count

    def _flush_complete(self, job: FlushJob) -> None:
        self._flush = None
        self.flushed_number = job.number
        generation = job.generation
        self._flushed_generation = generation
        holding, draft = self._write_behind.holding, self._checkpoints.draft
        deleted: list[GroupLog] = []
        for frames in job.groups:
            log = frames.log
            if draft is not None:
                draft.record(log)
            durable = log.durable
            if frames.slow:
                durable.apply(frames.items, generation)
                self._after_controls(frames, deleted)
            else:
                durable.add_entries(cast(Sequence[Entry], frames.items), generation)
            if durable.ranges:
                holding[log] = None
            elif log in holding:
                del holding[log]
            log.advance_flushed()
        if deleted:
            self._removals.add_groups(deleted)

    def _after_controls(self, frames: GroupFrames, deleted: list[GroupLog]) -> None:
        """Update the store after frames that created, replaced or trimmed a log. A log that was removed is added to `deleted`."""
        log = frames.log
        for item in frames.items:
            if type(item) is not Control:
                continue
            if item.kind == FrameKind.SNAPSHOT_INSTALLED and log.incarnation == frames.incarnation:
                log.reset_flushed()
                self._checkpoints.wanted = True
            elif item.kind == FrameKind.LOG_START:
                self._checkpoints.wanted |= log.durable.has_released()
            elif item.kind == FrameKind.GROUP_CREATED and not log.deleted:
                # Write the hard state again in the next flush. If this flush gets damaged, recovery still detects that the group existed and may have
                # voted. Otherwise the group would be created again, empty.
                log.hard_state_staged = True
                if not log.is_staged:
                    self.stage(log)
            elif item.kind == FrameKind.GROUP_DELETED:
                del self._deleting[log]
                self._numbers.release(log.topic, log.partition)
                deleted.append(log)
                self._checkpoints.group_deleted(log.group_id, self.flushed_number)

    # Background

    def next_background(self, busy: bool = False) -> Job | None:
        if self._background is not None:
            if self._background.failure is None:
                return None
            self._background_failed(self._background, self._background.failure)
        job = self._plan_background(busy)
        self._background = job
        return job

    def _plan_background(self, busy: bool) -> BackgroundJob | None:
        if self._checkpoints.draft is not None:
            return self._checkpoint_step()
        if (self._removals.pending or self._removals.surplus) and not (self.disk_full and self._trash.waiting):  # moving files may need space, too
            return self._plan_removal()
        if not self._trash.waiting:  # the usual case, checked several times for each produce request
            return self._plan_work(busy)
        self._trash_last = (self.disk_full or not self._trash_last) and (job := self._plan_trash()) is not None
        if self._trash_last:
            return job
        return self._plan_work(busy) or self._plan_trash()

    def _plan_work(self, busy: bool) -> BackgroundJob | None:
        if self._checkpoints.deleted:
            self._checkpoints.want_for_deleted(self._removals.now_ms())
        if self._large_file_bytes and not self.disk_full:
            size_bytes, self._large_file_bytes = self._large_file_bytes, 0
            if not self._journal.prefer(size_bytes):
                return self._plan_file(size_bytes)
        urgent = self._reclaim.target or self._checkpoints.due or self.disk_full or not self._journal.free
        if urgent and (job := self._plan_journal(busy)) is not None:
            return job
        if self.disk_full:
            return self._plan_write_behind(self._write_behind.releasing()) or self._plan_space()
        if self._write_behind.queued:
            return self._plan_write_behind(list(self._write_behind.queued))
        many = self.memory_entries * self.settings.entry_overhead_bytes > self.settings.overhead_bytes_max  # saves a call in each turn
        short = self.memory_is_short() or (many and self.overhead_bytes() > self.settings.overhead_bytes_max)
        return self._plan_write_behind(self._write_behind.largest()) if short else None

    def _plan_journal(self, busy: bool) -> BackgroundJob | None:
        """Create a journal file, empty old ones, or make a checkpoint."""
        journal = self._journal
        spare = 1 if self.disk_full else 0  # on a full disk, copies may need more room than the current file has
        if len(journal.free) <= spare and (self._starved or journal.position > self.settings.journal_file_bytes // 4):
            if len(journal.files) >= self.settings.journal_files:
                self._reclaim.choose(self.disk_full)
            if not self._reclaim.target:  # on a full disk a checkpoint may fit, although a journal file does not
                return self._checkpoint_step() if self.disk_full and self._checkpoints.due and not self._starved else self._plan_file()
        if self._reclaim.target:
            if busy and self._may_postpone_emptying():
                return None
            job = self._empty_old_files()
            if job is None and self._starved and not journal.free and self._flush is None:
                return self._plan_file()  # no room for the copies: add a file; it is removed when the others are empty
            return job
        return self._checkpoint_step() if self._checkpoints.due else None

    def _may_postpone_emptying(self) -> bool:
        """Whether nothing waits for the old journal files, and half of the current one is free for new entries."""
        journal = self._journal
        taken = journal.position + (self._kept_room() if self._dirty and not journal.free else 0)
        return not (self._starved or self.disk_full or self._checkpoints.due) and taken < self.settings.journal_file_bytes // 2

    def _plan_space(self) -> BackgroundJob:
        return self._planned(SpaceJob(self.fs, self.directory, self.space_needed_bytes))

    def _plan_pause(self) -> BackgroundJob:
        """A job that does nothing. The event loop runs before the next step, and the driver starts a flush if one is due."""
        return self._planned(BackgroundJob(self.fs, self.directory))

    def _planned(self, job: BackgroundJob) -> BackgroundJob:
        """A job that needs nothing else when it is complete."""
        job.then(lambda: self._background_done(job))
        return job

    def _background_done(self, job: BackgroundJob) -> None:
        self._background = None
        self._note_space(job.free_bytes)

    def _note_space(self, free_bytes: int) -> None:
        """Update `disk_full`. It resets only when there is space for the write that failed."""
        reserve = self.settings.reserve_bytes
        self.disk_full = free_bytes < (self.space_needed_bytes if self.disk_full else reserve)
        if not self.disk_full:
            self.space_needed_bytes = reserve

    def _background_failed(self, job: BackgroundJob, failure: TemporaryError) -> None:
        """Undo the planning of a job that failed for lack of space or another resource; the next call of `next_background` plans it again."""
        job.then(lambda: None)
        self._background = None
        if isinstance(failure, DiskFullError):
            self.disk_full = True
            self.space_needed_bytes = max(self.space_needed_bytes, self.settings.reserve_bytes + job.size_bytes)
        if isinstance(job, WriteBehindJob):
            self._write_behind.failed(job)
        elif isinstance(job, RemovalJob):
            self._removals.moved(job)
        elif isinstance(job, TrashJob):
            self._trash.finish(job)
        elif isinstance(job, CheckpointJob):
            self._checkpoints.failed()

    def _plan_trash(self) -> BackgroundJob | None:
        job = self._trash.next_job(None if self.disk_full else self._removals.now_ms())
        if job is None:
            return None

        def complete(job: TrashJob = job) -> None:
            self._background_done(job)
            self._trash.finish(job)

        job.then(complete)
        return job

    def _plan_removal(self) -> BackgroundJob:
        job = self._removals.next_job()

        def complete() -> None:
            self._background_done(job)
            self._removals.complete(job)

        job.then(complete)
        return job

    def _plan_file(self, size_bytes: int = 0) -> BackgroundJob:
        journal, settings = self._journal, self.settings
        job = MakeFileJob(self.fs, self.directory, journal.next_file_number(), size_bytes or settings.journal_file_bytes, settings.direct)
        job.size_bytes = size_bytes

        def complete() -> None:
            self._background_done(job)
            if job.made is not None:
                journal.add(job.made)
                self._large_file_bytes = 0  # the next flush orders it again if it is still needed

        job.then(complete)
        return job

    def _plan_write_behind(self, logs: list[GroupLog]) -> BackgroundJob | None:
        job = self._write_behind.plan(logs, self._journal.generation)
        if job is None:
            return None
        if self.disk_full:
            job.reserve_bytes = job.reserve_bytes * 2 // 3  # the rest is for deletions, which need these pieces

        def complete(job: WriteBehindJob = job) -> None:
            self._background_done(job)
            self._write_behind.complete(job)
            self._checkpoints.wanted |= any(
                task.state is not None and log.durable.has_released() for log, task in zip(job.logs, job.tasks, strict=True)
            )

        job.then(complete)
        return job

    # Checkpoint

    def _empty_old_files(self) -> BackgroundJob | None:
        """Next step to empty the journal generations up to the target: write committed entries behind, copy the others, then make a checkpoint.

        On a full disk all entries are copied.
        """
        reclaim = self._reclaim
        blockers = reclaim.blockers(self.disk_full)
        writable = [] if self.disk_full else [log for log in blockers if log.has_writable]
        if writable:
            return self._plan_write_behind(writable)
        if reclaim.is_searching:
            return self._plan_pause()
        if not blockers:
            return self._checkpoint_step()
        if self._flush is None and sum(log.copied_generation < reclaim.target and log.stage_copies(reclaim.target) for log in blockers):
            return self._plan_pause()
        return None

    def _checkpoint_step(self) -> BackgroundJob | None:
        """Next step of a checkpoint; the last one returns its job. None: it waits for a flush."""
        draft = self._checkpoints.step(self._checkpoint_head, not self._starved, self._at_rest())  # a flush without room waits for this one
        if draft is not None:
            return self._plan_checkpoint(draft)
        return None if self._checkpoints.waiting else self._plan_pause()

    def _at_rest(self) -> bool:
        """Whether nothing is being written, and not because producers are paused or refused."""
        return self._sealed and not (self._dirty or self.disk_full or self.memory_is_short())

    def _checkpoint_head(self, sequence: int) -> Checkpoint:
        """The next checkpoint without its groups, as of the last flush."""
        generation, removals, lost = self._journal.generation, list(self._removals.pending), self._still_lost()
        return Checkpoint(sequence, generation, generation, self.flushed_number, self._flushed_generation, [], removals, CHECKPOINT_VERSION, lost)

    def _plan_checkpoint(self, draft: Draft) -> BackgroundJob:
        checkpoint, unsynced = draft.checkpoint(), self._write_behind.unsynced
        replay, paths = checkpoint.replay_generation, list(unsynced)
        job = CheckpointJob(self._checkpoint_writer, checkpoint, draft.sealed, paths, draft.raft_files)

        def complete() -> None:
            self._background_done(job)
            for path in paths:
                del unsynced[path]
            self._removals.pending.extend(draft.obsolete)
            draft.written()
            self._checkpoints.written(checkpoint)
            for file in self._journal.release(replay, self._reclaim.files_wanted(self.disk_full)):
                file.file.close()  # a removed file takes space until it is closed
                self._removals.surplus.append(file.path)
            if replay > self._reclaim.target:
                self._reclaim.done()

        job.then(complete)
        return job
