"""Measures for how long a queue has stood still. A timer advances only when the queue's position is reported. Pure."""

from __future__ import annotations


class StallTimer:
    """Measures for how long a counter has stood still while it should change."""

    def __init__(self) -> None:
        self._count: int | None = None
        self._since_ms = 0

    def measure(self, count: int, should_grow: bool, now_ms: int) -> int:
        if count != self._count or not should_grow:
            self._since_ms = now_ms
        self._count = count if should_grow else None
        return now_ms - self._since_ms
