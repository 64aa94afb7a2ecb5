"""Write-behind: copies committed entries from memory to segments, and accepts or withdraws the pieces that flushes have written early.

Tracks which logs have enough to write, which segment files are not fsynced yet, and which written entries stay in memory for readers of the log's
end. `wal.logs.background` decides when a job runs. Loop thread only, except for the jobs.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import Final

from chronik._base.errors import check
from wal.api import AppliedState, StartState
from wal.disks import Disks
from wal.entry import Entry
from wal.filesystem import FileSystem
from wal.journal.journal import Journal
from wal.logs.early import Withdrawal
from wal.logs.group_log import GroupLog, Owner
from wal.logs.jobs import WriteBehindJob
from wal.logs.log_cache import LogCache
from wal.region import RegionWriter
from wal.segments.segment import Describe, PieceTask, SegmentHeader, SegmentInfo, entry_frames_bytes
from wal.settings import BLOCK_BYTES, WalSettings
from wal.system import folder_name

JOB_BYTES: Final = 16 << 20
JOB_GROUPS: Final = 64


def _is_worth_sealing(active: SegmentInfo, entries: Sequence[Entry]) -> bool:
    """Return whether the file is much larger than the next one, which begins with `entries`."""
    return active.end_position - active.state_bytes > 2 * (entry_frames_bytes(entries) + 2 * BLOCK_BYTES)


class WriteBehind:
    """One per store.

    `queued`: logs with enough entries for a piece. `holding`: logs with flushed entries that are in no segment. Both in order of arrival.
    `unsynced`: segment files written since the last checkpoint; the next one fsyncs them. Invariant: `Owner.memory_bytes` does not include entries in
    segments. `running`: the piece that the running job writes for a log.
    """

    __slots__ = (
        "_describe",
        "_directory",
        "_disk",
        "_fs",
        "_owner",
        "_settings",
        "_to_seal",
        "_uncompared",
        "_writer",
        "cache",
        "holding",
        "queued",
        "running",
        "unsynced",
    )

    def __init__(self, owner: Owner, fs: FileSystem, disks: Disks, settings: WalSettings, describe: Describe) -> None:
        self._owner = owner
        self._fs = fs
        self._directory = disks.directory
        self._disk = disks.segments
        self._settings = settings
        self._describe = describe
        self._writer = RegionWriter(settings.buffer_bytes)
        self.queued: dict[GroupLog, None] = {}
        self.holding: dict[GroupLog, None] = {}
        self.unsynced: dict[str, None] = {}
        self.running: dict[GroupLog, PieceTask] = {}
        self.cache = LogCache(settings.cache_bytes)
        self._uncompared: list[GroupLog] = []  # see `largest`
        self._to_seal: dict[GroupLog, None] = {}  # see `plan_sealing`

    def queue(self, log: GroupLog) -> None:
        log.is_queued = True
        self.queued[log] = None

    def forget(self, log: GroupLog) -> None:
        """Remove a deleted log."""
        self.queued.pop(log, None)
        self._to_seal.pop(log, None)

    def request_seal(self, log: GroupLog) -> None:
        self._to_seal[log] = None

    def ready(self) -> list[GroupLog]:
        """The queued logs, without those that wait for their state machine. They are written only if memory or the journal runs short."""
        return [log for log in self.queued if not log.awaits_start()]

    def unwritten(self) -> list[GroupLog]:
        """Logs with at least one entry to write."""
        return [log for log in self.holding if log.has_writable]

    def largest(self) -> list[GroupLog]:
        """The logs with the most bytes to write, as many as one job takes. Each call compares the next `groups_per_step` logs."""
        count = self._settings.groups_per_step
        if not self._uncompared or len(self.holding) <= count:
            self._uncompared = list(self.holding)
        logs = self._uncompared[:count]
        del self._uncompared[:count]
        return heapq.nlargest(JOB_GROUPS, logs, key=lambda log: log.writable_bytes)

    def plan_releasing(self, journal: Journal) -> WriteBehindJob | None:
        """For a full disk: begin the segments after which all earlier ones can be deleted. The entries before them are skipped, not written."""
        job = WriteBehindJob(self._fs, self._disk, self._writer, self._describe, self._settings)
        job.reserve_bytes = 0
        for log in list(self.queued):
            if len(job.tasks) >= JOB_GROUPS:
                break
            state = log.released_start()
            if state is None:
                continue
            del self.queued[log]
            log.is_queued = False
            if log.early:
                self._plan_early(job, log, journal, urgent=True)
            else:
                task = self.running[log] = self._plan_start(log, state, journal.generation)
                job.add(log, task)
        return job if job.tasks or job.withdrawals else None

    def plan_sealing(self, journal: Journal) -> WriteBehindJob | None:
        """For a full disk: seal the active files for which that was requested, by beginning the next with one entry. Each request has one attempt."""
        job = WriteBehindJob(self._fs, self._disk, self._writer, self._describe, self._settings)
        job.reserve_bytes = self._settings.reserve_bytes // 4
        for log in list(self._to_seal)[:JOB_GROUPS]:
            del self._to_seal[log]
            active = log.durable.segments.active
            if log.early:
                self._plan_early(job, log, journal, urgent=True)
            elif active is not None and log.has_piece() and _is_worth_sealing(active, log.writable_entries(0)):
                task = self.running[log] = self._plan_piece(log, journal.generation, seals=True)
                job.add(log, task)
        return job if job.tasks or job.withdrawals else None

    def _plan_start(self, log: GroupLog, state: StartState, generation: int) -> PieceTask:
        segments = log.durable.segments
        number = segments.coming = segments.coming or segments.reserve()
        header = SegmentHeader(log.key[0], log.partition, number, state.index + 1, state.next_offset, state.term, log.topic)
        task = PieceTask(f"{self._directory}/wal/{folder_name(log.topic)}", log.key, [], (number, BLOCK_BYTES, 0), header, state)
        task.generation = generation
        log.taken_index = max(log.taken_index, state.index)
        return task

    def plan(self, logs: Sequence[GroupLog], journal: Journal, urgent: bool) -> WriteBehindJob | None:
        """Plan the next step for each of `logs`, within the limits of one job. `urgent`: committed entries cannot wait for later ones."""
        job = WriteBehindJob(self._fs, self._disk, self._writer, self._describe, self._settings)
        for log in logs:
            if job.size_bytes >= JOB_BYTES or len(job.tasks) >= JOB_GROUPS:
                break
            self.queued.pop(log, None)
            log.is_queued = False
            if log.early:
                self._plan_early(job, log, journal, urgent)
            elif log.has_piece():
                task = self.running[log] = self._plan_piece(log, journal.generation)
                job.add(log, task)
        return job if job.tasks or job.withdrawals else None

    def _plan_early(self, job: WriteBehindJob, log: GroupLog, journal: Journal, urgent: bool) -> None:
        """Accept the early pieces that are committed. If the first one is in the way, withdraw all."""
        limit = min(log.early_limit(), log.writable_index)
        committed = [piece.task for piece in log.early if piece.flushed and piece.task.entries[-1].index <= limit]
        for task in committed:
            job.add(log, task)
            log.taken_index = task.entries[-1].index
        first = log.early[0].task
        if not committed and log.early[-1].flushed and (urgent or first.entries[-1].index > log.early_limit()):
            log.early_index = 0
            in_use = {(file.path, file.generation) for file in journal.files}  # entries of the other files were copied forward
            slots = [slot for piece in log.early for slot in piece.slots if (slot.path, slot.generation) in in_use]
            job.withdrawals[log] = Withdrawal(first.path, first.place[1], slots)

    def _plan_piece(self, log: GroupLog, generation: int, seals: bool = False) -> PieceTask:
        segments = log.durable.segments
        directory = f"{self._directory}/wal/{folder_name(log.topic)}"
        active = segments.active
        entries = log.writable_entries(0 if seals else self._settings.segment_piece_bytes_max)
        full = active is not None and (
            active.end_position - active.state_bytes + entry_frames_bytes(entries) > max(self._settings.segment_bytes, active.state_bytes)
        )
        start = log.due_start()
        # A damaged log gets new files: its active segment may be missing or too short, and the next recovery must see that, too.
        if start is None and active is not None and not log.quarantined and (not (full or seals) or active.last_index < active.first_index):
            task = PieceTask(directory, log.key, entries, (active.number, active.end_position, active.pieces), None)
            task.resume = segments.resume
        else:
            number = segments.coming = segments.coming or segments.reserve()
            first, offset = segments.written_index + 1, segments.written_offset
            header = SegmentHeader(log.key[0], log.partition, number, first, offset, segments.written_term, log.topic)
            task = PieceTask(directory, log.key, entries, (number, BLOCK_BYTES, 0), header, start.state if start is not None else None)
        task.generation = generation
        log.taken_index = max(log.taken_index, entries[-1].index if entries else 0)
        return task

    def failed(self, job: WriteBehindJob) -> None:
        """Queue the logs of a failed job again."""
        self.running.clear()
        for log in [*job.logs, *job.withdrawals]:
            log.early_index = 0
            log.durable.segments.resume = True
            log.taken_index = min(log.taken_index, log.durable.segments.written_index)
            self.queue_again(log)

    def complete(self, job: WriteBehindJob) -> None:
        """Record the written pieces, which are not fsynced yet. Skips logs that a snapshot has replaced meanwhile."""
        self.running.clear()
        for log, withdrawal in job.withdrawals.items():
            if not log.quarantined:  # otherwise the file may be missing
                self.unsynced[withdrawal.path] = None
            log.early = []
            self.queue_again(log)
        for log, task, incarnation in zip(job.logs, job.tasks, job.incarnations, strict=True):
            if log.incarnation == incarnation:
                self._written(log, task)

    def _written(self, log: GroupLog, task: PieceTask) -> None:
        record = task.record
        if record is None:
            check(False, f"piece of {task.path} has no record")
            return
        durable = log.durable
        segments = durable.segments
        entries = task.entries
        number, position, _ = task.place
        if task.state is not None and task.state.index > segments.written_index:
            self._skip(log, task.state.index)
        if task.header is not None:
            if segments.active is not None:
                segments.sealed.append(segments.active)
            created_ms = log.created_ms if segments.active is None else self._owner.wall_ms()  # the first entries may have waited for long
            if task.state is not None:
                created_ms = log.starts.pop(0).created_ms
            segments.active = SegmentInfo(
                number,
                record.first_index,
                record.base_offset,
                record.first_index - 1,
                position,
                -1,
                0,
                created_ms,
                task.size if task.state is not None else 0,
            )
            segments.coming = 0
        active = segments.active
        if active is None:
            check(False, f"piece of {task.path} belongs to no segment")
            return
        if task.early:
            del log.early[0]
        segments.resume = False
        active.recent.append(record)
        active.pieces += 1
        active.end_position = position + task.size
        self.unsynced[task.path] = None
        if entries:
            active.last_index = entries[-1].index
            active.max_timestamp = max(active.max_timestamp, record.max_timestamp)
            self._release_memory(log, entries)
        else:
            durable.begin = None
            log.advance_start()
        self.queue_again(log)

    def _skip(self, log: GroupLog, index: int) -> None:
        """The log begins anew after `index`, as after a snapshot. Until the next checkpoint, recovery uses the old files and the journal."""
        durable = log.durable
        segments = durable.segments
        log.starts = [start for start in log.starts if start.state.index >= index]
        state = log.starts[0].state
        self._release_memory(log, log.between(segments.written_index + 1, index))
        segments.reset(index, state.term, state.next_offset)
        if durable.applied is None or durable.applied.index < index:
            durable.applied = AppliedState(index, state.data)  # recovery could not apply the skipped entries to an earlier state

    def _release_memory(self, log: GroupLog, entries: Sequence[Entry]) -> None:
        """`entries` are in a segment now: keep them in memory only as long as the cache has room."""
        durable, last = log.durable, entries[-1]
        segments = durable.segments
        size = sum(entry.size for entry in entries)
        segments.written_index, segments.written_term, segments.written_offset = last.index, last.term, last.base_offset + last.record_count
        durable.prune()
        if not durable.ranges:
            self.holding.pop(log, None)
        log.writable_bytes -= size
        self._owner.memory_bytes -= size
        self._owner.memory_entries -= len(entries)
        self.cache.add(log, last.index, size + self._settings.entry_overhead_bytes * len(entries))

    def queue_again(self, log: GroupLog) -> None:
        """Queue `log` if there is enough to do."""
        if log.deleted or log.is_queued:
            return
        if log.writable_bytes >= self._settings.segment_piece_bytes or (log.starts and log.has_piece()) or log.early_is_void():
            self.queue(log)
