"""Plans the flushes and seals of the journal, one at a time, and records in the logs what has become durable. Loop thread only."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, cast

from chronik._base.errors import check
from wal.entry import Entry
from wal.frame import Control, FrameKind, Item
from wal.journal.journal import BLOCK_HEADER_BYTES, BlockKind, Journal, padded
from wal.logs.checkpoint_draft import Checkpoints
from wal.logs.flush_frames import take_frames
from wal.logs.group_log import GroupLog
from wal.logs.jobs import FlushJob, GroupFrames
from wal.logs.reclaim import Reclaim
from wal.logs.write_once import WriteOnce
from wal.region import RegionWriter
from wal.settings import BLOCK_BYTES


class Store(Protocol):
    disk_full: bool

    def stage(self, log: GroupLog) -> None: ...
    def memory_is_short(self) -> bool: ...

    def deletions_flushed(self, logs: list[GroupLog]) -> None: ...


class Flushes:
    """`dirty`: logs with staged frames. `number`, `generation`: of the last completed flush. `starved`: the last flush found no room in the journal.
    `large_file_bytes`: size of the journal file that an installed state waits for, because it fits into no ordinary one; 0 for none.
    `large_waits`: an entry that needs a wide file has found no room. `wide_wanted`: the journal does not use such files yet.
    """

    def __init__(
        self, store: Store, journal: Journal, reclaim: Reclaim, checkpoints: Checkpoints, holding: dict[GroupLog, None], write_once: WriteOnce
    ) -> None:
        self._store = store
        self._journal = journal
        self._reclaim = reclaim
        self._checkpoints = checkpoints
        self._holding = holding
        self._write_once = write_once
        self._writer = RegionWriter(journal.settings.buffer_bytes)
        self._sealed = True
        self.dirty: list[GroupLog] = []
        self.running: FlushJob | None = None
        self._ordinary_bytes = journal.settings.ordinary_bytes_max
        self.seal_wanted = self.starved = self.large_waits = self.wide_wanted = False
        self.number = self.generation = self.large_file_bytes = 0

    def note_idle(self) -> None:
        self.seal_wanted = not self._sealed and not self.dirty and self.running is None

    def next_job(self) -> FlushJob | None:
        if self.running is not None:
            return None
        journal = self._journal
        if not self.dirty:
            wanted, self.seal_wanted = self.seal_wanted, False
            if wanted and journal.room < BLOCK_BYTES and journal.free:
                self.enter_next()
            return self.take_seal() if wanted and journal.room >= BLOCK_BYTES else None
        if self.large_waits and self._wide_file_helps():
            self.enter_next()  # small entries of other logs could keep the current file in use for long
        groups, length, count = self._take()
        if not groups and self._next_file_helps():
            self.enter_next()
            groups, length, count = self._take()
        self.starved = not groups
        if not groups:
            return None
        self.seal_wanted = False
        self._sealed = False
        if length > self._ordinary_bytes and any(self._is_large(item) for frames in groups for item in frames.items):
            journal.widen()
        saved = 0
        if 0 < journal.settings.write_once_bytes <= length and not self._store.disk_full:
            saved = self._write_once.choose(groups, journal.room - (0 if journal.free else self.kept_room()) - BLOCK_HEADER_BYTES - length)
        place = journal.take(BlockKind.FLUSH, length - saved, count)
        self.running = FlushJob(place, groups, self._writer, self._flush_complete, self._write_once.refer(place[0]) if saved else None)
        if journal.marked_generation != journal.generation:
            journal.marked_generation, self.running.mark = journal.generation, journal.mark
        return self.running

    def _next_file_helps(self) -> bool:
        """Nothing staged fits into the current file. Orders a larger file for a frame that needs one."""
        journal = self._journal
        if self.large_waits and self._wide_file_helps():
            return True
        first = [log.staged[0] for log in self.dirty if log.staged]
        if sum(map(self._is_large, first)) == len(self.dirty) and not any(log.hard_state_staged for log in self.dirty):
            return False
        large = [item.size for item in first if type(item) is Control and item.size > self._ordinary_bytes]
        if large:
            size_bytes = padded(max(large)) + journal.file_bytes  # other logs share the flush
            if journal.prefer(size_bytes):
                return True
            self.large_file_bytes = size_bytes
            if len(large) == len(self.dirty):
                return False
        return bool(journal.free and journal.position)

    def _is_large(self, item: Item) -> bool:
        return item.size > self._ordinary_bytes and type(item) is not Control

    def _wide_file_helps(self) -> bool:
        """Whether a large entry fits only into the next file. Asks for wide files if the journal has none."""
        journal = self._journal
        sizes = [log.staged[0].size for log in self.dirty if log.staged and self._is_large(log.staged[0])]
        if not sizes or min(sizes) + BLOCK_BYTES <= journal.room:
            return False
        self.wide_wanted = journal.file_bytes == journal.settings.journal_file_bytes
        return not self.wide_wanted and bool(journal.free)

    def take_seal(self) -> FlushJob:
        self.seal_wanted = False
        self._sealed = True
        self._checkpoints.wanted |= self._checkpoints.postponed and self.at_rest()
        self.running = FlushJob(self._journal.take(BlockKind.SEAL, 0, 0), [], self._writer, self._flush_complete)
        return self.running

    def enter_next(self) -> None:
        """Switch to the next journal file, and start to empty old ones before the last free file is needed."""
        check(self._journal.enter_next(), "no free journal file")
        self._reclaim.choose(self._store.disk_full)

    def kept_room(self) -> int:
        """Bytes of the current file that are reserved for hard states and copies while no other file is free."""
        journal, settings = self._journal, self._journal.settings
        if len(journal.files) < settings.journal_files:
            return 0
        return self._reclaim.reserve_bytes + journal.current_bytes // 16

    def _take(self) -> tuple[list[GroupFrames], int, int]:
        """Take frames for one flush: (frames by group, bytes, number of frames)."""
        room = self._journal.room
        entry_room = room - (0 if self._journal.free else self.kept_room())
        groups, length, count, self.dirty = take_frames(self.dirty, self._journal.settings, room, entry_room)
        self.large_waits = any(log.staged and self._is_large(log.staged[0]) for log in self.dirty) if self.dirty else False
        return groups, length, count

    def _flush_complete(self, job: FlushJob) -> None:
        self.running = None
        self.number = job.number
        generation = job.generation
        self.generation = generation
        holding, draft = self._holding, self._checkpoints.draft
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
        if job.early is not None:
            self._write_once.flushed()
        if deleted:
            self._store.deletions_flushed(deleted)

    def _after_controls(self, frames: GroupFrames, deleted: list[GroupLog]) -> None:
        """React to frames that created, replaced or trimmed a log. A log that was removed is added to `deleted`."""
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
                    self._store.stage(log)
            elif item.kind == FrameKind.GROUP_DELETED:
                deleted.append(log)

    def at_rest(self) -> bool:
        """Whether nothing is being written, and not because producers are paused or refused."""
        return self._sealed and not (self.dirty or self._store.disk_full or self._store.memory_is_short())

    def take_file_order(self) -> int:
        """Return and reset `large_file_bytes`. The next flush orders the file again if it is still needed."""
        size_bytes, self.large_file_bytes = self.large_file_bytes, 0
        return size_bytes

    def finish(self) -> None:
        """Seal the journal before it is closed. Blocks."""
        if not self._sealed and self._journal.room >= BLOCK_BYTES:
            self.take_seal().run()
