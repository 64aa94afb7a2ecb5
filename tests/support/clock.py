"""A clock for tests. Implements `raft.api.Clock`; time passes only when the test advances it."""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable

LOOP_TURNS = 20
"""Turns of the event loop, enough for every runnable task to reach its next wait."""


class ManualClock:
    """`now`: time in ms, which a test may also change directly. `timers_allowed` False: setting a timer or deferring a call fails the test."""

    def __init__(self, now: int = 1_000_000, timers_allowed: bool = True) -> None:
        self.now = now
        self.timers_set = 0
        self._timers_allowed = timers_allowed
        self._timers: list[tuple[int, int, Callable[[], None]]] = []
        self._soon: list[Callable[[], None]] = []

    def now_ms(self) -> int:
        return self.now

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        if not self._timers_allowed:
            raise AssertionError("the tested object must not set timers")
        self.timers_set += 1
        heapq.heappush(self._timers, (self.now + delay_ms, self.timers_set, callback))

    def call_soon(self, callback: Callable[[], None]) -> None:
        if not self._timers_allowed:
            raise AssertionError("the tested object must not defer calls")
        self._soon.append(callback)

    @property
    def pending_timers(self) -> int:
        return len(self._timers)

    @property
    def idle(self) -> bool:
        """Whether no call is due in this turn."""
        return not self._soon

    def turn(self) -> None:
        """Run all deferred calls, including those that they add."""
        while self._soon:
            self.one_turn()

    def one_turn(self) -> None:
        """Run the deferred calls, but not those that they add."""
        soon, self._soon = self._soon, []
        for callback in soon:
            callback()

    def jump(self, milliseconds: int) -> None:
        """Let time pass at once. The timers that are due run in the next turn."""
        self.now += milliseconds
        while self._timers and self._timers[0][0] <= self.now:
            self._soon.append(heapq.heappop(self._timers)[2])

    def advance(self, milliseconds: int) -> None:
        """Let time pass: run all timers that are due, in order, each followed by a turn."""
        end = self.now + milliseconds
        self.turn()
        while self._timers and self._timers[0][0] <= end:
            at, _, callback = heapq.heappop(self._timers)
            self.now = max(self.now, at)
            callback()
            self.turn()
        self.now = end

    async def until(self, task: asyncio.Future[object], limit_ms: int = 600_000) -> None:
        """Let time pass until `task` is done, no timer is left, or `limit_ms` have passed. Time does not pass while tasks of the loop can run."""
        end = self.now + limit_ms
        while True:
            for _ in range(LOOP_TURNS):
                self.turn()
                await asyncio.sleep(0)
            if task.done() or (self.idle and not self._timers):
                return
            due = self._timers[0][0] if self._timers else self.now
            if due > end:
                self.now = end
                return
            self.advance(max(due - self.now, 0))
