"""Delays new commit decisions of a node for a moment, so that a backup can cut all partitions between two commits. Loop thread only."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raft.api import Clock


class CommitGate:
    """`running`: commits that have passed and have no answer yet."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._waiting: list[Callable[[], None]] | None = None
        self.running = 0

    def close(self, limit_ms: int) -> None:
        """The gate opens by itself after `limit_ms`. Closing it again does not extend that time."""
        if self._waiting is None:
            self._waiting = []
            self._clock.call_later(limit_ms, partial(self._expire, self._waiting))

    def _expire(self, waiting: list[Callable[[], None]]) -> None:
        if waiting is self._waiting:
            self.open()

    def open(self) -> None:
        waiting, self._waiting = self._waiting or [], None
        self.running += len(waiting)
        for commit in waiting:
            self._clock.call_soon(commit)

    def enter(self, commit: Callable[[], None]) -> None:
        """Run `commit` now or when the gate opens. It must end with `leave`."""
        if self._waiting is None:
            self.running += 1
            commit()
        else:
            self._waiting.append(commit)

    def leave(self) -> None:
        self.running -= 1
