"""Tunes the interpreter for throughput while a node writes in bulk. Otherwise the settings of the process apply, which keep latency low.

With large flushes, an acknowledgement takes some milliseconds anyway. Threads that take Python's lock from the event loop every half millisecond, and
collections of the objects of requests in flight, then only cost CPU time. Loop thread only.
"""

from __future__ import annotations

import gc
import sys

BULK_BYTES = 256 << 10
"""A flush of this size begins the tuning."""
SMALL_BYTES = 32 << 10
"""A flush below this size ends it. The last flush of a node that becomes idle always does."""
SWITCH_SECONDS = 0.005
YOUNG_OBJECTS = 10_000


class BulkTuning:
    """`_usual`: switch interval and threshold of the collector outside the tuning; None while they are in force."""

    __slots__ = ("_usual",)

    def __init__(self) -> None:
        self._usual: tuple[float, int] | None = None

    def on_flush(self, size_bytes: int) -> None:
        if self._usual is None:
            if size_bytes >= BULK_BYTES:
                self._usual = sys.getswitchinterval(), gc.get_threshold()[0]
                _apply(SWITCH_SECONDS, YOUNG_OBJECTS)
        elif size_bytes < SMALL_BYTES:
            _apply(*self._usual)
            self._usual = None


def _apply(switch_seconds: float, young_objects: int) -> None:
    sys.setswitchinterval(switch_seconds)
    gc.set_threshold(young_objects)
