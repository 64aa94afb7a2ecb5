"""Optional compression of the requests of one session (docs/adr/0117). Wraps its `write` and `read`, so other sessions pay nothing.

A message is either one zstd frame that states its size, or unchanged. A RaftBatch never begins like a frame.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import zstandard

from raft.transport.options import MESSAGE_SIZE_MAX_BYTES
from raft.wire import WireError

LEVEL = 1
"""The fastest level with entropy coding. Higher ones cost much more CPU time than they save bytes."""
SIZE_MIN_BYTES = 512
"""A smaller message would save less than the headers of its packet."""
SAVING_MIN = 0.1
SAMPLES, SAMPLE_BYTES = 8, 1024
SAMPLED_FROM_BYTES = 4 * SAMPLES * SAMPLE_BYTES
"""Of a message of this size, samples are compressed first. Most batches come compressed, and then cost no more than that."""
THREAD_FROM_BYTES = 1 << 20
"""A message of this size would hold the event loop for milliseconds."""


class Compressor:
    """The sending side. `on_saved(size_bytes)` is called for each compressed message. One `write` at a time."""

    __slots__ = ("_on_saved", "_write", "_zstd")

    def __init__(self, write: Callable[[bytes], Awaitable[None]], on_saved: Callable[[int], None]) -> None:
        self._write = write
        self._on_saved = on_saved
        self._zstd = zstandard.ZstdCompressor(level=LEVEL)

    async def write(self, message: bytes) -> None:
        if self._is_promising(message):
            compress = self._zstd.compress
            frame = await asyncio.to_thread(compress, message) if len(message) >= THREAD_FROM_BYTES else compress(message)
            if _shrinks(message, frame):
                self._on_saved(len(message) - len(frame))
                message = frame
        await self._write(message)

    def _is_promising(self, message: bytes) -> bool:
        if len(message) < SAMPLED_FROM_BYTES:
            return len(message) >= SIZE_MIN_BYTES
        step = len(message) // SAMPLES
        samples = b"".join([message[end - SAMPLE_BYTES : end] for end in range(step, len(message) + 1, step)])
        return _shrinks(samples, self._zstd.compress(samples))


def _shrinks(data: bytes, frame: bytes) -> bool:
    return len(frame) <= (1 - SAVING_MIN) * len(data)


class Decompressor:
    """The receiving side. One `read` at a time."""

    __slots__ = ("_read", "_zstd")

    def __init__(self, read: Callable[[], Awaitable[Any]]) -> None:
        self._read = read
        self._zstd = zstandard.ZstdDecompressor()

    async def read(self) -> Any:
        """Return the next message, or gRPC's EOF. Raises WireError for a damaged frame, and for one that is larger than a plain message may be."""
        message = await self._read()
        if not isinstance(message, bytes) or not message.startswith(zstandard.FRAME_HEADER):
            return message
        try:
            size_bytes = zstandard.frame_content_size(message)
            if not 0 < size_bytes <= MESSAGE_SIZE_MAX_BYTES:
                raise WireError(f"a compressed message states a size of {size_bytes} bytes; the limit is {MESSAGE_SIZE_MAX_BYTES}")
            return await asyncio.to_thread(self._decompress, message) if size_bytes >= THREAD_FROM_BYTES else self._decompress(message)
        except zstandard.ZstdError as error:
            raise WireError(f"a compressed message is damaged: {error}") from None

    def _decompress(self, frame: bytes) -> bytes:
        """Allocates the stated size, and fails if the content has another."""
        return self._zstd.decompress(frame, allow_extra_data=False)
