"""A few clients that take turns in the background jobs of many owners."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from math import inf
from typing import Any

from chronik._clock import monotonic
from chronik._kafka.client.connection.background import Work, close_after, run_job
from chronik._kafka.client.connection.client import Client

SLOW_S = 0.5
"""A job that takes longer leaves its place to the next, so that a silent broker holds up only those who need it."""


class _Runner:
    """A runner is a thread with a client. It ends when no job waits, or when it has lost its place."""

    def __init__(self, client: Client, queued: deque[tuple[Work, Future[Any]]]) -> None:
        self.client = client
        self.slow_at_s = monotonic() + SLOW_S
        self.has_place = True
        self.ended: Future[None] = Future()
        self._queued = queued

    def run(self) -> None:
        while self.has_place:
            try:
                work, future = self._queued.popleft()
            except IndexError:
                break
            self.slow_at_s = monotonic() + SLOW_S
            if future.set_running_or_notify_cancel():
                run_job(self.client, work, future)
        self.ended.set_result(None)


class ClientPool:
    """Runs jobs in the order of their arrival, `size` at a time, and keeps so many copies of `pattern` connected.

    All methods are for one thread. It calls `step` after `submit`, and after `wake`.
    """

    def __init__(self, pattern: Client, size: int, wake: Callable[[], None]) -> None:
        self._pattern = pattern
        self._size = size
        self._wake = wake
        self._idle: list[Client] = []
        self._queued: deque[tuple[Work, Future[Any]]] = deque()
        self._runners: list[_Runner] = []

    def submit(self, work: Work, future: Future[Any]) -> None:
        """`future` gets the result. It can be cancelled until the job begins."""
        self._queued.append((work, future))

    def step(self, now_s: float) -> float:
        """Start runners for the jobs that wait. Returns when to call it again."""
        for runner in [one for one in self._runners if one.ended.done()]:
            self._runners.remove(runner)
            self._idle.append(runner.client)
        due_s = self._fill_places(now_s) if self._queued else inf
        while len(self._idle) > self._size:
            self._idle.pop().close()
        return due_s

    def _fill_places(self, now_s: float) -> float:
        for runner in self._runners:
            if now_s >= runner.slow_at_s:
                runner.has_place = False
        free = self._size - sum(runner.has_place for runner in self._runners)
        for _ in range(min(free, len(self._queued))):
            self._start_runner()
        return min([runner.slow_at_s for runner in self._runners if runner.has_place], default=inf)

    def _start_runner(self) -> None:
        runner = _Runner(self._idle.pop() if self._idle else self._pattern.another(), self._queued)
        runner.ended.add_done_callback(lambda _: self._wake())
        self._runners.append(runner)
        threading.Thread(target=runner.run, name="kafka-request", daemon=True).start()

    def close(self) -> None:
        """Does not wait for the jobs that have begun. A later job gets a new client."""
        self._queued.clear()
        for client in self._idle:
            client.close()
        for runner in self._runners:
            runner.has_place = False
            close_after(runner.ended, runner.client)
        self._idle.clear()
        self._runners.clear()
