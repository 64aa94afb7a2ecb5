"""Watches a worker process from inside, and decides whether it hangs (docs/adr/0155).

It hangs only if a call has passed its own timeout, and the command has made timeouts binding. Such a command also ends a process that is frozen
for minutes. Whatever else stops its event loop gets a warning.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import Any

from chronik._clock import monotonic
from chronik._kafka.client.sharing.loop import native
from chronik._topics.failures import enable_log
from chronik._topics.port import Probes, heading
from chronik._topics.processes import rules
from chronik._topics.processes.keeping import Keeping
from chronik._topics.processes.last_verdicts import give_last_verdicts
from chronik._topics.processes.link import Link
from chronik._topics.processes.native import pause, start_thread
from chronik._topics.processes.stopping import Stop
from chronik._topics.timeouts import is_debugged, stack_of
from chronik._topics.worker import Worker

log = logging.getLogger("chronik")
BEAT_S = 0.5
STALL_S = 5.0
"""A process warns if it stands still for so long, or its event loop does."""
GRACE_S = 5.0
"""A call may stop its process for so long beyond its timeout."""


def limit_s(timeout_s: float | None, is_binding: bool) -> float:
    """Return for how long a process may stand still while a call with this timeout runs."""
    if timeout_s is None:
        return inf
    return timeout_s + GRACE_S if is_binding else max(timeout_s + GRACE_S, rules.FROZEN_S)


def freeze_limit_s(timeout_s: float | None, is_binding: bool) -> float:
    """Return the same for a process without any sign of life."""
    return rules.UNTIMED_FROZEN_S if timeout_s is None and is_binding else limit_s(timeout_s, is_binding)


class Guard:
    """A guard has a thread that watches the event loop, and a keeper that watches that thread. Make it on that loop, before the lifespans."""

    def __init__(self, workers: Sequence[Worker], stop: Stop, link: Link | None, is_binding: bool) -> None:
        self._workers = workers
        self._stop = stop
        self._is_binding = is_binding
        self._loop_watch: _LoopWatch | None = None
        self._has_started = False
        self._starting_s = 0.0
        self._stalls = 0
        self._keeping = Keeping(workers, [freeze_limit_s(worker.handler.timeout_s, is_binding) for worker in workers], link)
        self._keeping.set_exempt(True)  # a lifespan has no timeout
        stop.last_steps.append(self._keeping.name_children)
        start_thread(self._keep_watching)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch the event loop. Enter it there, before the workers start."""
        self._keeping.set_exempt(False)
        self._has_started = True
        self._loop_watch = _LoopWatch()
        try:
            yield
        finally:
            self._loop_watch = None

    def extended(self, probes: Probes) -> Probes:
        """Return probes that also show the stalls."""
        return probes._replace(
            handler_metrics=lambda: [*probes.handler_metrics(), *self._metrics()],
            health_problem=lambda: probes.health_problem() or self._problem(),
        )

    def _metrics(self) -> Iterator[str]:
        yield from heading("chronik_run_stalls_total", "counter", "Times that a worker process or its event loop has stood still.")
        yield f"chronik_run_stalls_total {self._stalls}"

    def _problem(self) -> str | None:
        watch = self._loop_watch
        if watch is None or watch.blocked_s < STALL_S:
            return None
        return f"the event loop has been blocked for {watch.blocked_s:.0f} s"

    def _keep_watching(self) -> None:
        while True:
            self._keeping.beat()
            if "pydevd" in sys.modules:  # that debugger pauses all threads
                self._keeping.set_exempt(True)
            paused_s = monotonic()
            pause(BEAT_S)
            watch = self._loop_watch
            if not self._has_started:
                self._maybe_warn_of_start()
            elif watch is not None:
                watch.look()
                self._maybe_warn_of_stall(watch, monotonic() - paused_s)
                if self._is_binding:
                    self._maybe_end_hang(watch)

    def _maybe_warn_of_start(self) -> None:
        """A plain lifespan has a thread of its own, which is no daemon."""
        self._starting_s += BEAT_S
        if self._starting_s % rules.SLOW_START_S == 0 and not is_debugged():
            stacks = "\n".join(f"Thread {one.name} is at:\n{stack_of(one.ident)}" for one in threading.enumerate() if not one.daemon)
            enable_log()
            log.warning("Process %d has waited for a lifespan for %.0f s.\n%s", os.getpid(), self._starting_s, stacks)

    def _maybe_warn_of_stall(self, watch: _LoopWatch, beat_s: float) -> None:
        if beat_s >= STALL_S:
            self._stalls += 1
            log.warning("This process has stood still for %.0f s, because C code held the GIL or it was suspended", beat_s)
        if STALL_S <= watch.blocked_s < STALL_S + BEAT_S:
            self._stalls += 1
            log.warning("The event loop has been blocked for %.0f s, so no value begins. It is at:\n%s", watch.blocked_s, stack_of(watch.thread_id))

    def _maybe_end_hang(self, watch: _LoopWatch) -> None:
        if watch.blocked_s:
            self._maybe_end_blocked_loop(watch)
            return
        stuck = (worker.timeouts for worker in self._workers if worker.stuck_count or worker.timeouts.is_django_stuck(monotonic()))
        problem = next((timeouts.problem(monotonic()) for timeouts in stuck), None)
        if problem is not None and not is_debugged():
            self._stop.retire(problem.removesuffix("; restart the process"))

    def _maybe_end_blocked_loop(self, watch: _LoopWatch) -> None:
        """A task that is no call may belong to a lifespan, so the timeouts of the calls that wait for it do not bind."""
        owners = [worker for worker in self._workers if worker.timeouts.call_of(watch.task) is not None]
        running = owners or [worker for worker in self._workers if worker.busy]
        limits_s = (limit_s(worker.handler.timeout_s, is_binding=bool(owners)) for worker in running)
        if watch.blocked_s < max(limits_s, default=inf) or is_debugged():
            return
        stack = stack_of(watch.thread_id)
        log.error("A call has blocked the event loop for %.0f s, past its timeout, so the process ends. It is at:\n%s", watch.blocked_s, stack)
        self._stop.settle_calls = partial(give_last_verdicts, self._workers, watch.task) if owners else None
        self._stop.exit(rules.FAILED)


class _LoopWatch:
    """Measures how long one task has blocked the event loop. It counts beats, because a clock would also count a suspension."""

    def __init__(self) -> None:
        self.thread_id = native("get_ident")()
        self.task: asyncio.Task[Any] | None = None
        self.blocked_s = 0.0
        self._loop = asyncio.get_running_loop()
        self._has_answered = True

    def look(self) -> None:
        """Call it once for each beat."""
        task = asyncio.current_task(self._loop)
        if task is self.task and not self._has_answered:
            self.blocked_s += BEAT_S
            return
        self.blocked_s = 0.0
        self.task = task
        self._has_answered = False
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._answer)

    def _answer(self) -> None:
        self._has_answered = True
