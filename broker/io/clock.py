"""Monotonic clock and timers of a running node. Implements `raft.api.Clock`; the simulator has its own."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import time_ns
from typing import Final

from wal.system import STEADY_CLOCK, clock_gettime_ns

_CLOCK: Final = STEADY_CLOCK
_read_clock: Final = clock_gettime_ns


class LoopClock:
    """Milliseconds since boot, including time in suspension; timers of the event loop."""

    __slots__ = ("_loop",)

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def now_ms(self) -> int:
        return _read_clock(_CLOCK) // 1_000_000

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        self._loop.call_later(delay_ms / 1000, callback)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._loop.call_soon(callback)


def wall_time_ms() -> int:
    """Wall-clock time of this machine; a node corrects it (`ClusterTime`). Timeouts and leases use the monotonic clock."""
    return time_ns() // 1_000_000
