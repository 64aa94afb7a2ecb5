"""Delivers the requests that a client has sent over TLS before it closed its connection. Runs on the loop thread.

A plain socket reports its end only after its data, and not during a pause. A TLS transport reads ahead, uvloop's up to about 512 KiB, and ends as
soon as it sees the end. A producer with acks=0 would lose its last requests.
"""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from typing import Any

from raft.fast_tls import RECORD_BYTES


def unread_bytes(tls: ssl.SSLObject) -> bytes:
    """Decrypt the complete records that a closed transport has left in `tls`."""
    records = []
    with suppress(ssl.SSLError):  # Without a close_notify, the data ends with an error.
        while record := tls.read(RECORD_BYTES):
            records.append(record)
    return b"".join(records)


def feed(protocol: asyncio.BufferedProtocol, data: memoryview) -> memoryview:
    """Pass on as much as the protocol's next buffer takes, and return the rest."""
    buffer = memoryview(protocol.get_buffer(-1))
    size = min(len(buffer), len(data))
    buffer[:size] = data[:size]
    protocol.buffer_updated(size)
    return data[size:]


class LeftoverTransport(asyncio.Transport):
    """Replaces the closed transport. While it is not paused, it passes on `data` and then the end. It begins paused, and discards responses."""

    def __init__(self, protocol: asyncio.BufferedProtocol, tls: ssl.SSLObject, data: bytes) -> None:
        super().__init__({"ssl_object": tls})
        self._protocol = protocol
        self._data = memoryview(data)
        self._loop = asyncio.get_running_loop()
        self._next: asyncio.Handle | None = None
        self._closing = False

    def pause_reading(self) -> None:
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def resume_reading(self) -> None:
        if self._next is None and not self._closing:
            self._next = self._loop.call_soon(self._deliver)

    def _deliver(self) -> None:
        if not self._data:
            self.close()
            return
        self._next = self._loop.call_soon(self._deliver)
        try:
            self._data = feed(self._protocol, self._data)
        except Exception:
            self.close()
            raise

    def write(self, data: Any) -> None:
        pass

    def writelines(self, list_of_data: Any) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self.pause_reading()
            self._loop.call_soon(self._protocol.connection_lost, None)

    def abort(self) -> None:
        self.close()
