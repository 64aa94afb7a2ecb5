"""Chooses the next background job of a store: write-behind, a checkpoint, a new journal file, or the removal of files. Loop thread only."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from chronik._base.errors import DiskFullError, TemporaryError
from wal.checkpoints.checkpoint import CHECKPOINT_VERSION, Checkpoint
from wal.checkpoints.writer import CheckpointWriter
from wal.disks import Disks
from wal.filesystem import FileSystem
from wal.headroom import Headroom
from wal.journal.journal import Journal
from wal.logs.checkpoint_draft import Checkpoints, Draft
from wal.logs.flushes import Flushes
from wal.logs.group_log import GroupLog
from wal.logs.jobs import BackgroundJob, CheckpointJob, HeadroomJob, MakeFileJob, RemovalJob, SpaceJob, WriteBehindJob
from wal.logs.reclaim import Reclaim
from wal.logs.stamps import Stamps
from wal.logs.trash import Removals, Trash, TrashJob
from wal.logs.write_behind import WriteBehind


class Store(Protocol):
    fs: FileSystem
    directory: str
    disks: Disks
    headroom: Headroom
    disk_full: bool
    space_needed_bytes: int

    def holds_too_much(self) -> bool: ...
    def still_lost(self) -> str: ...
    def note_space(self, free_bytes: int) -> None: ...
    def note_no_space(self, size_bytes: int) -> None: ...


class Background:
    """Invariant: a journal file is freed only when a checkpoint is durable whose replay generation is above the file's."""

    def __init__(
        self,
        store: Store,
        journal: Journal,
        flushes: Flushes,
        write_behind: WriteBehind,
        reclaim: Reclaim,
        checkpoints: Checkpoints,
        removals: Removals,
        trash: Trash,
    ) -> None:
        self._store = store
        self._journal = journal
        self._flushes = flushes
        self._write_behind = write_behind
        self._reclaim = reclaim
        self._checkpoints = checkpoints
        self._removals = removals
        self._trash = trash
        self._settings = journal.settings
        self._trash_last = False  # whether the last job was a step of the trash: unless the disk is full, they take turns with other work
        self._file_refused = False  # whether a journal file has found no space since the last checkpoint was planned
        self.checkpoint_writer = CheckpointWriter(store.fs, store.directory, journal.settings.checkpoint_segments_max)
        self.running: BackgroundJob | None = None
        self.stamps: Stamps | None = None  # once the directory is open

    def next_job(self, busy: bool) -> BackgroundJob | None:
        if self.running is not None:
            if self.running.failure is None:
                return None
            self._failed(self.running, self.running.failure)
        if self._checkpoints.draft is not None:
            job = self._checkpoint_step()
        elif (self._removals.pending or self._removals.surplus) and not (self._store.disk_full and self._trash.waiting):
            job = self._plan_removal()  # on a full disk the trash goes first: moving files may need space, too
        elif not self._trash.waiting:  # the usual case, checked several times for each produce request
            job = self._plan_work(busy)
        else:
            job = self._plan_trash() if self._store.disk_full or not self._trash_last else None
            self._trash_last = job is not None
            job = job or self._plan_work(busy) or self._plan_trash()
        self.running = job
        return job

    def _plan_work(self, busy: bool) -> BackgroundJob | None:
        disk_full = self._store.disk_full
        if self._checkpoints.deleted:
            self._checkpoints.want_for_deleted(self._removals.now_ms())
        if disk_full and (job := self._plan_freeing()) is not None:
            return job
        if self._flushes.large_file_bytes and not disk_full:
            size_bytes = self._flushes.take_file_order()
            if not self._journal.prefer(size_bytes):
                return self._plan_file(size_bytes)
        if self._flushes.wide_wanted and not disk_full:
            return self._plan_widening()
        if disk_full and not self._flushes.large_waits and self._store.space_needed_bytes == self._settings.widening_bytes:
            self._flushes.wide_wanted = False  # The large entry was deleted or replaced, so its space is no longer needed.
            self._store.space_needed_bytes = self._journal.reserve_bytes
        urgent = self._reclaim.target > 0 or self._checkpoints.due or disk_full or not self._journal.free
        if urgent and (job := self._plan_journal(busy, disk_full)) is not None:
            return job
        if disk_full:
            return self._plan_space()
        if not self._store.headroom.is_whole:
            return self._planned(HeadroomJob(self._store.fs, self._store.directory, self._store.headroom))
        if self._write_behind.queued and (ready := self._write_behind.ready()):
            return self._plan_write_behind(ready)
        return self._plan_write_behind(self._write_behind.largest()) if self._store.holds_too_much() else None

    def _plan_freeing(self) -> BackgroundJob | None:
        """Work that frees a full disk. It goes before the journal's, which may fail until then."""
        if self._file_refused and self._checkpoints.due and (checkpoint := self._checkpoint_step()) is not None:
            return checkpoint
        job = self._write_behind.plan_releasing(self._journal) or self._write_behind.plan_sealing(self._journal)
        if job is None:
            return None
        job.headroom = self._store.headroom
        return self._planned(job, partial(self._written_behind, job))

    def _plan_journal(self, busy: bool, disk_full: bool) -> BackgroundJob | None:
        """Create a journal file, empty old ones, or make a checkpoint."""
        journal = self._journal
        spare = 1 if disk_full else 0  # on a full disk, copies may need more room than the current file has
        if len(journal.free) <= spare and (self._flushes.starved or self._flushes.large_waits or journal.position > journal.file_bytes // 4):
            if len(journal.files) >= self._settings.journal_files:
                self._reclaim.choose(disk_full)
            if not self._reclaim.target:  # on a full disk a checkpoint may fit, although a journal file does not
                return self._checkpoint_step() if disk_full and self._checkpoints.due and not self._flushes.starved else self._plan_file()
        if self._reclaim.target:
            if busy and self._may_postpone_emptying():
                return None
            job = self._empty_old_files()
            if job is None and self._flushes.starved and not journal.free and self._flushes.running is None:
                return self._plan_file()  # no room for the copies: add a file; it is removed when the others are empty
            return job
        return self._checkpoint_step() if self._checkpoints.due else None

    def _may_postpone_emptying(self) -> bool:
        """Whether nothing waits for the old journal files, and half of the current one is free for new entries."""
        journal = self._journal
        taken = journal.position + (self._flushes.kept_room() if self._flushes.dirty and not journal.free else 0)
        return not (self._flushes.starved or self._store.disk_full or self._checkpoints.due) and taken < journal.file_bytes // 2

    def _plan_space(self) -> BackgroundJob:
        return self._planned(SpaceJob(self._store.fs, self._store.disks, self._store.headroom, self._store.space_needed_bytes))

    def _plan_pause(self) -> BackgroundJob:
        """A job that does nothing. The event loop runs before the next step, and the driver starts a flush if one is due."""
        return self._planned(BackgroundJob(self._store.fs, self._store.directory))

    def _planned(self, job: BackgroundJob, complete: Callable[[], None] | None = None) -> BackgroundJob:
        job.disks = self._store.disks
        job.then(partial(self._done, job, complete))
        return job

    def _done(self, job: BackgroundJob, complete: Callable[[], None] | None) -> None:
        self.running = None
        self._store.note_space(job.free_bytes)
        if complete is not None:
            complete()

    def _failed(self, job: BackgroundJob, failure: TemporaryError) -> None:
        """Undo the planning of a job that failed for lack of space or another resource; the next call of `next_job` plans it again."""
        job.then(lambda: None)
        self.running = None
        if isinstance(failure, DiskFullError):
            self._store.note_no_space(job.size_bytes)
        if isinstance(job, WriteBehindJob):
            self._write_behind.failed(job)
        elif isinstance(job, RemovalJob):
            self._removals.moved(job)
        elif isinstance(job, TrashJob):
            self._trash.finish(job)
        elif isinstance(job, CheckpointJob):
            self._checkpoints.failed()
        elif isinstance(job, MakeFileJob):
            self._file_refused = True

    def _plan_trash(self) -> BackgroundJob | None:
        job = self._trash.next_job(None if self._store.disk_full else self._removals.now_ms())
        return None if job is None else self._planned(job, partial(self._trash.finish, job))

    def _plan_removal(self) -> BackgroundJob:
        job = self._removals.next_job()
        job.headroom = self._store.headroom
        return self._planned(job, partial(self._removals.complete, job))

    def _plan_widening(self) -> BackgroundJob:
        """Check that the disk has room for two wide files and their reserve. Otherwise it counts as full, and the large entry waits."""
        self._flushes.wide_wanted = False
        needed_bytes = self._settings.widening_bytes
        job = SpaceJob(self._store.fs, self._store.disks, self._store.headroom, needed_bytes)
        job.size_bytes = needed_bytes - self._journal.reserve_bytes
        return self._planned(job, self._journal.widen)

    def _plan_file(self, size_bytes: int = 0) -> BackgroundJob:
        journal, settings = self._journal, self._settings
        job = MakeFileJob(self._store.fs, self._store.directory, journal.next_file_number(), size_bytes or journal.file_bytes, settings.direct)
        job.size_bytes = size_bytes

        def complete() -> None:
            if job.made is not None:
                journal.add(job.made)
                self._flushes.take_file_order()

        return self._planned(job, complete)

    def _plan_write_behind(self, logs: list[GroupLog], urgent: bool = False) -> BackgroundJob | None:
        job = self._write_behind.plan(logs, self._journal, urgent)
        if job is None:
            return None
        job.reserve_bytes = self._journal.reserve_bytes
        return self._planned(job, partial(self._written_behind, job))

    def _written_behind(self, job: WriteBehindJob) -> None:
        self._write_behind.complete(job)
        begun = [log.durable for log, task in zip(job.logs, job.tasks, strict=True) if task.state is not None]
        self._checkpoints.wanted |= any(durable.has_released() or durable.segments.obsolete for durable in begun)

    # Checkpoint

    def _empty_old_files(self) -> BackgroundJob | None:
        """Next step to empty the journal generations up to the target: write committed entries behind, copy the others, then make a checkpoint.

        On a full disk all entries are copied.
        """
        reclaim = self._reclaim
        blockers = reclaim.blockers(self._store.disk_full)
        writable = [] if self._store.disk_full else [log for log in blockers if log.has_writable]
        if writable:
            return self._plan_write_behind(writable, urgent=True)
        if reclaim.is_searching:
            return self._plan_pause()
        if not blockers:
            return self._checkpoint_step()
        if self._flushes.running is None and reclaim.stage_copies():
            return self._plan_pause()
        return None

    def _checkpoint_step(self) -> BackgroundJob | None:
        """Next step of a checkpoint; the last one returns its job. None: it waits for a flush."""
        wait = not self._flushes.starved  # a flush without room waits for this one
        draft = self._checkpoints.step(self._checkpoint_head, wait, self._flushes.at_rest())
        if draft is not None:
            return self._plan_checkpoint(draft)
        return None if self._checkpoints.waiting else self._plan_pause()

    def _checkpoint_head(self, sequence: int) -> Checkpoint:
        """The next checkpoint without its groups, as of the last flush."""
        generation, removals, lost = self._journal.generation, list(self._removals.pending), self._store.still_lost()
        return Checkpoint(sequence, generation, generation, self._flushes.number, self._flushes.generation, [], removals, CHECKPOINT_VERSION, lost)

    def _plan_checkpoint(self, draft: Draft) -> BackgroundJob:
        checkpoint, unsynced = draft.checkpoint(), self._write_behind.unsynced
        replay, paths = checkpoint.replay_generation, list(unsynced)
        job = CheckpointJob(self.checkpoint_writer, checkpoint, draft.sealed, paths, draft.raft_files)
        job.stamps = self.stamps
        job.headroom = self._store.headroom
        self._file_refused = False

        def complete() -> None:
            for path in paths:
                del unsynced[path]
            self._removals.pending.extend(draft.obsolete)
            draft.written()
            self._checkpoints.written(checkpoint)
            for file in self._journal.release(replay, self._reclaim.files_wanted(self._store.disk_full)):
                file.file.close()  # a removed file takes space until it is closed
                self._removals.surplus.append(file.path)
            if replay > self._reclaim.target:
                self._reclaim.done()

        return self._planned(job, complete)

    def finish(self) -> None:
        """Write committed entries behind and make a checkpoint, before the store is closed. Blocks."""
        if self._checkpoints.begun:
            self._checkpoint_now()
        while (job := self._plan_write_behind(self._write_behind.unwritten(), urgent=True)) is not None:
            job.run()
            job.complete()
        self._checkpoint_now()

    def _checkpoint_now(self) -> None:
        draft: Draft | None = None
        while draft is None:
            draft = self._checkpoints.step(self._checkpoint_head, wait=False, at_rest=True)
        job = self._plan_checkpoint(draft)
        job.run()
        job.complete()
