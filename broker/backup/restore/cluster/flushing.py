"""Runs the disk jobs of a log store that no node runs yet. Blocks."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future

from broker.backup.archive import BackupError
from wal.api import Job, WalStore

FLUSH_BYTES = 16 << 20
"""Many small partitions share an fsync."""
ENTRY_BYTES = 1024
"""Counted for each entry beside its payload, so that small entries do not fill the memory."""

StartThread = Callable[[Callable[[], None]], Future[None]]


class Flusher:
    """For one thread, which also owns the store. With `start_thread`, one flush runs while the next entries are prepared.

    Methods raise BackupError.
    """

    def __init__(self, store: WalStore, start_thread: StartThread | None = None) -> None:
        self._store = store
        self._start_thread = start_thread
        self._staged_bytes = 0
        self._running: tuple[Job, Future[None]] | None = None

    def note_appended(self, entries: int, size_bytes: int) -> None:
        """Start a flush if enough is staged. Waits for the one before."""
        self._staged_bytes += size_bytes + entries * ENTRY_BYTES
        if self._staged_bytes >= FLUSH_BYTES:
            self._staged_bytes = 0
            self._write_staged()

    def flush(self) -> None:
        """Everything that is staged is fsynced on return."""
        self._write_staged()
        self._catch_up()

    def _write_staged(self) -> None:
        """The last flush may still run on return."""
        while self._store.has_staged():
            self._catch_up()
            job = self._store.next_flush()
            if job is None:
                continue  # background work must first make room in the journal
            if self._start_thread is None:
                job.run()
                job.complete()
            else:
                self._running = job, self._start_thread(job.run)

    def _catch_up(self) -> None:
        """Finish the running flush and the background work. Only then can the next flush write straight to the segments."""
        if self._running is not None:
            flush, result = self._running
            result.result()
            flush.complete()
            self._running = None
        while (job := self._store.next_background()) is not None and not self._store.disk_full:
            job.run()
            job.complete()
        if self._store.disk_full:
            raise BackupError("the disk is full; make room and start again, and the restore continues")
