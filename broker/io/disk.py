"""Disk I/O outside the event loop: threads, and io_uring for large flushes. Implements `raft.api.Disk`; the simulator has its own.

`submit_*` and every `done` callback run on the loop thread. Jobs run on threads: one for flushes, one for background work, one to process records of
requests, two for reads and two for replicas that catch up, so that slow work never delays an fsync. Flushes through io_uring need no thread.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import NamedTuple, Protocol

from broker.io.interpreter import TUNING
from broker.io.pauses import PAUSES
from raft.threads import starting_helper_threads
from wal.api import Flush
from wal.uring import KernelWriter

log = logging.getLogger("chronik_server")

READ_THREADS = 2
KERNEL_WRITE_BYTES = 32 << 10
"""Minimum size of a flush for io_uring. Small flushes have a lower latency on a thread when processors are busy: p99 is 7 ms instead of 9 at
1,000 records/s (docs/adr/0042)."""
NOT_STARTED = (errno.EINVAL, errno.EOPNOTSUPP, errno.ENOSYS)
"""Errors of io_uring that mean that the write was not started, as opposed to a disk error."""


class Runs(Protocol):
    def run(self) -> None: ...


Done = Callable[[BaseException | None], None]


class _GivingWay(NamedTuple):
    job: Runs

    def run(self) -> None:
        PAUSES.run(self.job.run)


class DiskThread:
    """A thread that runs jobs from a queue. None in the queue ends it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str, queue: SimpleQueue[tuple[Runs, Done] | None] | None = None) -> None:
        self._loop = loop
        self.queue: SimpleQueue[tuple[Runs, Done] | None] = queue if queue is not None else SimpleQueue()
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        with starting_helper_threads():
            self._thread.start()

    def _serve(self) -> None:
        while (item := self.queue.get()) is not None:
            job, done = item
            error: BaseException | None = None
            try:
                job.run()
            except BaseException as caught:  # noqa: BLE001 - passed to `done` on the loop thread
                error = caught
            try:
                self._loop.call_soon_threadsafe(done, error)
            except RuntimeError:
                return  # the event loop is closed
            del item, job, done  # release the buffers while the thread waits

    def stop(self) -> None:
        self.queue.put(None)

    def join(self, timeout_s: float) -> None:
        self._thread.join(timeout_s)


def _readers(loop: asyncio.AbstractEventLoop, name: str) -> list[DiskThread]:
    """Threads that share one queue."""
    first = DiskThread(loop, f"{name}-1")
    return [first, *(DiskThread(loop, f"{name}-{number}", first.queue) for number in range(2, READ_THREADS + 1))]


class KernelFlushes:
    """Writes and fsyncs flushes through io_uring, one at a time. `done` is never called inside `start`.

    `refused(job, done, error)` is called for a flush that io_uring did not start.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, refused: Callable[[Flush, Done, OSError], None]) -> None:
        """Raises OSError if io_uring is not available."""
        self._writer = KernelWriter()
        self._refused = refused
        self._out: tuple[Flush, Done] | None = None
        self._loop = loop
        loop.add_reader(self._writer.eventfd, self._readable)

    def start(self, job: Flush, done: Done) -> bool:
        """Start a flush. Returns False if io_uring cannot write it; else `done` or `refused` will be called."""
        place = job.kernel_write()
        if place is None:
            return False
        try:
            self._writer.start(*place)
        except OSError as error:
            self._refused(job, done, error)
        else:
            self._out = job, done
        return True

    def _readable(self) -> None:
        error: BaseException | None = None
        if self._out is None:
            return
        job, done = self._out
        try:
            result = self._writer.finish()
            if result is None:
                return
            self._out = None
            if -result in NOT_STARTED:
                self._refused(job, done, OSError(-result, os.strerror(-result)))
                return
            job.kernel_write_done(result)
        except Exception as caught:  # noqa: BLE001 - passed to the driver
            error = caught
        done(error)

    def stop(self, timeout_s: float) -> None:
        """Wait for the running flush, without calling `done`."""
        self._loop.remove_reader(self._writer.eventfd)
        self._writer.close(timeout_s)


class NodeDisk:
    """Implements `raft.api.Disk`."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._flush = DiskThread(loop, "wal-flush")
        self._background = DiskThread(loop, "wal-background")
        self._records = DiskThread(loop, "records")
        self._reads = _readers(loop, "wal-read")
        self._catch_ups = _readers(loop, "wal-catch-up")
        self._kernel: KernelFlushes | None = None
        try:
            self._kernel = KernelFlushes(loop, self._refused)
        except OSError as error:
            log.info("io_uring is not available, using the flush thread: %s", error)

    def submit_flush(self, job: Flush, done: Done) -> None:
        TUNING.on_flush(job.size_bytes)
        PAUSES.on_flush()
        if self._kernel is None or job.size_bytes < KERNEL_WRITE_BYTES or not self._kernel.start(job, done):
            self._flush.queue.put((job, done))

    def _refused(self, job: Flush, done: Done, why: OSError) -> None:
        """io_uring has written nothing, so nothing is lost. The flush thread writes this flush and all later ones."""
        log.warning("io_uring failed: %s; using the flush thread from now on", why)
        if self._kernel is not None:
            self._kernel.stop(0)  # no flush is running
            self._kernel = None
        self._flush.queue.put((job, done))

    def submit_background(self, job: Runs, done: Done) -> None:
        self._background.queue.put((job, done))

    def submit_read(self, job: Runs, done: Done) -> None:
        self._reads[0].queue.put((_GivingWay(job), done))

    def submit_catch_up(self, job: Runs, done: Done) -> None:
        self._catch_ups[0].queue.put((job, done))

    def submit_records(self, job: Runs, done: Done) -> None:
        """Process records of a request outside the event loop."""
        self._records.queue.put((job, done))

    def stop(self, timeout_s: float = 5.0) -> None:
        """Finish all submitted jobs, waiting up to `timeout_s` for each thread."""
        threads = [self._flush, self._background, self._records, *self._reads, *self._catch_ups]
        for thread in threads:
            thread.stop()
        for thread in threads:
            thread.join(timeout_s)
        if self._kernel is not None:
            self._kernel.stop(timeout_s)
            self._kernel = None
