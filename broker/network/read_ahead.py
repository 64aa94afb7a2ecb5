"""Pauses a connection whose TLS is carried by aiofastnet. Runs on the loop thread.

The library must not be paused while it holds bytes of the client (`incoming_bytes_for`). So a stand-in takes them, and pauses it then.
"""

from __future__ import annotations

import asyncio

from broker.network.leftover import feed
from wal.system import is_closed_by_peer

READ_AHEAD_BYTES = 160 * 1024
_NOTHING = memoryview(b"")


class ReadAhead(asyncio.BufferedProtocol):
    """The protocol of `transport` from a pause until `connection` has got all that arrived in it.

    Invariant: `transport` is paused while there is `_data`.
    """

    def __init__(self, transport: asyncio.Transport, connection: asyncio.BufferedProtocol) -> None:
        self._transport = transport
        self._connection = connection
        self._buffer = _NOTHING
        self._data = _NOTHING
        self._is_wanted = True

    # For the connection

    def pause_reading(self) -> None:
        self._is_wanted = False
        self._transport.set_protocol(self)

    def resume_reading(self) -> None:
        self._is_wanted = True
        if self._data:
            asyncio.get_running_loop().call_soon(self._deliver)
        else:
            self._hand_back()

    def unread_bytes(self) -> bytes:
        return bytes(self._data)

    def maybe_notice_reset(self) -> None:
        """Make the library read again if the client has left.

        At a reset, uvloop calls it once and stops watching the socket. If that call finds bytes, the library never sees the reset behind them.
        """
        transport = self._transport
        if transport.is_reading() and is_closed_by_peer(transport.get_extra_info("socket").fileno()):
            transport.pause_reading()
            transport.resume_reading()

    def _deliver(self) -> None:
        try:
            while self._data and self._is_wanted:
                self._data = feed(self._connection, self._data)
        except Exception:
            self._transport.abort()
            raise
        if self._is_wanted:
            self._hand_back()

    def _hand_back(self) -> None:
        self._buffer = _NOTHING
        self._data = _NOTHING
        self._transport.set_protocol(self._connection)
        self._transport.resume_reading()

    # For the transport

    def get_buffer(self, sizehint: int) -> memoryview:
        if not self._buffer:
            self._buffer = memoryview(bytearray(READ_AHEAD_BYTES))
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._data = self._buffer[:nbytes]
        self._transport.pause_reading()

    def pause_writing(self) -> None:
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        self._connection.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        self._is_wanted = False
        self._connection.connection_lost(error)
