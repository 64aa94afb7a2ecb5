"""One gRPC stream on a connection of the event loop, the same for both ends (docs/adr/0130). Loop thread only.

`read` and `write` behave like those of grpcio's calls, and raise its error. `forward` and `write_now` do the same without a task.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

import grpc

from raft.fast_tls import RECORD_BYTES, join_small
from raft.http2 import CALLER_OPENING, KEEPALIVE, PREFIX_BYTES, SERVER_OPENING, EndedError, Headers, Http2, Http2Error, message_prefix
from raft.transport.headers import failure, status_of
from raft.transport.options import MESSAGE_SIZE_MAX_BYTES, NetworkConfig
from wal.entry import Buffer

READ_BYTES: Final = 256 << 10
PIECE_BYTES: Final = 1 << 20
"""Limit of a frame that we send, and of the bytes that wait for the socket before the next one. The answer to a ping waits behind them."""
TURN_BYTES: Final = 16 << 10
"""After a message of this size, further ones wait for the next turn of the loop. It may have had hundreds of Raft messages."""
REPLIES_MAX: Final = 10_000
"""Limit of the answers to pings and settings that wait for a peer that does not read."""
LOOKS: Final = 8
"""A silent peer is given up after this many looks at the clock, or more. So a long turn of our own loop counts as a short silence."""


class Stream(asyncio.BufferedProtocol):
    """One end of a bidirectional gRPC stream, on a connection of its own.

    `buffer` takes the bytes of one read, and may be shared by all streams of a loop. The owner calls `close` in the end.
    `takes_parts`: the transport encrypts or copies each buffer at once, so large ones need not be joined.

    Invariant: `_error` is the first reason why the stream has ended. After it, no message is sent and nothing is parsed.
    """

    def __init__(self, config: NetworkConfig, is_caller: bool, buffer: memoryview) -> None:
        self.transport: Any = None  # None before and after the connection
        self.takes_parts = False
        self._buffer = buffer
        self._is_caller = is_caller
        self._http2 = Http2(self, is_caller, MESSAGE_SIZE_MAX_BYTES)
        self._error: Exception | None = None
        self._headers: Headers | None = None
        self._deliver: Callable[[bytes], None] | None = None
        self._inbox: deque[bytes] = deque()  # messages that wait for `read` or `forward`
        self._is_reading = True
        self._arrived = asyncio.Event()
        self._is_congested = False
        self._replies = 0  # since the socket is congested
        self._wants_room = False
        self._got_room = asyncio.Event()
        self._silence_ms_max = config.keepalive_time_ms + config.keepalive_timeout_ms
        self._look_ms = min(config.keepalive_time_ms, self._silence_ms_max // LOOKS)
        self._silence_ms = 0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def greeted(self) -> bool:
        """Whether the peer has answered in HTTP/2."""
        return self._http2.greeted

    # For the owner

    def send_headers(self, headers: Headers, last: bool = False) -> None:
        """`last`: they end the stream."""
        self._send(self._http2.headers(headers, last))
        if last:
            self._end(failure(grpc.StatusCode.CANCELLED, "closed"))

    async def greeting(self) -> None:
        """Wait until the peer has answered in HTTP/2."""
        while not self.greeted:
            await self._arrival()

    async def headers(self) -> Headers:
        """The first headers of the peer."""
        while self._headers is None:
            await self._arrival()
        return self._headers

    async def read(self) -> bytes:
        while not self._inbox:
            self._set_reading(True)
            await self._arrival()
        return self._inbox.popleft()

    async def forward(self, deliver: Callable[[bytes], None]) -> None:
        """Call `deliver` with each message as it arrives. Always raises: why the stream has ended, or what `deliver` has raised."""
        while True:
            delivered_bytes = 0
            while self._inbox and delivered_bytes < TURN_BYTES:
                delivered_bytes += len(self._inbox[0])
                deliver(self._inbox.popleft())
            if self._inbox or delivered_bytes >= TURN_BYTES:
                await asyncio.sleep(0)
            else:
                self._deliver = deliver
                self._set_reading(True)
                await self._arrival()

    def write_now(self, parts: Sequence[Buffer], size_bytes: int) -> bool:
        """Send a message if it needs no waiting, and return whether it did. Not during a `write`."""
        if PREFIX_BYTES + size_bytes > self._room():
            return False
        pieces: list[Buffer] = [self._http2.message_head(size_bytes)]
        pieces.extend(parts)
        if self.takes_parts and size_bytes >= RECORD_BYTES:
            self._send_parts(join_small(pieces))
        else:
            self._send(b"".join(pieces))
        return True

    async def write(self, message: bytes) -> None:
        """One at a time."""
        if self.write_now((message,), len(message)):
            return
        for part in (message_prefix(len(message)), message):
            rest = memoryview(part)
            while len(rest):
                size = min(len(rest), await self._wait_for_room())
                self._send(self._http2.data_head(size))
                self._send(rest[:size])
                rest = rest[size:]

    async def wait_closed(self) -> None:
        """Wait until the peer has closed the connection."""
        self._set_reading(True)
        while self.transport is not None:
            self._arrived.clear()
            await self._arrived.wait()

    def close(self) -> None:
        self._end(failure(grpc.StatusCode.CANCELLED, "closed"))
        if self.transport is not None:
            self.transport.abort()

    # For the event loop

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        transport.set_write_buffer_limits(PIECE_BYTES)
        self._send(CALLER_OPENING if self._is_caller else SERVER_OPENING)
        self._look_later()

    def connection_lost(self, error: Exception | None) -> None:
        self.transport = None
        self._end(failure(grpc.StatusCode.UNAVAILABLE, "the connection was closed" if error is None else f"the connection was lost: {error}"))

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self._error is not None:
            return
        self._silence_ms = 0
        try:
            self._http2.feed(self._buffer, nbytes)
        except EndedError as ended:
            self._end(failure(grpc.StatusCode.UNAVAILABLE, str(ended)))
        except Http2Error as broken:
            self._send(self._http2.farewell(broken))
            self._end(failure(grpc.StatusCode.INTERNAL, str(broken)))
        except Exception as error:  # noqa: BLE001 - `forward` raises it
            self._end(error)
        if self._wants_room:
            self._got_room.set()

    def pause_writing(self) -> None:
        self._is_congested = True

    def resume_writing(self) -> None:
        self._is_congested = False
        self._replies = 0
        self._got_room.set()

    # For the parser

    def on_headers(self, headers: Headers) -> None:
        status = status_of(headers) if self._is_caller else None
        if status is not None:
            self._end(status)
        elif self._headers is None:
            self._headers = headers
            self._arrived.set()

    def on_message(self, message: bytes) -> None:
        if self._deliver is not None:
            self._deliver(message)
            if len(message) >= TURN_BYTES:
                self._deliver = None  # until `forward` has its turn
                self._arrived.set()
            return
        if self._inbox:  # the reader is behind
            self._set_reading(False)
        self._inbox.append(message)
        self._arrived.set()

    def reply(self, frames: bytes) -> None:
        if self._headers is None:  # the first reply is to the greeting
            self._arrived.set()
        if self._is_congested:
            self._replies += 1
            if self._replies > REPLIES_MAX:
                raise Http2Error("the peer asks for answers, and does not read them")
        self._send(frames)

    def _send(self, data: Buffer) -> None:
        transport = self.transport
        if transport is not None and not transport.is_closing():
            transport.write(data)

    def _send_parts(self, parts: list[Buffer]) -> None:
        transport = self.transport
        if transport is not None and not transport.is_closing():
            transport.writelines(parts)

    def _room(self) -> int:
        return 0 if self._is_congested or self._error is not None else min(self._http2.room(), PIECE_BYTES)

    async def _wait_for_room(self) -> int:
        while self._room() <= 0:
            if self._error is not None:  # only the reader gets an error of `deliver`
                raise self._error if isinstance(self._error, grpc.aio.AioRpcError) else failure(grpc.StatusCode.CANCELLED, "closed")
            self._wants_room = True
            self._got_room.clear()
            await self._got_room.wait()
        self._wants_room = False
        return self._room()

    async def _arrival(self) -> None:
        if self._error is not None:
            raise self._error
        self._arrived.clear()
        await self._arrived.wait()

    def _set_reading(self, is_reading: bool) -> None:
        transport = self.transport
        if is_reading == self._is_reading or transport is None or transport.is_closing():
            return
        self._is_reading = is_reading
        if is_reading:
            transport.resume_reading()
        else:
            transport.pause_reading()

    def _look_later(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._look_ms / 1000, self._look)

    def _look(self) -> None:
        """Any byte is a sign of life. We also ping a peer that is sending: on a slow link, its own pings wait behind its messages."""
        if self._is_reading:
            self._silence_ms += self._look_ms
        if self._silence_ms >= self._silence_ms_max:
            self._end(failure(grpc.StatusCode.UNAVAILABLE, f"no answer to pings within {self._silence_ms_max} ms"))
            return
        if not self._is_congested:
            self._send(KEEPALIVE)
        self._look_later()

    def _end(self, error: Exception) -> None:
        if self._error is None:
            self._error = error
        if self._timer is not None:
            self._timer.cancel()
        self._arrived.set()
        self._got_room.set()
