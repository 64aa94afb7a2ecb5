"""Serves an ASGI application on connections that the node has passed on."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Callable
from functools import cache, partial
from typing import Any

import msgspec
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from uvicorn.config import Config
from uvicorn.server import ServerState

from admin_api.tls import certificates
from broker.config import TlsConfig
from broker.io.allocator import return_unused
from broker.io.spare import Memory, this_memory
from broker.network.tls import Certificates

CONNECTIONS_MAX = 1_000
IDLE_S = 30
REQUEST_BYTES_MAX = 64 << 20
"""Far above the limits of the applications, so that clients get an error in the format that they know."""
LARGE_BYTES = 64 << 10
MEMORY_PER_BYTE = 12
"""A body of JSON takes so much while it is parsed and converted."""
RETURN_BYTES = 1 << 20
"""After such a body, malloc would keep memory that a query could use."""
RETRY_S = 0.05
UPLOAD_S = 5.0
"""A client that needs longer to send its body lets the others pass."""


class LargeRequests:
    """Lets requests with large bodies wait, unread, until they fit into the spare memory together. Loop thread only.

    They start in the order of their arrival, and one always runs.
    """

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._claims: dict[Receive, int] = {}
        self._queue = asyncio.Lock()

    async def serve(self, app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        length = dict(scope.get("headers", ())).get(b"content-length", b"")
        body_bytes = int(length) if length.isdigit() else 0
        if body_bytes < LARGE_BYTES:
            await app(scope, receive, send)
            return
        needed_bytes = MEMORY_PER_BYTE * min(body_bytes, REQUEST_BYTES_MAX)

        async def receive_in_turn() -> Message:
            message = await receive()
            if message["type"] == "http.request" and not message.get("more_body"):
                too_slow.cancel()
                await self._claim(receive, needed_bytes)
            return message

        await self._claim(receive, needed_bytes)
        too_slow = asyncio.get_running_loop().call_later(UPLOAD_S, self._claims.pop, receive, 0)
        try:
            await app(scope, receive_in_turn, send)
        finally:
            too_slow.cancel()
            self._claims.pop(receive, 0)
            if body_bytes >= RETURN_BYTES:
                return_unused(os.environ)

    async def _claim(self, request: Receive, needed_bytes: int) -> None:
        if request in self._claims:
            return
        async with self._queue:
            while self._claims and sum(self._claims.values()) + needed_bytes > self._memory.spare_bytes():
                await asyncio.sleep(RETRY_S)
            self._claims[request] = needed_bytes


@cache
def _large_requests() -> LargeRequests:
    """All services of the process share it."""
    return LargeRequests(this_memory())


class HttpServer:
    """`create` runs on a thread, at the first request. The `state` of a request that the admin port forwards has the "handover"."""

    def __init__(self, create: Callable[[], ASGIApp]) -> None:
        self._create = create
        self._app: ASGIApp | None = None
        self._creating = asyncio.Lock()
        self._certificates: Certificates | None = None
        self._state = ServerState()
        self._limited: Callable[..., asyncio.Protocol] | None = None
        self._connections: set[Any] = set()
        options: dict[str, Any] = {"lifespan": "off", "log_config": None, "access_log": False, "proxy_headers": False}
        self._config = Config(self._answer, interface="asgi3", http="h11", ws="none", timeout_keep_alive=IDLE_S, **options)
        self._config.load()

    async def application(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with self._creating:
            if self._app is None:
                self._app = await asyncio.to_thread(self._create)
        await self._app(scope, receive, send)

    async def _in_turn(self, scope: Scope, receive: Receive, send: Send) -> None:
        await _large_requests().serve(self.application, scope, receive, send)

    async def _answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        wrapper = scope["state"].get("connection")
        await (wrapper.answer if wrapper else self._in_turn)(scope, receive, send)

    def _with_limits(self) -> Callable[..., asyncio.Protocol]:
        from admin_api.connections import Connection  # imports FastAPI, which the live feed does not need

        return partial(Connection, self._in_turn, self._config.http_protocol_class, self._connections, CONNECTIONS_MAX, REQUEST_BYTES_MAX)

    async def open(self, connection: socket.socket, handover: dict[str, Any]) -> None:
        """With "tls" in `handover`, the fields of a TlsConfig, the connection begins with a handshake."""
        protocol: Callable[..., asyncio.Protocol] = self._config.http_protocol_class
        if not handover.get("forwarded"):  # the admin port has applied the limits to the requests that it forwards
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._limited is None:
                limited = await asyncio.to_thread(self._with_limits)
                self._limited = limited
            protocol = self._limited
        create = partial(protocol, config=self._config, server_state=self._state, app_state={"handover": handover})
        context = self._context(handover["tls"]) if handover.get("tls") else None
        await asyncio.get_running_loop().connect_accepted_socket(create, connection, ssl=context)

    def _context(self, fields: dict[str, Any]) -> ssl.SSLContext:
        self._certificates = self._certificates or certificates(msgspec.convert(fields, TlsConfig))
        self._certificates.refresh()
        return self._certificates.context
