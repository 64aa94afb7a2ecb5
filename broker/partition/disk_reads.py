"""Disk reads for the consumers of a partition. Those that need the same entries at the same time share one; later ones find them in the cache."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial

from broker.partition.read_cache import ReadCache
from raft.api import Clock, Group
from wal.api import ReadJob
from wal.entry import Entry, GroupId

RUNNING_MAX = 2
"""Reads of one partition at a time. Further fetches wait, and then look into the cache again: they may want another part of the same large entry."""
SHARERS_MAX = 16
"""Fetches that wait for one read. All of them respond in one turn of the event loop."""

Found = Callable[[Sequence[Entry] | None], None]
"""Gets the entries; an empty sequence if the read has failed; None if the caller must start over."""


class _Read:
    __slots__ = ("end_offset", "job", "max_bytes", "offset", "version", "waiters")

    def __init__(self, job: ReadJob, offset: int, max_bytes: int, end_offset: int, version: int) -> None:
        self.job = job
        self.offset = offset
        self.max_bytes = max_bytes
        self.end_offset = end_offset
        self.version = version
        self.waiters: list[Found] = []


class DiskReads:
    """`_running`: the newest unfinished read, by offset. `_count`: all unfinished ones. `_version`: how often the log's entries were replaced."""

    __slots__ = ("_cache", "_clock", "_count", "_group_id", "_queue", "_running", "_version")

    def __init__(self, group_id: GroupId, cache: ReadCache | None, clock: Clock) -> None:
        self._clock = clock
        self._group_id = group_id
        self._cache = cache
        self._running: dict[int, _Read] = {}
        self._queue: deque[Found] | None = None  # an empty one takes 600 bytes in each partition
        self._count = self._version = 0
        self.forget()  # this node may have had another replica of the partition

    def cached(self, offset: int, max_bytes: int) -> list[Entry]:
        """See `ReadCache.find`."""
        return self._cache.find(self._group_id, offset, max_bytes) if self._cache is not None else []

    def forget(self) -> None:
        """Entries from before a compaction must not be served after it: the partition no longer knows which of their transactions were aborted."""
        self._version += 1
        self._running.clear()
        if self._cache is not None:
            self._cache.forget(self._group_id)

    def read(self, group: Group, offset: int, max_bytes: int, high_watermark: int, found: Found) -> None:
        """Read from the entry that contains `offset`, which is below `high_watermark`."""
        read = self._running.get(offset)
        if read is not None and read.max_bytes >= max_bytes and len(read.waiters) < SHARERS_MAX:
            read.waiters.append(found)
            return
        if self._count >= RUNNING_MAX:
            self._queue = self._queue or deque()
            self._queue.append(found)
            return
        read = _Read(group.log.read_job_at_offset(offset, max_bytes, joined=True), offset, max_bytes, high_watermark, self._version)
        read.waiters.append(found)
        self._running[offset] = read
        self._count += 1
        group.read(read.job, partial(self._finish, read))

    def _serve_queue(self) -> None:
        try:
            for _ in range(SHARERS_MAX):
                if not self._queue or self._count >= RUNNING_MAX:
                    break
                self._queue.popleft()(None)
        finally:
            if self._queue and self._count < RUNNING_MAX:
                self._clock.call_soon(self._serve_queue)

    def _finish(self, read: _Read, error: BaseException | None) -> None:
        self._count -= 1
        if self._running.get(read.offset) is read:
            del self._running[read.offset]
        entries: list[Entry] = []
        current = read.version == self._version
        with ExitStack() as calls:  # every waiter is called, whatever raises
            calls.callback(self._serve_queue)
            for found in reversed(read.waiters):
                calls.callback(found, entries if current else None)
            if current and error is None:
                # A job may take entries from memory. Those that were not committed at its start may have been truncated since.
                entries.extend([entry for entry in read.job.entries if entry.base_offset < read.end_offset])
                if self._cache is not None:
                    self._cache.put(self._group_id, entries)
