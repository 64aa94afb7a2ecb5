"""Runs blocking work for an event loop on threads, which end while they are idle.

A switch between threads costs more than a quick job. So a thread takes the next work without sleeping, and the results return to the loop together.

- While work is queued, a thread is on its way to the queue. It gets the GIL as soon as the others block, so no work waits for the end of another.
- A thread starts only if all others are busy. So there are never more threads than there has been work at one time.
"""

from __future__ import annotations

import asyncio
import atexit
import threading
from collections import deque
from collections.abc import Callable, Generator
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Any
from weakref import WeakKeyDictionary

from chronik._topics import django_state

IDLE_S = 10.0
"""A thread ends after so long without work."""
HELPERS_MAX = 2
"""A thread that arrives at the queue calls one more, or so many if others are busy: beside a thread that computes, each waits long for the GIL."""

_pools: WeakKeyDictionary[threading.Thread, Threads] = WeakKeyDictionary()
"""The pool of each thread."""


class Work:
    """Work is one run of a function on a thread, in a copy of the caller's context. A coroutine can await its end, but not cancel it."""

    __slots__ = ("_arguments", "_context", "_error", "_function", "afterwards", "is_done", "result", "wake")

    def __init__(self, function: Callable[..., object], arguments: tuple[object, ...]) -> None:
        self.is_done = False
        self.result: Any = None
        self.wake: Callable[[], object] | None = None
        """The event loop calls it when the work is done."""
        self.afterwards: Callable[[], object] | None = None
        """Its thread calls it when the work is done. `Threads.after` sets it."""
        self._function = function
        self._arguments = arguments
        self._context = copy_context()
        self._error: BaseException | None = None

    def run(self) -> None:
        try:
            self.result = self._context.run(self._function, *self._arguments)
        except BaseException as error:  # noqa: BLE001 - `outcome` raises it
            self._error = error

    def outcome(self) -> Any:
        """Return what the function has returned, or raise what it has raised."""
        if self._error is not None:
            raise self._error
        return self.result

    def __await__(self) -> Generator[Any]:
        if self.is_done:
            return
        if asyncio.current_task() is None:
            yield self  # to a `LightTask`
        else:
            event = asyncio.Event()
            self.wake = event.set
            yield from event.wait().__await__()


class _Dispensable(threading.Thread):
    """Python exits without this thread. It is a daemon only for its start, or the threads that a handler starts would be daemons, too."""

    _is_running = False

    @property
    def daemon(self) -> bool:  # type: ignore[override]
        return not self._is_running

    def run(self) -> None:
        self._is_running = True
        super().run()


class Threads:
    """The pool of all handlers that run together. Call its methods on the event loop. Python's exit waits for its work if it `is_awaited`."""

    def __init__(self, is_awaited: bool = True) -> None:
        self._is_awaited = is_awaited
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._queue: deque[Work] = deque()
        self._done: deque[Work] = deque()
        """The event loop has yet to hear of these."""
        self._is_loop_called = False
        self._bells: list[threading.Lock] = []
        """Each idle thread waits for one of these. The last is rung first, so that the threads of a past peak end."""
        self._arriving = 0
        """So many threads were rung or started, and have not reached the queue."""
        self._count = 0
        self._idle_s = IDLE_S
        self._is_exiting = False

    def submit(self, function: Callable[..., object], *arguments: object) -> Work:
        """Raises RuntimeError if there is no thread, and none can be started."""
        work = Work(function, arguments)
        self._queue.append(work)
        if not self._arriving:
            self._call_thread()
        return work

    def after(self, work: Work, callback: Callable[[], object]) -> None:
        """Call back when the work is done, even if the event loop has ended by then."""
        with self._lock:
            if not work.is_done:
                work.afterwards = callback
                return
        callback()

    def close(self) -> None:
        """End each thread as soon as it is idle."""
        with self._lock:
            self._idle_s = 0
            while self._bells:
                self._arriving += 1
                self._bells.pop().release()

    def close_for_exit(self) -> None:
        """Close, and begin no more work. Any thread may call it."""
        self._is_exiting = True
        self.close()

    def _call_thread(self) -> None:
        with self._lock:
            if self._arriving >= len(self._queue) or self._is_exiting:
                return
            self._arriving += 1
            if self._bells:
                self._bells.pop().release()
                return
            self._count += 1
        if self._is_awaited:
            thread = threading.Thread(target=self._serve, name="chronik-handler")
            _pools[thread] = self
        else:
            thread = _Dispensable(target=self._serve, name="chronik-handler", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # the system allows no more, so the work waits for those that exist
            with self._lock:
                self._arriving -= 1
                self._count -= 1
                if not self._count:
                    self._queue.clear()
                    raise
            self._maybe_call_loop()

    def _deliver(self) -> None:
        self._is_loop_called = False
        try:
            for _ in range(len(self._done)):
                work = self._done.popleft()
                wake = work.wake
                work.wake = None
                if wake is not None:
                    wake()
        finally:
            self._maybe_call_loop()

    # On a thread

    def _serve(self) -> None:
        bell = threading.Lock()
        bell.acquire()
        self._empty_queue(bell)
        while self._sleep(bell):
            self._empty_queue(bell)
        django_state.end_thread()

    def _empty_queue(self, bell: threading.Lock) -> None:
        with self._lock:
            self._arriving -= 1
            work = self._take(bell)
            busy = self._count - self._arriving - len(self._bells)
        for _ in range(min(busy, HELPERS_MAX)):
            self._call_thread()
        self._maybe_call_loop()
        while work is not None:
            work.run()
            with self._lock:
                work.is_done = True
                afterwards = work.afterwards
                self._done.append(work)
                work = self._take(bell)
            if afterwards is not None:
                afterwards()
            self._maybe_call_loop()

    def _take(self, bell: threading.Lock) -> Work | None:
        """Return the next work, or note that the thread is idle. The caller holds the lock."""
        if self._queue and not self._is_exiting:
            return self._queue.popleft()
        self._bells.append(bell)
        return None

    def _maybe_call_loop(self) -> None:
        """While work is queued, a thread that is on its way will do this."""
        can_wait = self._queue and self._arriving
        if not can_wait and self._done and not self._is_loop_called:
            self._is_loop_called = True
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._deliver, context=Context())

    def _sleep(self, bell: threading.Lock) -> bool:
        """Return whether the bell has rung. If not, the thread has left the pool."""
        if bell.acquire(timeout=self._idle_s):
            return True
        with self._lock:
            if bell.acquire(blocking=False):
                return True
            self._bells.remove(bell)
            self._count -= 1
            return False


@atexit.register
def _finish_work() -> None:
    """The threads of an event loop on a daemon thread are daemons, too. Python would end them in the middle of their calls."""
    threads = [thread for thread in threading.enumerate() if thread in _pools]
    for thread in threads:
        _pools[thread].close_for_exit()
    for thread in threads:
        if thread.is_alive():
            thread.join()
