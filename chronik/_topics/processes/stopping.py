"""Notes the requests to stop a worker process, and ends it if it outlasts its drain."""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import NoReturn

from chronik._clock import monotonic
from chronik._echoes import Echoes
from chronik._topics.processes.native import pause, run_at_most, start_thread
from chronik._topics.processes.rules import EXIT_S, FAILED, HOOKS_S, LAST_STEPS_S

log = logging.getLogger("chronik")
INTERRUPT_S = 0.25


class Interruption(SystemExit, KeyboardInterrupt):
    """Ends the main thread with an exit code. As a KeyboardInterrupt, it is no failure of the call in which it is raised."""


class Stop:
    """A stop begins with a signal, or with an order of the parent. A repeated signal ends the process at once."""

    def __init__(self, drain_s: float | None) -> None:
        self.drain_s = drain_s
        self.is_requested = False
        self.drain_ends_s = inf
        """The jobs that still run at this time are given back."""
        self.last_steps: list[Callable[[], object]] = [_flush_output]
        """`exit` runs these, and then `settle_calls`."""
        self.settle_calls: Callable[[], None] | None = None
        """Without it, the calls that still run count as crashed."""
        self._has_begun = False
        """The application is imported, so it may have something to clean up."""
        self._received: set[int] = set()
        self._cancel_start: Callable[[], object] | None = None
        self._echoes = Echoes()
        self._exiting = threading.Lock()
        self._main_thread_id = threading.get_ident()
        self._exit_code: int | None = None
        """It is set while `exit` waits for the hooks."""
        self._runs_hooks = False
        if os.getpid() == 1:  # the first process of a container gets no signal for which it has no handler
            signal.signal(signal.SIGTERM, self._receive)

    def listen(self, numbers: Sequence[int]) -> None:
        """The children of a handler get the earlier handlers back, because multiprocessing ends them with SIGTERM."""
        self._has_begun = True
        for number in numbers:
            before = signal.signal(number, self._receive)
            if before == self._receive:
                before = signal.SIG_DFL
            if hasattr(os, "register_at_fork"):
                os.register_at_fork(after_in_child=partial(signal.signal, number, before))

    @contextmanager
    def ending_start(self) -> Iterator[None]:
        """Inside it, a request cancels the present task. No value has begun, so there is nothing to wait for."""
        task = asyncio.current_task()
        assert task is not None
        self._cancel_start = partial(task.get_loop().call_soon_threadsafe, task.cancel)
        try:
            if self.is_requested:
                raise asyncio.CancelledError
            yield
        finally:
            self._cancel_start = None

    def request(self, drain_s: float | None) -> None:
        """Any thread may call it. Of several requests, the drain that ends first holds."""
        was_requested = self.is_requested
        self.is_requested = True
        cancel_start = self._cancel_start
        if not self._has_begun:
            _flush_output()
            os._exit(0)
        if cancel_start is None:
            self.limit_drain(drain_s)
        elif not was_requested:
            cancel_start()
            self.exit_in(EXIT_S)

    def retire(self, reason: str) -> None:
        """Ask for a successor. The calls may take their time."""
        if not self.is_requested:
            log.warning("This process takes no more values, and is replaced: %s", reason)
            self.request(None)

    def limit_drain(self, drain_s: float | None) -> None:
        if drain_s is not None:
            self.drain_ends_s = min(self.drain_ends_s, monotonic() + drain_s)
            self.exit_in(drain_s + EXIT_S)

    def exit_in(self, seconds: float) -> None:
        """Python would wait for threads that hang."""
        code = 0 if self.is_requested else FAILED

        def exit_late() -> None:
            pause(seconds)
            self.last_steps.insert(0, partial(log.warning, "Exiting, although some work has not ended"))
            self.exit(code)

        start_thread(exit_late)

    def leave_calls(self) -> None:
        """Settle the calls that still run. Python may then exit without them, and run the application's `atexit` hooks."""
        self._take_last_steps()
        self.exit_in(EXIT_S)

    def exit(self, code: int) -> NoReturn:
        """End the process from another thread than the main one. After the end of a drain, no time is left for hooks."""
        try:
            self._take_last_steps()
            if monotonic() < self.drain_ends_s and hasattr(signal, "pthread_kill"):
                self._wait_for_hooks(code)
        finally:
            os._exit(code)

    def _wait_for_hooks(self, code: int) -> None:
        """Only the main thread runs them, as Python exits. So interrupt each wait on its way there: a blocked loop, a lifespan, a stuck thread."""
        atexit.register(setattr, self, "_runs_hooks", True)  # the last hook runs first
        report = sys.unraisablehook  # Python would print the interruption of its wait for threads
        sys.unraisablehook = lambda error: None if error.exc_type is Interruption else report(error)
        self._exit_code = code
        for _ in range(round(HOOKS_S / INTERRUPT_S)):
            if not self._runs_hooks:
                signal.pthread_kill(self._main_thread_id, signal.SIGTERM)  # type: ignore[attr-defined, unused-ignore]  # `exit` has checked that the system has it
            pause(INTERRUPT_S)

    def _take_last_steps(self) -> None:
        """They may hang on a lock or on the cluster."""
        with self._exiting, suppress(RuntimeError):  # early releases of Python 3.12 start no thread after the main one has ended
            run_at_most(LAST_STEPS_S, self._run_steps)
            self.settle_calls = None

    def _run_steps(self) -> None:
        for step in list(self.last_steps):
            step()
        if self.settle_calls is not None:
            self.settle_calls()
        if "sentry_sdk" in sys.modules:
            sys.modules["sentry_sdk"].flush()

    def _receive(self, number: int, _frame: object) -> None:
        if self._exit_code is not None and not self._runs_hooks:
            raise Interruption(self._exit_code)
        if self._exit_code is not None or not self._echoes.is_new_request():
            return
        if number in self._received:
            os._exit(FAILED)
        self._received.add(number)
        self.request(self.drain_s)


def _flush_output() -> None:
    with suppress(OSError, ValueError):  # it is closed
        sys.stdout.flush()
