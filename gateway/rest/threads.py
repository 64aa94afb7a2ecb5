"""The threads of the REST proxy. Its requests can wait long for quotas and brokers, so they share none with the registry and the console."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from starlette.requests import Request

from gateway.http import CONNECTIONS_MAX
from gateway.node import Caller

CALLER_THREADS_MAX = 64

Result = TypeVar("Result")


class Threads:
    """Loop thread only. A thread starts only when all others are busy."""

    def __init__(self) -> None:
        self._pool = ThreadPoolExecutor(CONNECTIONS_MAX, "rest")
        self._turns: WeakValueDictionary[Caller, asyncio.Semaphore] = WeakValueDictionary()

    async def run(self, work: Callable[..., Result], *arguments: Any) -> Result:
        return await asyncio.get_running_loop().run_in_executor(self._pool, work, *arguments)

    async def run_for(self, caller: Caller, work: Callable[..., Result], *arguments: Any) -> Result:
        """A caller with many slow requests waits for its own, and delays no other."""
        async with self._turns.setdefault(caller, asyncio.Semaphore(CALLER_THREADS_MAX)):
            return await self.run(work, *arguments)


async def in_thread(request: Request, work: Callable[..., Result], *arguments: Any) -> Result:
    threads: Threads = request.app.state.threads
    return await threads.run_for(request.user, work, *arguments)
