"""Decodes and encodes large messages outside the event loop, one at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar

from broker.io.interpreter import TUNING
from broker.io.pauses import PAUSES
from broker.memory import MemoryAccount
from broker.network.request import Request
from broker.serving.turns import RankedLock
from chronik._kafka.protocol.message import Message, Structure

INLINE_BYTES = 8 * 1024
"""Requests and responses up to this size are decoded on the event loop, which takes about a millisecond. A thread would take longer to begin."""
URGENT_BYTES = 64 * 1024
"""Up to this size, a commit does not wait while the thread rests. That is about 3,500 partitions."""
DECODED_FACTOR, DECODED_BYTES_MAX = 50, 100 * 1024 * 1024
DECODING_NS_PER_BYTE = 200
THREAD_REST_FACTOR = 9
"""After each computation, no further large request begins for this multiple of its time; longer while the node writes records. The thread and the
event loop share one interpreter."""
REST_NS_MAX = 1_000_000_000
FREED_AT_ONCE = 25

Result = TypeVar("Result")


class CodecThread:
    """One per node. `memory` counts the decoded messages."""

    def __init__(self, memory: MemoryAccount) -> None:
        self.memory = memory
        self._computing = asyncio.Lock()
        self._beginning = RankedLock()
        self._rest_until_ns = 0

    async def decode(self, request: Request, work: Callable[..., Result], *arguments: Any) -> Result:
        """Return `work(request, *arguments)`. Large requests wait for each other; small ones of modest connections are first.

        `work` must return at once if the request is done, because its client has disconnected.
        """
        if request.size <= INLINE_BYTES:
            return work(request, *arguments)
        is_urgent = request.size <= URGENT_BYTES and not request.route.administrative_steps
        if is_urgent:
            return await self.compute(request, request.size, work, request, *arguments)
        share = request.connection.administrative
        async with self._beginning.hold(share.turns.start_of(share) + DECODING_NS_PER_BYTE * request.size):
            if request.done:
                return work(request, *arguments)
            await asyncio.sleep(max(self._rest_until_ns - request.route.now_ns(), 0) * 1e-9)
            return await self.compute(request, request.size, work, request, *arguments)

    async def compute(self, request: Request, size: int, work: Callable[..., Result], *arguments: Any) -> Result:
        """Run `work`, which decodes messages of `size` bytes; large ones on a thread, one at a time, because they take up to 50 times their size.

        The thread and the event loop compete for the interpreter, so they change places more often. Hundreds of thousands of new objects would
        trigger full garbage collections, which stop all threads.
        """
        if size <= INLINE_BYTES:
            return work(*arguments)
        held = min(DECODED_FACTOR * size, DECODED_BYTES_MAX)
        async with self._computing:
            start_ns = request.route.now_ns()
            self.memory.add(held)
            try:
                with TUNING.computing():
                    return await _to_its_end(asyncio.get_running_loop().run_in_executor(None, PAUSES.run, work, *arguments))
            finally:
                self.memory.add(-held)
                end_ns = request.route.now_ns()
                share = request.connection.administrative
                share.turns.charge(share, end_ns - start_ns, end_ns)
                rest_ns = min(share.turns.lengthened(THREAD_REST_FACTOR * (end_ns - start_ns)), REST_NS_MAX)
                self._rest_until_ns = max(self._rest_until_ns, end_ns + rest_ns)


async def _to_its_end(running: asyncio.Future[Result]) -> Result:
    """Await `running`. A cancellation waits for it, because the thread cannot be stopped, and the next work must not run beside it."""
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        await asyncio.gather(running, return_exceptions=True)
        raise


def discard(structure: Structure) -> None:
    """Empty large lists in steps. Freeing hundreds of thousands of objects at once would stop all threads."""
    for name in type(structure).__slots__:
        items = getattr(structure, name)
        if isinstance(items, list):
            for item in items if len(items) < FREED_AT_ONCE else ():
                if isinstance(item, Structure):
                    discard(item)
            while items:
                del items[-FREED_AT_ONCE:]


def encode_and_discard(message: Message, version: int) -> bytes:
    encoded = message.encode(version)
    discard(message)
    return encoded
