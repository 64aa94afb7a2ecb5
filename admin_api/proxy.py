"""Passes single HTTP requests to a service of the gateway process. The next request of the same connection may be for the node itself."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from typing import Any

import h11
from fastapi import Request, Response
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Receive, Scope, Send

from admin_api.answers import error
from admin_api.connections import CONNECTIONS_MAX
from admin_api.gateway import Gateway
from admin_api.refusals import report_refusal
from chronik import _processes as processes

REQUESTS_MAX = CONNECTIONS_MAX // 4
"""Half of the requests that the port runs at a time. The others are left for metrics and commands."""
READ_BYTES = 64 << 10
_PASSED = (b"content-type", b"if-none-match")


class _Deferred(Response):
    """A response that an ASGI application writes."""

    def __init__(self, app: ASGIApp) -> None:
        super().__init__()
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._app(scope, receive, send)


class Proxy:
    def __init__(self, gateway: Gateway, service: str) -> None:
        self._gateway = gateway
        self._service = service
        self._running = 0

    async def forward(self, request: Request, handover: Mapping[str, Any]) -> Response:
        try:
            return _Deferred(partial(self._respond, await request.body(), handover))
        except ClientDisconnect:
            return Response(status_code=400)

    async def _respond(self, body: bytes, handover: Mapping[str, Any], scope: Scope, receive: Receive, send: Send) -> None:
        if self._running >= REQUESTS_MAX:
            await self._unavailable(f"is busy with {REQUESTS_MAX} requests")(scope, receive, send)
            return
        self._running += 1
        try:
            await self._exchange(body, handover, scope, receive, send)
        finally:
            self._running -= 1

    async def _exchange(self, body: bytes, handover: Mapping[str, Any], scope: Scope, receive: Receive, send: Send) -> None:
        """If the process ends during a response, the connection is closed, so that the client sees that something is missing."""
        own, other = processes.socket_pair()
        reader, writer = await asyncio.open_connection(sock=own)
        http = h11.Connection(h11.CLIENT)
        writer.write(_request(http, scope, body))
        disconnected = asyncio.ensure_future(receive())
        disconnected.add_done_callback(lambda _: writer.close())
        started = False
        try:
            with closing(other):
                await self._gateway.pass_on(self._service, other, {**handover, "forwarded": True})
            while not isinstance(event := http.next_event(), h11.EndOfMessage):
                if isinstance(event, h11.Response):
                    started = True
                    await send({"type": "http.response.start", "status": event.status_code, "headers": list(event.headers)})
                elif isinstance(event, h11.Data):
                    await send({"type": "http.response.body", "body": bytes(event.data), "more_body": True})
                else:
                    http.receive_data(await reader.read(READ_BYTES))
            await send({"type": "http.response.body"})
        except OSError, h11.RemoteProtocolError:
            if not started and not disconnected.done():
                await self._unavailable("has lost its process")(scope, receive, send)
        finally:
            disconnected.cancel()

    def _unavailable(self, why: str) -> Response:
        report_refusal(f"the {self._service}", why)
        return error(503, "unavailable", f"the {self._service} {why}", "try again, or use another node", {"Connection": "close"})


def _request(http: h11.Connection, scope: Scope, body: bytes) -> bytes:
    headers = [(b"host", b"gateway"), (b"connection", b"close"), (b"content-length", b"%d" % len(body))]
    headers += [(name, value) for name, value in scope["headers"] if name in _PASSED]
    head = h11.Request(method=scope["method"], target=scope["raw_path"] + b"?" + scope["query_string"], headers=headers)
    return b"".join(http.send(event) or b"" for event in (head, h11.Data(body), h11.EndOfMessage()))
