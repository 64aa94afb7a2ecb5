"""One open Exchange call, the same for both ends: a reader, and a writer with a queue that is limited in bytes.

Messages are opaque. Loop thread only. There is no task per message.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import grpc

from chronik._base.errors import check
from raft.api import Lane
from raft.transport.options import MESSAGE_SIZE_MAX_BYTES
from raft.transport.stream import Stream
from raft.wire import WireError
from wal.entry import Buffer

logger = logging.getLogger("chronik_raft")

_MESSAGE_OVERHEAD_BYTES: Final = 256  # memory of a queued message besides its parts, so that small messages are limited, too


Receive = Callable[[int, Lane, memoryview], None]
"""(peer, lane, message)"""


class Session:
    """Passes messages of the peer to `receive`, in order; sends ours in the order of `offer`.

    Invariant: queued_bytes counts the messages that are queued or being written. It exceeds the limit only for a single larger message, which is
    accepted when the queue is empty.

    `stream`: if it is set, a message that has nothing to wait for goes there at once.
    """

    __slots__ = (
        "_ended",
        "_limit_bytes",
        "_queue",
        "_waiting",
        "_wanted",
        "incarnation",
        "lane",
        "on_ready",
        "outgoing",
        "peer",
        "queued_bytes",
        "stream",
    )

    def __init__(self, peer: int, lane: Lane, outgoing: bool, incarnation: int, limit_bytes: int) -> None:
        self.peer = peer
        self.lane = lane
        self.outgoing = outgoing
        self.incarnation = incarnation
        self.queued_bytes = 0
        self.stream: Stream | None = None
        self._limit_bytes = limit_bytes
        self._queue: deque[tuple[Sequence[Buffer], int]] = deque()
        self._waiting: asyncio.Future[None] | None = None
        self._wanted = False
        self.on_ready: Callable[[], None] | None = None
        self._ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def ready(self) -> bool:
        """Whether the queue is empty (a message may still be written). If not, `on_ready` is called when it is."""
        if self._queue:
            self._wanted = True
            return False
        return True

    def offer(self, parts: Sequence[Buffer]) -> bool:
        """Queue one message. Returns False if the queue is full or the session has ended. The parts must not change until they are sent."""
        size = 0
        for part in parts:
            size += len(part)
        check(size <= MESSAGE_SIZE_MAX_BYTES, "a message exceeds the size limit of the transport")
        if self._ended.done():
            return False
        if not self.queued_bytes and self.stream is not None and self.stream.write_now(parts, size):
            return True
        size += _MESSAGE_OVERHEAD_BYTES
        if self.queued_bytes and self.queued_bytes + size > self._limit_bytes:
            return False
        self.queued_bytes += size
        self._queue.append((parts, size))
        waiting = self._waiting
        if waiting is not None:
            self._waiting = None
            if not waiting.done():
                waiting.set_result(None)
        return True

    def end(self, reason: str) -> None:
        """Close the session; `run` returns `reason`."""
        if not self._ended.done():
            self._ended.set_result(reason)

    async def forward(self, stream: Stream, receive: Receive) -> None:
        """A `read` for `run` that never returns a message, because the stream passes each to `receive` as it arrives."""

        def deliver(message: bytes) -> None:
            if not self._ended.done():
                receive(self.peer, self.lane, memoryview(message))

        await stream.forward(deliver)

    async def run(self, read: Callable[[], Awaitable[Any]], write: Callable[[bytes], Awaitable[None]], receive: Receive) -> str:
        """Read and write until the session ends; returns the reason. Raises what `receive` raises, except WireError."""
        loop = asyncio.get_running_loop()
        reader = loop.create_task(self._read(read, receive))
        writer = loop.create_task(self._write(write))
        causes: tuple[asyncio.Future[str], ...] = (reader, self._ended, writer)
        cancellation: asyncio.CancelledError | None = None
        try:
            await asyncio.wait(causes, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError as error:
            cancellation = error  # raised below, because compiled code must not await while it handles an exception (docs/adr/0045)
        finished = [cause for cause in causes if cause.done()]
        self.end("closed")
        reader.cancel()
        writer.cancel()
        await asyncio.wait((reader, writer))
        self._queue.clear()
        if cancellation is not None:
            raise cancellation
        return finished[0].result()

    async def _read(self, read: Callable[[], Awaitable[Any]], receive: Receive) -> str:
        while True:
            try:
                data = await read()
            except WireError as error:
                return self._malformed(error)
            except grpc.aio.AioRpcError as failure:
                return f"{failure.code().name}: {failure.details()}"
            except (grpc.aio.BaseError, asyncio.InvalidStateError) as misuse:
                return str(misuse)
            if not isinstance(data, bytes):  # gRPC's EOF
                return "closed by the peer"
            if self._ended.done():
                return "closed"  # ignore messages of an ended session: a new one may have replaced it
            try:
                receive(self.peer, self.lane, memoryview(data))
            except WireError as error:
                return self._malformed(error)
            del data  # frees the message now, not when the next one arrives

    def _malformed(self, error: WireError) -> str:
        logger.warning("closing the %s session of node %d, because it sent a malformed message: %s", self.lane.name.lower(), self.peer, error)
        return f"malformed message: {error}"

    async def _write(self, write: Callable[[bytes], Awaitable[None]]) -> str:
        loop = asyncio.get_running_loop()
        queue = self._queue
        while True:
            while queue:
                parts, size = queue.popleft()
                if self._wanted and not queue:
                    self._wanted = False
                    if self.on_ready is not None:
                        self.on_ready()
                try:
                    await write(parts[0] if len(parts) == 1 and type(parts[0]) is bytes else b"".join(parts))  # the only copy when sending
                except grpc.aio.AioRpcError as failure:
                    return f"{failure.code().name}: {failure.details()}"
                except (grpc.aio.BaseError, asyncio.InvalidStateError) as misuse:
                    return str(misuse)
                self.queued_bytes -= size
                del parts
            self._waiting = loop.create_future()
            await self._waiting
