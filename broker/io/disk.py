"""Disk I/O on threads, outside the event loop. Implements `raft.api.Disk`; the simulator has its own.

`submit_*` and every `done` callback run on the loop thread. Jobs run on threads: two that take turns with flushes, one for background work, one to
process records of requests, two for reads and two for replicas that catch up, so that slow work never delays an fsync.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from queue import SimpleQueue
from typing import NamedTuple, Protocol

from broker.io.interpreter import TUNING
from broker.io.pauses import PAUSES
from raft.threads import starting_helper_threads
from wal.api import Flush

READ_THREADS = 2
PAUSE_S = 0.001
"""A flush after such a pause gets a thread that does not wait for a core. Behind another flush, waiting lets more records share the next one."""


class Runs(Protocol):
    def run(self) -> None: ...


Done = Callable[[BaseException | None], None]


class _GivingWay(NamedTuple):
    job: Runs

    def run(self) -> None:
        PAUSES.run(self.job.run)


class DiskThread:
    """A thread that runs jobs from a queue. None in the queue ends it. `interrupts`: when it wakes up, it may take the core of another thread."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, name: str, queue: SimpleQueue[tuple[Runs, Done] | None] | None = None, interrupts: bool = False
    ) -> None:
        self._loop = loop
        self.queue: SimpleQueue[tuple[Runs, Done] | None] = queue if queue is not None else SimpleQueue()
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        with nullcontext() if interrupts else starting_helper_threads():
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


class NodeDisk:
    """Implements `raft.api.Disk`. The caller submits one flush at a time."""

    def __init__(self, loop: asyncio.AbstractEventLoop, now_s: Callable[[], float] = time.perf_counter) -> None:
        self._now_s = now_s
        self._flushed_s = now_s()
        self._flush = DiskThread(loop, "wal-flush")
        self._prompt_flush = DiskThread(loop, "wal-flush-prompt", interrupts=True)
        self._background = DiskThread(loop, "wal-background")
        self._records = DiskThread(loop, "records")
        self._reads = _readers(loop, "wal-read")
        self._catch_ups = _readers(loop, "wal-catch-up")

    def submit_flush(self, job: Flush, done: Done) -> None:
        TUNING.on_flush(job.size_bytes)
        PAUSES.on_flush()
        follows_pause = self._now_s() - self._flushed_s > PAUSE_S
        thread = self._prompt_flush if follows_pause else self._flush
        thread.queue.put((job, partial(self._flushed, done)))

    def _flushed(self, done: Done, error: BaseException | None) -> None:
        self._flushed_s = self._now_s()
        done(error)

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
        threads = [self._flush, self._prompt_flush, self._background, self._records, *self._reads, *self._catch_ups]
        for thread in threads:
            thread.stop()
        for thread in threads:
            thread.join(timeout_s)
