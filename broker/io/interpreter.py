"""Tunes the interpreter for what the node is doing. Owns the switch interval of threads and the threshold of the garbage collector.

Usually the settings of the process apply, which keep latency low. With large flushes an acknowledgement takes some milliseconds anyway: frequent
changes of the GIL, and collections of requests in flight, then only cost CPU time. Loop thread only.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

BULK_BYTES = 256 << 10
"""A flush of this size begins bulk writing."""
SMALL_BYTES = 32 << 10
"""A flush below this size ends it. The last flush of a node that becomes idle always does."""
BULK_SWITCH_SECONDS = 0.005
BULK_YOUNG_OBJECTS = 10_000
COMPUTING_SWITCH_SECONDS = 0.0002
"""While another thread runs Python code, the event loop waits this long after each of its system calls. It is interrupted as often, too."""


class Tuning:
    """`_usual`: switch interval and threshold of the process; None while they are in force."""

    __slots__ = ("_bulk", "_computing", "_usual")

    def __init__(self) -> None:
        self._bulk = False
        self._computing = 0
        self._usual: tuple[float, int] | None = None

    def on_flush(self, size_bytes: int) -> None:
        if size_bytes < SMALL_BYTES if self._bulk else size_bytes >= BULK_BYTES:
            self._bulk = not self._bulk
            self._apply()

    @contextmanager
    def computing(self) -> Iterator[None]:
        """Another thread runs Python code for a long time. This takes precedence over bulk writing."""
        self._computing += 1
        self._apply()
        try:
            yield
        finally:
            self._computing -= 1
            self._apply()

    def _apply(self) -> None:
        usual = self._usual or (sys.getswitchinterval(), gc.get_threshold()[0])
        switch_seconds, young_objects = (BULK_SWITCH_SECONDS, BULK_YOUNG_OBJECTS) if self._bulk else usual
        sys.setswitchinterval(COMPUTING_SWITCH_SECONDS if self._computing else switch_seconds)
        gc.set_threshold(young_objects)
        self._usual = usual if self._bulk or self._computing else None


TUNING = Tuning()
"""One per process, like the settings."""
