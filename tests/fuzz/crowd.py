"""Connections of hostile clients that send no complete typed requests: half frames, one byte at a time, garbage, slow or no reading, reconnecting."""

from __future__ import annotations

import asyncio
import contextlib
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from random import Random
from typing import Final

from chronik._kafka.protocol._generated.metadata import MetadataRequest
from tests.fuzz.typed import Typed

PAUSE_SECONDS: Final = 1.0
"""Between two actions of a connection. Thousands of them should not need a core."""
UNREAD_REQUESTS: Final = 200
SLOW_BYTES: Final = 4096
_HALF: Final = struct.pack(">ihh", 100_000, 3, 9)

Act = Callable[[asyncio.StreamReader, asyncio.StreamWriter, Random], Awaitable[None]]


async def half_frame(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, _rng: Random) -> None:
    """Send the beginning of a request, and nothing more until the node closes the connection."""
    writer.write(_HALF)
    await reader.read()


async def trickle(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter, _rng: Random) -> None:
    """Send a request one byte at a time."""
    for byte in Typed(MetadataRequest(topics=[]), 1).frame(1):
        writer.write(bytes((byte,)))
        await asyncio.sleep(PAUSE_SECONDS)


async def never_read(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter, _rng: Random) -> None:
    """Ask for much, and read no response."""
    writer.transport.pause_reading()  # type: ignore[attr-defined]
    everything = Typed(MetadataRequest(topics=None), 9).frame(1)
    while True:
        writer.write(everything * UNREAD_REQUESTS)
        await writer.drain()
        await asyncio.sleep(10 * PAUSE_SECONDS)


async def read_slowly(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, _rng: Random) -> None:
    """Ask for as much as `never_read`, and read a small part of it each second."""
    requests = Typed(MetadataRequest(topics=None), 9).frame(1) * (UNREAD_REQUESTS // 10)
    writer.write(requests)
    while await reader.read(SLOW_BYTES):
        writer.write(requests)
        await asyncio.sleep(PAUSE_SECONDS)


async def garbage(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, rng: Random) -> None:
    """Send random bytes, and wait until the node closes the connection."""
    writer.write(rng.choice((b"GET / HTTP/1.1\r\n\r\n", rng.randbytes(100), struct.pack(">i", rng.randint(8, 1000)) + rng.randbytes(1000))))
    await reader.read()


async def hang_up(_reader: asyncio.StreamReader, _writer: asyncio.StreamWriter, _rng: Random) -> None:
    """Connect and close, again and again."""


ACTS: Final[Sequence[Act]] = (half_frame, half_frame, trickle, never_read, read_slowly, garbage, hang_up)


async def _one(port: int, act: Act, rng: Random) -> None:
    while True:
        with contextlib.suppress(OSError):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            try:
                await act(reader, writer, rng)
            finally:
                writer.transport.abort()
        await asyncio.sleep(PAUSE_SECONDS * rng.uniform(0.5, 1.5))


@contextlib.asynccontextmanager
async def crowd(ports: Sequence[int], count: int, seed: int = 1) -> AsyncIterator[None]:
    """Keep `count` such connections busy with the nodes at `ports`."""
    tasks = [
        asyncio.create_task(_one(ports[number % len(ports)], ACTS[number // len(ports) % len(ACTS)], Random(f"{seed}/{number}")))
        for number in range(count)
    ]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
