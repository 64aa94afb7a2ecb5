"""Turns a connection into a socket that another process can take over."""

from __future__ import annotations

import asyncio
import socket

from chronik import _processes as processes
from wal.system import close_when_stuck, is_unix_socket

STUCK_MS = 60_000
"""A client that reads nothing for so long loses its connection."""


class _Forward(asyncio.Protocol):
    """Writes what it receives to `target`. Stops reading from `target` while its own transport cannot write."""

    def __init__(self, target: asyncio.Transport) -> None:
        self._target = target

    def data_received(self, data: bytes) -> None:
        if not self._target.is_closing():
            self._target.write(data)

    def pause_writing(self) -> None:
        if not self._target.is_closing():
            self._target.pause_reading()

    def resume_writing(self) -> None:
        if not self._target.is_closing():
            self._target.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        self._target.close()


async def detach(transport: asyncio.Transport) -> socket.socket:
    """The socket of `transport`, whose reading must be paused. The state of TLS cannot be passed on, so then this process relays the bytes."""
    if transport.is_closing():
        raise ConnectionResetError
    outer = transport.get_extra_info("socket")
    if not is_unix_socket(outer):
        close_when_stuck(outer, STUCK_MS)
    if transport.get_extra_info("ssl_object") is None:
        connection = socket.socket(fileno=socket.dup(outer.fileno()))
        transport.abort()  # closes only its own descriptor
        return connection
    own, other = processes.socket_pair()
    inner, _ = await asyncio.get_running_loop().create_connection(lambda: _Forward(transport), sock=own)
    if transport.is_closing():
        inner.close()
    else:
        transport.set_protocol(_Forward(inner))
        transport.resume_reading()
    return other
