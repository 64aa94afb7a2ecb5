"""Measures how much CPU time this process can get. Works on every system, and whatever takes the time away: a limit, other processes, a host."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from raft.api import Clock

STEP_MS = 10


async def keep_busy(duration_ms: int) -> None:
    """Keep the event loop from sleeping. It still runs all other callbacks, so nothing waits for this."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + duration_ms / 1000
    while loop.time() < end_s:  # noqa: ASYNC110 - to be busy is the purpose
        await asyncio.sleep(0)


class Cpu(NamedTuple):
    """`process_time`: CPU seconds of all threads of the process. The simulator has its own."""

    process_time: Callable[[], float] = time.process_time
    keep_busy: Callable[[int], Awaitable[None]] = keep_busy

    async def measure_percent(self, clock: Clock, duration_ms: int, enough_ms: float = math.inf) -> int:
        """Ask for a whole core for `duration_ms`, or until the process has had `enough_ms` of CPU time. Returns the share that it got, up to 100."""
        start_ms = clock.now_ms()
        start_s = self.process_time()
        while True:
            await self.keep_busy(STEP_MS)
            elapsed_ms = max(clock.now_ms() - start_ms, 1)
            used_ms = 1000 * (self.process_time() - start_s)
            if elapsed_ms >= duration_ms or used_ms >= enough_ms:
                return min(round(100 * used_ms / elapsed_ms), 100)
