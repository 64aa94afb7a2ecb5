"""Limits of HTTP connections, and the way out for WebSockets. uvicorn has no options for them.

Both classes are given to uvicorn as protocols, and see of it only what asyncio and ASGI define.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

from starlette.middleware.gzip import GZipMiddleware
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from admin_api.answers import error
from admin_api.local_token import SOCKET_CLIENT
from admin_api.refusals import report_refusal
from admin_api.rules import is_probe
from wal import system

CONNECTIONS_MAX = 128
"""A further connection replaces the one that has been idle longest. Only half may run other requests than probes, so a probe always finds room."""
REQUEST_BYTES_MAX = 1024 * 1024
"""The largest requests list thousands of partitions."""
IDLE_SECONDS = 30.0
_TOO_LARGE = b'{"error":"invalid_request","message":"the request has more than %g MiB","hint":"divide it"}'
_HEAD = b"HTTP/1.1 413 Content Too Large\r\nContent-Type: application/json\r\nConnection: close\r\n"


def _too_large(limit_bytes: int) -> bytes:
    body = _TOO_LARGE % (limit_bytes / (1 << 20))
    return _HEAD + b"Content-Length: %d\r\n\r\n%s" % (len(body), body)


def _tls_of(transport: asyncio.Transport) -> dict[str, Any]:
    """Additions to the scope. The certificate has been verified."""
    session = transport.get_extra_info("ssl_object")
    return {} if session is None else {"scheme": "https", "certificate": session.getpeercert(binary_form=True)}


class Connection(asyncio.Protocol):
    """Stands before uvicorn's protocol `http`. Closes idle connections beyond CONNECTIONS_MAX, those that finish no request or do not read a
    response within IDLE_SECONDS, and those that send more than REQUEST_BYTES_MAX before their response. `others`: all of one port.
    """

    def __init__(
        self,
        app: ASGIApp,
        http: Callable[..., asyncio.Protocol],
        others: set[Connection],
        connections_max: int | None = None,
        request_bytes_max: int | None = None,
        **options: Any,
    ) -> None:
        self._app = app
        self._http = http(**options | {"app_state": {"connection": self}})
        self._others = others
        self._now = asyncio.get_running_loop().time
        self._connections_max = connections_max or CONNECTIONS_MAX
        self._request_bytes_max = request_bytes_max or REQUEST_BYTES_MAX
        self._active_s = self._now()
        self._running = 0
        self._later = asyncio.get_running_loop().call_later
        self._begun = self._responses = self._answered = self._received_bytes = 0
        self._refused = False
        self._closed = asyncio.Event()

    def connection_made(self, transport: Any) -> None:
        self._transport: asyncio.Transport = transport
        self._http.connection_made(transport)
        self._tls = _tls_of(transport)
        self._others.add(self)
        # Never refused on the Unix socket: otherwise clients of the port could make the supervisor kill this worker.
        self._local = system.is_unix_socket(transport.get_extra_info("socket"))
        self._later(IDLE_SECONDS, self._check, 0)
        if len(self._others) > self._connections_max and not self._local:
            self._make_room()

    def _make_room(self) -> None:
        idle = [one for one in self._others if not one._running and not one._local]
        oldest = min(idle, key=lambda one: (one is self, one._transport.get_write_buffer_size() > 0, one._active_s))
        self._others.discard(oldest)
        oldest._transport.abort()

    def _is_crowded(self) -> bool:
        half = self._connections_max / 2
        return len(self._others) > half and sum(one._running for one in self._others) >= half

    def data_received(self, data: bytes) -> None:
        if self._refused:  # discarded for a while: a client reads the response only when it has sent everything
            return
        self._received_bytes += len(data)
        self._active_s = self._now()
        if self._received_bytes <= self._request_bytes_max:
            self._http.data_received(data)
        elif self._responses == self._begun:
            self._transport.abort()
        else:
            self._refused = True
            self._transport.write(_too_large(self._request_bytes_max))
            if self._transport.can_write_eof():
                self._transport.write_eof()
            self._later(IDLE_SECONDS, self._transport.abort)

    def connection_lost(self, error: Exception | None) -> None:
        self._http.connection_lost(error)
        self._closed.set()
        self.release()

    def release(self) -> None:
        self._others.discard(self)
        del self._http  # it refers back to this

    def pause_writing(self) -> None:
        self._http.pause_writing()

    def resume_writing(self) -> None:
        self._http.resume_writing()

    async def answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def count(message: Message) -> None:
            if self._refused:
                await self._closed.wait()
            await send(message)
            if message["type"] == "http.response.start":
                self._responses += 1
            elif not message.get("more_body"):
                self._answered += 1
                self._received_bytes = 0

        self._begun += 1
        if self._local:
            await GZipMiddleware(self._app, compresslevel=1)({**scope, "client": SOCKET_CLIENT}, receive, count)
        elif self._is_crowded() and not is_probe(scope["path"]):
            report_refusal(f"port {scope['server'][1]}", f"is busy with {self._connections_max // 2} requests")
            text = f"this port is busy with {self._connections_max // 2} requests"
            await error(503, "unavailable", text, "try again, or use another node", {"Connection": "close", "Retry-After": "1"})(
                scope, receive, count
            )
        else:
            self._running += 1
            try:
                await self._app({**scope, **self._tls}, receive, count)
            finally:
                self._running -= 1
                self._active_s = self._now()

    def _check(self, answered_before: int) -> None:
        if self not in self._others:
            return
        if self._answered == answered_before and (self._transport.get_write_buffer_size() or self._answered == self._begun):
            self._transport.abort()
        else:
            self._later(IDLE_SECONDS, self._check, self._answered)


async def application(scope: Scope, receive: Receive, send: Send) -> None:
    await scope["state"]["connection"].answer(scope, receive, send)


class Upgrade(asyncio.Protocol):
    """Passes a connection that asks for WebSocket to `take`. uvicorn has checked the head of its request, and delivers it in one piece."""

    def __init__(self, take: Callable[[Scope, bytes, asyncio.Transport], None], app_state: dict[str, Connection], **_: Any) -> None:
        self._take = take
        app_state["connection"].release()  # it will not learn when the transport closes

    def connection_made(self, transport: Any) -> None:
        self._transport: asyncio.Transport = transport

    def data_received(self, data: bytes) -> None:
        first, *lines = data.split(b"\r\n")[:-2]
        scope: Scope = {"type": "http", "path": unquote(first.split()[1].partition(b"?")[0]), "headers": [line.split(b": ", 1) for line in lines]}
        for side, name in (("client", "peername"), ("server", "sockname")):
            address = self._transport.get_extra_info(name)
            scope[side] = address[:2] if isinstance(address, tuple) else None
        if system.is_unix_socket(self._transport.get_extra_info("socket")):
            scope["client"] = SOCKET_CLIENT
        self._take({**scope, **_tls_of(self._transport)}, data, self._transport)
