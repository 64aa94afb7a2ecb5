"""Fits the downloads of a restore to the speed of the link. Pure."""

from __future__ import annotations

FIRST_BYTES = 4 << 20
QUICK_S = 5.0
SLOW_S = 15.0
"""The store's client gives a request up after 30 s, and then downloads all of its bytes again."""


class Window:
    """The bytes that may be requested at once. Requests share the link, so each of them takes as long as all of them together.

    Like TCP's congestion window, it begins small, doubles with each round of quick requests, and shrinks after a slow one.
    """

    def __init__(self, most_bytes: int) -> None:
        self._most_bytes = most_bytes
        self._least_bytes = min(FIRST_BYTES, most_bytes)
        self.size_bytes = self._least_bytes

    def note(self, size_bytes: int, seconds: float) -> None:
        """A request of this size has taken so long."""
        if seconds < QUICK_S:
            self.size_bytes = min(self._most_bytes, self.size_bytes + size_bytes)
        elif seconds > SLOW_S:
            self.size_bytes = max(self._least_bytes, self.size_bytes // 2)
