"""Limits the size of something that clients fill: the members of groups, the offsets of a coordinator partition."""

from __future__ import annotations

from collections.abc import Callable

from raft.api import Clock

RECOUNT_MS = 5_000


class SizeLimit:
    """Sums up what is added. Removals are noticed when the limit is reached: then `count()` returns the present size, at most every RECOUNT_MS.

    So nobody has to report a removal, and the sum cannot drift. Loop thread only.
    """

    __slots__ = ("_clock", "_recount_ms", "_refused", "_used_bytes", "count", "limit_bytes")

    def __init__(self, limit_bytes: int, count: Callable[[], int], clock: Clock, refused: Callable[[], None] | None = None) -> None:
        self._refused = refused
        self.limit_bytes = limit_bytes
        self.count = count
        self._clock = clock
        self._recount_ms = 0
        self._used_bytes = limit_bytes  # never less than the present size; the first use counts it

    def admits(self, size_bytes: int) -> bool:
        """Whether there is room for `size_bytes` more, which are then added."""
        if self._used_bytes + size_bytes > self.limit_bytes and self._clock.now_ms() >= self._recount_ms:
            self._recount_ms = self._clock.now_ms() + RECOUNT_MS
            self._used_bytes = self.count()
        if self._used_bytes + size_bytes > self.limit_bytes:
            if self._refused is not None:
                self._refused()
            return False
        self._used_bytes += size_bytes
        return True
