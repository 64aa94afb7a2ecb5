"""Sends the alert of a failed TLS handshake. The event loop drops it, and without it clients take a refusal for an outage."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, cast

handshake_socket: ContextVar[socket.socket] = ContextVar("handshake_socket")
"""Each handshake has its own task, which sets this before it begins."""


class _AlertingObject(ssl.SSLObject):
    connection: socket.socket | None
    outgoing: ssl.MemoryBIO

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except ssl.SSLError as error:
            if error.errno == ssl.SSL_ERROR_SSL and self.connection is not None:
                with suppress(OSError):
                    self.connection.send(self.outgoing.read())
            raise


def send_alerts(context: ssl.SSLContext) -> None:
    wrap = context.wrap_bio

    def wrap_bio(incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *arguments: Any, **options: Any) -> ssl.SSLObject:
        wrapped = cast(_AlertingObject, wrap(incoming, outgoing, *arguments, **options))
        wrapped.connection, wrapped.outgoing = handshake_socket.get(None), outgoing
        return wrapped

    context.sslobject_class = _AlertingObject
    context.wrap_bio = wrap_bio  # type: ignore[method-assign]


def repeat_refusal(context: ssl.SSLContext, hello: bytes, connection: socket.socket) -> None:
    """Send the alert with which `context` refuses a client's first message, if it does. `send_alerts` has prepared the context."""
    handshake_socket.set(connection)
    incoming = ssl.MemoryBIO()
    incoming.write(hello)
    with suppress(ssl.SSLError):
        context.wrap_bio(incoming, ssl.MemoryBIO(), server_side=True).do_handshake()
