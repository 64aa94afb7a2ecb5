"""Kafka connections of the gateway process. They need no listener and no login, because the node has checked the user (docs/adr/0081-gateway.md).

The gateway gives its node one end of a socket pair. A connection to that node is served like any client's. For another node, requests and responses
travel in pieces as calls between the nodes, one request at a time. Every request must have a response, so acks=0 does not work.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from secrets import token_hex

import msgspec

from broker.config import PLAIN_LISTENER
from broker.io.links import Links
from broker.network.connection import Connection
from broker.network.listener import KafkaListener
from broker.security.caller import Caller
from broker.security.session import Session
from chronik import _processes as processes

METHOD_OPEN, METHOD_PIECE, METHOD_CLOSE = "tunnel.open", "tunnel.piece", "tunnel.close"
PIECE_BYTES = 256 << 10
OPEN_MS, RESPONSE_MS = 3_000, 120_000
IDLE_S = 600
"""A node that has crashed does not close its tunnels."""
OPENED = b"\0"
"""The first byte that the gateway receives. Otherwise it gets the reason as text."""


class _Piece(msgspec.Struct):
    """`data`: a part of a request. `read`: the call returns the next part of the response; an empty one if the connection is closed."""

    tunnel: bytes
    data: bytes
    read: bool


@dataclass(slots=True)
class _FarEnd:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    expiry: asyncio.TimerHandle


class Tunnels:
    """Loop thread only. `listener()`: None until this node serves clients. `alive()`: the nodes that respond."""

    def __init__(self, node_id: int, links: Links, listener: Callable[[], KafkaListener | None], alive: Callable[[], frozenset[int]]) -> None:
        self._node_id = node_id
        self._links = links
        self._listener = listener
        self._alive = alive
        self._ends: dict[bytes, _FarEnd] = {}
        links.serve(METHOD_OPEN, self._serve_open)
        links.serve(METHOD_PIECE, self._serve_piece)
        links.serve(METHOD_CLOSE, self._serve_close)

    async def connect(self, end: socket.socket, node: int, caller: Caller) -> None:
        """Make `end` a connection of `caller` to a node. Takes over the socket."""
        if node == self._node_id and (listener := self._listener()) is not None:
            with suppress(OSError):  # the listener notices that it is closed
                end.send(OPENED)
            await _adopt(listener, end, caller)
            return
        reader, writer = await asyncio.open_connection(sock=end)
        with closing(writer):
            try:
                tunnel = await self._open(node, caller)
            except OSError as error:
                writer.write(str(error).encode())
                return
            writer.write(OPENED)
            with suppress(OSError, asyncio.IncompleteReadError):  # either side has closed, and the other one learns it below
                while True:
                    await self._relay_request(node, tunnel, reader, writer)
        with suppress(OSError):
            await self._links.call(node, METHOD_CLOSE, tunnel, OPEN_MS)

    async def _open(self, node: int, caller: Caller) -> bytes:
        if node == self._node_id or node not in self._alive():
            raise ConnectionError(f"node {node} is down or starting")
        tunnel = await self._links.call(node, METHOD_OPEN, msgspec.msgpack.encode(caller), OPEN_MS)
        if not tunnel:
            raise ConnectionError(f"node {node} is starting or stopping")
        return tunnel

    async def _relay_request(self, node: int, tunnel: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def send(data: bytes, read: bool) -> bytes:
            found = await self._links.call(node, METHOD_PIECE, msgspec.msgpack.encode(_Piece(tunnel, data, read)), RESPONSE_MS)
            if read and not found:
                raise ConnectionResetError
            return found

        data = await reader.readexactly(4)
        left = int.from_bytes(data)
        while left > PIECE_BYTES:
            await send(data + await reader.readexactly(PIECE_BYTES), read=False)
            data, left = b"", left - PIECE_BYTES
        data = await send(data + await reader.readexactly(left), read=True)
        while len(data) < 4:
            data += await send(b"", read=True)
        left = 4 + int.from_bytes(data[:4])
        while True:
            writer.write(data)
            await writer.drain()
            left -= len(data)
            if left <= 0:
                return
            data = await send(b"", read=True)

    async def _serve_open(self, _sender: int, payload: bytes) -> bytes:
        listener, caller = self._listener(), msgspec.msgpack.decode(payload, type=Caller)
        if listener is None:
            return b""
        own, other = processes.socket_pair()
        await _adopt(listener, other, caller)
        reader, writer = await asyncio.open_connection(sock=own, limit=PIECE_BYTES)
        tunnel = token_hex(16).encode()
        self._ends[tunnel] = _FarEnd(reader, writer, self._expire(tunnel))
        return tunnel

    async def _serve_piece(self, _sender: int, payload: bytes) -> bytes:
        piece = msgspec.msgpack.decode(payload, type=_Piece)
        end = self._ends.get(piece.tunnel)
        if end is None or end.writer.is_closing():
            return b""
        end.expiry.cancel()
        end.expiry = self._expire(piece.tunnel)
        try:
            end.writer.write(piece.data)
            await end.writer.drain()
            return await end.reader.read(PIECE_BYTES) if piece.read else b""
        except OSError:
            return b""

    async def _serve_close(self, _sender: int, tunnel: bytes) -> bytes:
        self._close(tunnel)
        return b""

    def _expire(self, tunnel: bytes) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(IDLE_S, self._close, tunnel)

    def _close(self, tunnel: bytes) -> None:
        if end := self._ends.pop(tunnel, None):
            end.expiry.cancel()
            end.writer.transport.abort()


async def _adopt(listener: KafkaListener, end: socket.socket, caller: Caller) -> None:
    connection = Connection(listener, PLAIN_LISTENER)
    connection.peer, connection.local_host = f"{caller.host}:0", "127.0.0.1"
    session = connection.session = Session()
    session.user, session.source = caller.user, "node" if caller.unlimited else "gateway"
    end.setblocking(False)
    await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, end)
