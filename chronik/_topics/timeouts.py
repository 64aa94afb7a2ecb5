"""Ends the calls of one handler that pass its timeout, and names those that cannot be ended."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import traceback
from collections.abc import Iterator
from types import FrameType, TracebackType
from typing import Any

from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._topics.calling import Caller
from chronik._topics.calls import Call, CallEvent, Calls, CallState
from chronik._topics.failures import place_of, report
from chronik._topics.handlers import Handler

CLEAN_UP_S = 2.0
"""A call that still runs so long after its timeout is stuck."""
STALL_SHARE = 0.1
"""The event loop has stalled if a timer is late by this share of the timeout."""
STALLS_MAX = 10
"""A call is excused for so many. It may be the one that causes them, and must end, too."""


class Timeouts:
    """Watches the calls that run, and makes them overdue and stuck. A coroutine is cancelled; a thread cannot be."""

    def __init__(self, handler: Handler, caller: Caller, calls: Calls) -> None:
        self.count = 0
        """So many calls have timed out."""
        self._handler = handler
        self._caller = caller
        self._calls = calls
        self._loop = asyncio.get_running_loop()
        self._loop_thread_id = threading.get_ident()

    def excuse(self, late_s: float, now_s: float) -> None:
        """The time of a stall counts against no call. A coroutine has waited for the event loop, and a thread may have been suspended with it."""
        timeout_s = self._handler.timeout_s
        if timeout_s is None or late_s < STALL_SHARE * timeout_s:
            return
        for call in self._calls.tasks:
            if call.began_s < now_s and call.stalls < STALLS_MAX and call.state is not CallState.STUCK:
                call.stalls += 1
                call.stalled_s += min(late_s, now_s - call.began_s)

    def enforce(self, consumer: ShareConsumer, now_s: float) -> None:
        for call in self._expired(now_s):
            if call.state is CallState.RUNNING:
                self._calls.advance(call, CallEvent.TIMED_OUT)
                self.count += 1
                if not call.thread_runs:
                    self._calls.tasks[call].cancel()
        for call in self._expired(now_s - CLEAN_UP_S):
            if call.state is CallState.OVERDUE:
                self._calls.advance(call, CallEvent.CLEAN_UP_TIMED_OUT)
                consumer.set_aside(call.job, counts=True)
                where = f". Its thread is at:\n{stack_of(call.thread_id)}" if call.thread_runs else ""
                report(logging.ERROR, self._handler, call.job, "cannot be stopped%s", where, error=self._handler.timeout_error())

    def problem(self, now_s: float) -> str | None:
        """Any thread may call it, so it also finds a call that blocks the event loop."""
        overdue = self._expired(now_s - CLEAN_UP_S)
        if overdue:
            blocking = asyncio.current_task(self._loop)
            call = next((one for one in overdue if self._calls.tasks.get(one) is blocking), overdue[0])
            times = f"has run for {now_s - call.began_s:.0f} s with a timeout of {self._handler.timeout_s:g} s"
            return f"{place_of(self._handler, call.job)} {times}, and cannot be stopped; restart the process"
        if self.is_django_stuck(now_s):
            return f"{self._handler.name} takes no values, because a query hangs on Django's thread for coroutines; restart the process"
        return None

    def is_django_stuck(self, now_s: float) -> bool:
        """The query of a cancelled call goes on, and those of all further calls would time out behind it."""
        timeout_s = self._handler.timeout_s
        return timeout_s is not None and now_s - self._caller.django_waits_since_s >= timeout_s

    def is_stuck(self, call: Call, now_s: float) -> bool:
        """Judge by the clock, because the state of an abandoned call no longer changes."""
        return self._has_expired(call, now_s - CLEAN_UP_S)

    # For the guard of the process, on any thread

    def unfinished(self) -> list[Call]:
        """Return the calls whose task or thread still runs."""
        return list({*list(self._calls.tasks), *self._calls.on_threads()})

    def call_of(self, task: asyncio.Task[Any] | None) -> Call | None:
        return next((call for call, own in list(self._calls.tasks.items()) if task is not None and own is task), None)

    def error_of(self, call: Call) -> TimeoutError:
        """Return the failure of a call that cannot be stopped. Its traceback shows where the call stands."""
        trace = None
        for frame in self._frames_of(call):
            trace = TracebackType(trace, frame, frame.f_lasti, frame.f_lineno)
        return self._handler.timeout_error().with_traceback(trace)

    def _frames_of(self, call: Call) -> list[FrameType]:
        """Return the innermost first, and leave out those by which a thread or the event loop has reached the worker."""
        task = self._calls.tasks.get(call)
        is_blocking = task is not None and task is asyncio.current_task(self._loop)
        if isinstance(task, asyncio.Task) and not call.thread_runs and not is_blocking:
            return list(_awaiting_frames(task.get_coro()))[::-1]
        top = sys._current_frames().get(call.thread_id if call.thread_runs else self._loop_thread_id)
        frames = [] if top is None else [frame for frame, _ in traceback.walk_stack(top)]
        while frames and frames[-1].f_globals.get("__name__") != Caller.__module__:
            frames.pop()
        return frames

    def _expired(self, now_s: float) -> list[Call]:
        return [] if self._handler.timeout_s is None else [call for call in list(self._calls.tasks) if self._has_expired(call, now_s)]

    def _has_expired(self, call: Call, now_s: float) -> bool:
        timeout_s = self._handler.timeout_s
        return timeout_s is not None and now_s - call.began_s - call.stalled_s >= timeout_s


def is_debugged() -> bool:
    """Whether pdb waits at a breakpoint, or the debugger of PyCharm or VS Code is loaded."""
    frames = (frame for top in sys._current_frames().values() for frame, _ in traceback.walk_stack(top))
    return "pydevd" in sys.modules or any(frame.f_globals.get("__name__") == "bdb" for frame in frames)


def stack_of(thread_id: int | None) -> str:
    frame = sys._current_frames().get(thread_id or 0)  # documented, despite its name; gevent's threads have no entry
    return "an unknown place" if frame is None else "".join(traceback.format_stack(frame)).rstrip()


def _awaiting_frames(coroutine: Any) -> Iterator[FrameType]:
    """Yield the frames of a suspended coroutine and of those that it awaits."""
    while getattr(coroutine, "cr_frame", None) is not None:
        yield coroutine.cr_frame
        coroutine = coroutine.cr_await
