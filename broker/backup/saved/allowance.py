"""Limits the downloads that the partitions of one restore hold together, so that clients keep their memory, and no request times out.

Loop thread only.
"""

from __future__ import annotations

import asyncio

from broker.backup.restore.window import Window
from broker.memory import MemoryBudget
from broker.remote.requests import TRANSFERS

HELD_BYTES_MAX = 128 << 20


class Allowance:
    """The memory for the downloads of one restore. One download is always allowed, whatever its size.

    A caller that waits in `take` must hold nothing, or all could wait for each other.
    """

    def __init__(self, memory: MemoryBudget) -> None:
        self._account = memory.account(TRANSFERS)
        self.window = Window(memory.part(HELD_BYTES_MAX))
        self._held_bytes = 0
        self._freed = asyncio.Event()

    def fits(self, size_bytes: int) -> bool:
        return not self._held_bytes or self._held_bytes + size_bytes <= self.window.size_bytes

    async def take(self, size_bytes: int) -> None:
        while not self.fits(size_bytes):
            self._freed.clear()
            await self._freed.wait()
        self._held_bytes += size_bytes
        self._account.add(size_bytes)

    def give_back(self, size_bytes: int) -> None:
        self._held_bytes -= size_bytes
        self._account.add(-size_bytes)
        self._freed.set()
