"""Guards a worker process from inside: it sends beats to the keeper, logs a start that hangs, and ends the process if its event loop is blocked."""

from __future__ import annotations

import asyncio
import atexit
import faulthandler
import json
import logging
import mmap
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import IO, Any

from chronik import _processes
from chronik._forks import abandon_after_fork
from chronik._topics.failures import enable_log
from chronik._topics.processes import keeper
from chronik._topics.processes.last_verdicts import give_last_verdicts
from chronik._topics.processes.link import Link
from chronik._topics.processes.rules import FAILED
from chronik._topics.processes.stopping import Stop
from chronik._topics.timeouts import is_debugged, stack_of
from chronik._topics.worker import Worker

log = logging.getLogger("chronik")
STDERR = 2
BEAT_S = 0.5
BLOCKED_S = keeper.GRACE_S
"""A coroutine may block the event loop for so long beyond its timeout."""
SLOW_START_S = 30.0
"""A process logs its stacks if its imports and lifespans have taken so long, and again whenever that time has doubled."""


class Guard:
    """A guard starts the keeper of this process, and has a thread that talks to it. Make it before the application is imported."""

    def __init__(self, stop: Stop, link: Link | None) -> None:
        self._stop = stop
        self._pid = os.getpid()
        self._workers: Sequence[Worker] = ()
        self._loop_watch: _LoopWatch | None = None
        self._starting_s = 0.0
        self._start_warnings = 0
        self._writing = threading.Lock()
        self._keeper, self._flags = _start_keeper(link)
        assert self._keeper.stdin is not None
        self._pipe = self._keeper.stdin
        abandon_after_fork(self)
        if self._pid == 1:
            _exit_at_signal_of_keeper()
        _dump_to(STDERR if link is None else self._pipe.fileno())  # the keeper may end with a container before it can log
        _processes.end_children_with_this_process()
        stop.last_steps.append(self._name_children)
        atexit.register(self._name_children)
        threading.Thread(target=self._keep_beating, name="chronik-guard", daemon=True).start()

    @contextmanager
    def watching(self, workers: Sequence[Worker]) -> Iterator[None]:
        """Watch the calls of these workers. Enter it on their event loop, before they start."""
        for index, worker in enumerate(workers):
            worker.busy_flag = memoryview(self._flags)[index : index + 1]
        self.tell(timeouts_s=[worker.handler.timeout_s for worker in workers])
        self._workers = workers
        self._loop_watch = _LoopWatch()
        try:
            yield
        finally:
            self._loop_watch = None

    def tell(self, **facts: object) -> bool:
        """Write to the keeper, which gets it even if this process dies at once. Returns whether it is there."""
        with self._writing, suppress(OSError, ValueError):  # somebody has killed it, or this is a fork
            self._pipe.write(f"\n{json.dumps(facts)}\n".encode())
            return True
        return False

    def abandon(self) -> None:
        """The end of the pipe tells the keeper that this process has ended, so a fork must not keep it open."""
        _dump_to(STDERR)
        self._pipe.close()

    def _name_children(self) -> None:
        """They have another parent once this process has ended, and the keeper's last look may have missed the youngest."""
        if os.getpid() == self._pid:
            self.tell(children=keeper.descendants(self._pid))

    def _keep_beating(self) -> None:
        """A beat needs the GIL. A process that sends none for another reason is exempt."""
        try:
            while self.tell(is_exempt="pydevd" in sys.modules):  # that debugger pauses all threads
                if not self._workers:
                    self._maybe_warn_of_start()
                self._maybe_end_blocked_loop()
                time.sleep(BEAT_S)
        finally:
            self.tell(is_exempt=True)
            _dump_to(STDERR)
            log.error("The keeper or the guard of this process has ended, so nothing ends a call that freezes it; restart the process")

    def _maybe_warn_of_start(self) -> None:
        """The main thread imports, and a plain lifespan has a thread of its own. Neither is a daemon."""
        self._starting_s += BEAT_S
        if self._starting_s < SLOW_START_S * 2**self._start_warnings or is_debugged():
            return
        self._start_warnings += 1
        stacks = "\n".join(f"Thread {one.name} is at:\n{stack_of(one.ident)}" for one in threading.enumerate() if not one.daemon)
        enable_log()
        log.warning("Process %d has waited for an import or a lifespan for %.0f s.\n%s", self._pid, self._starting_s, stacks)

    def _maybe_end_blocked_loop(self) -> None:
        """A task that a call has started leads to no call. Then all running calls must be overdue, and their jobs become suspects."""
        watch = self._loop_watch
        if watch is None or watch.look() < BLOCKED_S:
            return
        owners = [worker for worker in self._workers if worker.timeouts.call_of(watch.task) is not None]
        running = owners or [worker for worker in self._workers if worker.busy]
        timeout_s = max((worker.handler.timeout_s or inf for worker in running), default=inf)
        if watch.blocked_s < timeout_s + BLOCKED_S or is_debugged():
            return
        stack = stack_of(watch.thread_id)
        log.error("A call has blocked the event loop for %.0f s, past its timeout, so the process ends. It is at:\n%s", watch.blocked_s, stack)
        self._stop.settle_calls = partial(give_last_verdicts, self._workers, watch.task) if owners else None
        self._stop.exit(FAILED)


class _LoopWatch:
    """Measures how long one task has blocked the event loop. It counts beats, because a clock would also count a suspension."""

    def __init__(self) -> None:
        self.thread_id = threading.get_ident()
        self.task: asyncio.Task[Any] | None = None
        self.blocked_s = 0.0
        self._loop = asyncio.get_running_loop()
        self._answered = threading.Event()

    def look(self) -> float:
        """Call it once for each beat. Returns `blocked_s`."""
        task = asyncio.current_task(self._loop)
        if task is self.task and not self._answered.is_set():
            self.blocked_s += BEAT_S
        else:
            self.blocked_s = 0.0
            self.task = task
            self._answered.clear()
        if self.blocked_s <= BEAT_S:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._answered.set)
        return self.blocked_s


def _start_keeper(link: Link | None) -> tuple[_processes.Process, mmap.mmap]:
    """Return it with the memory that it shares. Its output goes to the parent, where a socket can be an output."""
    with _file_in_memory() as file:
        file.truncate(keeper.FLAGS_BYTES)
        flags = keeper.map_flags(os.getpid(), file.fileno())
        options: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": STDERR, "bufsize": 0}
        if sys.platform != "win32":
            options["pass_fds"] = [file.fileno()]
            if link is not None:
                options["stdout"] = link.connection.fileno()
        arguments = map(str, [os.getpid(), file.fileno(), int(link is not None)])
        process = _processes.start([sys.executable, "-I", "-S", keeper.__file__, *arguments], apart=True, **options)
    if sys.platform != "win32":
        process.wait()  # it goes on in a fork, which is no child of this process
    return process, flags


def _file_in_memory() -> IO[bytes]:
    """A container may have no folder to write to."""
    if hasattr(os, "memfd_create"):
        with suppress(OSError):
            return open(os.memfd_create("chronik-calls"), "r+b")
    return tempfile.TemporaryFile()


def _dump_to(descriptor: int) -> None:
    """Write the stacks there at a crash, and at the keeper's signal. Neither needs the GIL."""
    faulthandler.enable(descriptor)
    if sys.platform != "win32":
        faulthandler.register(keeper.DUMP_SIGNAL, descriptor, chain=True)


def _exit_at_signal_of_keeper() -> None:
    """The first process of a container dies of no signal from inside. So C's `_exit` becomes the handler; one in Python would need the GIL."""
    import ctypes

    library = ctypes.CDLL(None)
    library.signal(int(keeper.DUMP_SIGNAL), library._exit)
