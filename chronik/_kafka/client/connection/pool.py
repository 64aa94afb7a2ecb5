"""A few clients that take turns in the background jobs of many owners."""

from __future__ import annotations

from collections import deque
from concurrent.futures import Future
from math import inf
from typing import Any, NamedTuple

from chronik._kafka.client.connection.background import Work, close_after, run_on_thread
from chronik._kafka.client.connection.client import Client

SLOW_S = 0.5
"""A job that takes longer leaves its place to the next, so that a silent broker holds up only those who need it."""


class _Running(NamedTuple):
    client: Client
    slow_at_s: float


class ClientPool:
    """Runs jobs in the order of their arrival, `size` at a time, and keeps so many copies of `pattern` connected.

    All methods are for one thread. It calls `step` after `submit`, and after the end of each job.
    """

    def __init__(self, pattern: Client, size: int) -> None:
        self._pattern = pattern
        self._size = size
        self._idle: list[Client] = []
        self._queued: deque[tuple[Work, Future[Any]]] = deque()
        self._running: dict[Future[Any], _Running] = {}

    def submit(self, work: Work, future: Future[Any]) -> None:
        """`future` gets the result. It can be cancelled until the job begins."""
        self._queued.append((work, future))

    def step(self, now_s: float) -> float:
        """Start the jobs that have a place. Returns when to call it again."""
        for future in [one for one in self._running if one.done()]:
            self._idle.append(self._running.pop(future).client)
        while self._queued:
            places = [one.slow_at_s for one in self._running.values() if one.slow_at_s > now_s]
            if len(places) >= self._size:
                return min(places)
            work, future = self._queued.popleft()
            if not future.cancelled():
                client = self._idle.pop() if self._idle else self._pattern.another()
                self._running[future] = _Running(client, now_s + SLOW_S)
                run_on_thread(client, work, future)
        while len(self._idle) > self._size:
            self._idle.pop().close()
        return inf

    def close(self) -> None:
        """Does not wait for the jobs."""
        for client in self._idle:
            client.close()
        for future, running in self._running.items():
            close_after(future, running.client)
