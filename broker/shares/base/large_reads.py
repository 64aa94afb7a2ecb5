"""Runs the reads that may return a large batch one at a time. The size of such a read is known only when it has ended."""

from __future__ import annotations

from collections.abc import Callable

from raft.api import Clock


class LargeReads:
    """Lets the large reads of one node take turns."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._waiting: dict[object, Callable[[], None]] = {}
        """This holds the function that starts the read of each waiting reader, the oldest first."""
        self._running: object | None = None
        """This reader has the turn."""

    def add(self, reader: object, start: Callable[[], None]) -> None:
        """Call `start` when it is the turn of `reader`, which may be now. The turn lasts until `remove`."""
        self._waiting[reader] = start
        self._start_next()

    def remove(self, reader: object) -> None:
        """End the turn of a reader whose read has ended, or is no longer wanted."""
        self._waiting.pop(reader, None)
        if self._running is reader:
            self._running = None
            self._clock.call_soon(self._start_next)  # a read may end at once, so direct calls would nest

    def _start_next(self) -> None:
        if self._running is None and self._waiting:
            self._running = next(iter(self._waiting))
            start = self._waiting.pop(self._running)
            start()
