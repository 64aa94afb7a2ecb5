"""Removes files that no log needs: moves them to `trash/`, and deletes them some time later.

A job frees up to STEP_BYTES, which is more than a write-behind job writes: deletion keeps up with the producers, however small the segments are. A
larger file is cut in steps before it is removed: to remove it at once could delay an fsync of the journal. Loop thread only, except for the job.
"""

from __future__ import annotations

import heapq
from collections.abc import Mapping, Sequence, Set

from wal.checkpoints.checkpoint import Removal
from wal.disks import beside_segments, both_places
from wal.entry import GroupId, group_id
from wal.filesystem import FileSystem
from wal.logs.group_log import GroupLog
from wal.logs.jobs import BackgroundJob, RemovalJob
from wal.segments.read_job import SegmentAccess
from wal.segments.segment import segment_name
from wal.system import folder_name

STEP_BYTES = 64 << 20
FILES_PER_JOB = 100
REMOVALS_PER_JOB = 1000


class TrashJob(BackgroundJob):
    """Remove the files `left` in turn, until STEP_BYTES are free; of a larger one, cut off that much. Then `left` has those that still exist.

    A file with another name is never cut: the segments of a damaged replica are kept for examination as links.
    """

    __slots__ = ("left",)

    def __init__(self, fs: FileSystem, root: str, paths: Sequence[str]) -> None:
        super().__init__(fs, root)
        self.left = list(paths)

    def work(self) -> None:
        freed = 0
        while self.left and freed < STEP_BYTES:
            freed += self._free(self.left[0])

    def _free(self, path: str) -> int:
        """Remove or cut the first file of `left`. Returns the freed bytes."""
        size = 0
        if self.fs.exists(path):
            size = self.fs.size(path)
            if size > STEP_BYTES and self.fs.links(path) == 1:
                file = self.fs.open(path, write=True)
                try:
                    file.truncate(size - STEP_BYTES)
                finally:
                    file.close()
                return STEP_BYTES
            self.fs.remove(path)
        del self.left[0]
        return size


class Trash:
    """The files in `trash/` and when to delete them. Use: `add` after a file was moved there, then `next_job` until it returns None."""

    __slots__ = ("_fs", "_root", "directory", "waiting")

    def __init__(self, fs: FileSystem, root: str) -> None:
        self._fs = fs
        self._root = root
        self.directory = beside_segments(fs, root, "trash")
        self.waiting: list[tuple[int, str]] = []  # (due ms, path), a heap

    def recover(self) -> None:
        """Delete what an earlier run has left, without delay."""
        for folder in both_places(self._root, "trash"):
            for name in self._fs.list(folder):
                self.add(f"{folder}/{name}", 0)

    def add(self, path: str, due_ms: int) -> None:
        heapq.heappush(self.waiting, (due_ms, path))

    def next_job(self, now_ms: int | None) -> TrashJob | None:
        """The next step for files that are due at `now_ms`; None: for any files, because the disk is full."""
        paths: list[str] = []
        while self.waiting and len(paths) < FILES_PER_JOB and (now_ms is None or self.waiting[0][0] <= now_ms):
            paths.append(heapq.heappop(self.waiting)[1])
        return TrashJob(self._fs, self._root, paths) if paths else None

    def finish(self, job: TrashJob) -> None:
        """`job` has ended, or failed for lack of resources."""
        for path in job.left:
            self.add(path, 0)


class Removals:
    """Files to remove. `surplus`: journal files, which are deleted at once. `pending`: segments and deleted groups, which are moved to the trash.

    Each checkpoint contains `pending`, so that a crash leaves no file behind.
    """

    __slots__ = ("_access", "_fs", "_logs", "_root", "_trash", "_unsynced", "pending", "surplus")

    def __init__(
        self, fs: FileSystem, root: str, trash: Trash, access: SegmentAccess, unsynced: dict[str, None], logs: Mapping[GroupId, GroupLog]
    ) -> None:
        """`unsynced`: files that the next checkpoint fsyncs."""
        self._fs = fs
        self._root = root
        self._trash = trash
        self._access = access
        self._unsynced = unsynced
        self._logs = logs
        self.pending: list[Removal] = []
        self.surplus: list[str] = []

    def has_group(self, group: GroupId) -> bool:
        """Whether files of this deleted group are still there."""
        return any(removal.whole and group_id(removal.topic_id, removal.partition) == group for removal in self.pending)

    def add_groups(self, logs: Sequence[GroupLog]) -> None:
        """Remove all files of deleted groups."""
        keys = {log.key for log in logs}
        self.pending = [removal for removal in self.pending if removal.whole or (removal.topic_id, removal.partition) not in keys]
        self.pending += [Removal(log.topic, log.key[0], log.partition, [], True) for log in logs]

    def next_job(self) -> RemovalJob:
        """Call `complete` after the job, or `moved` if it failed."""
        removals = self.pending[:REMOVALS_PER_JOB]
        return RemovalJob(self._fs, self._root, self._trash.directory, removals, list(self.surplus), self._used(removals))

    def _used(self, removals: Sequence[Removal]) -> Set[tuple[str, int, int]]:
        """The segments of other logs beside those of deleted groups: a topic that was deleted may have a successor of the same name."""
        beside = {(removal.topic, removal.partition) for removal in removals if removal.whole}
        logs = [log for log in self._logs.values() if (log.topic, log.partition) in beside] if beside else ()
        return {(log.topic, log.partition, segment.number) for log in logs for segment in log.durable.segments.all()}

    def complete(self, job: RemovalJob) -> None:
        self.moved(job)
        done = {id(removal) for removal in job.removals}  # an equal one may have been added since
        self.pending = [removal for removal in self.pending if id(removal) not in done]
        self.surplus = [path for path in self.surplus if path not in job.paths]
        directory = self._access.directory
        paths = {f"{directory}/{folder_name(one.topic)}/{segment_name(one.partition, number)}" for one in job.removals for number in one.numbers}
        self._access.forget(paths, {(one.topic_id, one.partition) for one in job.removals if one.whole})

    def moved(self, job: RemovalJob) -> None:
        """Delete the moved files later, and keep the next checkpoint from fsyncing them. Their paths are unambiguous: no segment was written while
        the job ran. The files of a deleted group are deleted at once."""
        now_ms = self.now_ms()
        for removal, path, trashed in job.moved:
            self._unsynced.pop(path, None)
            log = None if removal.whole else self._logs.get(group_id(removal.topic_id, removal.partition))
            self._trash.add(trashed, now_ms + log.delete_delay_ms if log is not None else 0)

    def now_ms(self) -> int:
        return self._access.now_ms() if self._access.now_ms is not None else 0
