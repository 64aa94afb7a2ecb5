"""Carries sockets, each with a description, between a node and its gateway process, in both directions (docs/adr/0081-gateway.md).

The link is a stream. A message is two lengths of four bytes, the socket as Windows describes it, and the description; on other systems the socket
travels with the first byte. A message is read by itself, never with a part of the next one, so a socket cannot get another's description.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from chronik import _processes as processes

WAITING_MAX = 64
_HEAD = struct.Struct("!II")
_RECEIPT = _HEAD.pack(0, 0)
"""macOS and Windows may lose a socket that its sender closes too early. There the receiver confirms each one."""


@dataclass(slots=True)
class _Message:
    unsent: bytes
    connection: socket.socket | None = None


class Handover:
    """One end of the link. Create and close it on the loop thread; any thread may send. Nothing blocks.

    `received(connection, description)` and `ended()` run on the loop. `pid`: of the other process.
    """

    def __init__(self, link: socket.socket, pid: int, received: Callable[[socket.socket, bytes], None], ended: Callable[[], None]) -> None:
        self._link = link
        self._pid = pid
        self._received = received
        self._ended = ended
        self._loop = asyncio.get_running_loop()
        self._sending = threading.Lock()
        self._outbox: deque[_Message] = deque()
        self._unconfirmed: deque[socket.socket] = deque()
        self._part = b""
        self._arrived: socket.socket | None = None
        self._closed = False
        link.setblocking(False)
        self._loop.add_reader(link.fileno(), self._read_all)

    @property
    def is_congested(self) -> bool:
        """Whether the other process takes nothing at the moment. Each waiting message holds a descriptor."""
        return len(self._outbox) + len(self._unconfirmed) >= WAITING_MAX

    def send(self, connection: socket.socket, description: bytes) -> None:
        """Give the other process a copy of `connection`. Raises OSError; ConnectionError if that process has ended."""
        described = processes.describe_socket(connection, self._pid)
        data = _HEAD.pack(len(described), len(description)) + described + description
        self._post(_Message(data, socket.socket(fileno=socket.dup(connection.fileno()))))

    def close(self) -> None:
        """Sockets that are still on their way are closed."""
        with self._sending:
            if self._closed:
                return
            self._closed = True
            self._loop.remove_reader(self._link.fileno())
            self._loop.remove_writer(self._link.fileno())
            waiting = [message.connection for message in self._outbox]
            for connection in filter(None, (self._link, self._arrived, *waiting, *self._unconfirmed)):
                connection.close()

    def _post(self, message: _Message) -> None:
        with self._sending:
            if self._closed:
                if message.connection is not None:
                    message.connection.close()
                raise ConnectionResetError("the link is closed")
            self._outbox.append(message)
            if len(self._outbox) == 1 and not self._write():
                self._loop.call_soon_threadsafe(self._write_rest)

    def _write(self) -> bool:
        """Send as much as fits, and return whether that was all. Needs the lock. After an error, `_read_all` sees the end of the link."""
        while self._outbox:
            message = self._outbox[0]
            try:
                self._write_part(message)
            except BlockingIOError:
                return False
            except OSError:
                with suppress(OSError):
                    self._link.shutdown(socket.SHUT_RDWR)
                raise
            if not message.unsent:
                self._outbox.popleft()
        return True

    def _write_part(self, message: _Message) -> None:
        connection = message.connection
        if connection is None:
            message.unsent = message.unsent[self._link.send(message.unsent) :]
            return
        message.unsent = message.unsent[processes.send_with_socket(self._link, message.unsent, connection) :]
        message.connection = None
        if processes.LINUX:
            connection.close()
        else:
            self._unconfirmed.append(connection)

    def _write_rest(self) -> None:
        with self._sending, suppress(OSError):
            if self._closed:
                return
            self._loop.remove_writer(self._link.fileno())
            if not self._write():
                self._loop.add_writer(self._link.fileno(), self._write_rest)

    def _read_all(self) -> None:
        """When another node fails, hundreds of its clients arrive at once. One per turn of a busy loop would take minutes."""
        try:
            while not self._closed:
                self._read_part()
        except BlockingIOError:
            return
        except ConnectionError:
            self.close()
            self._ended()

    def _read_part(self) -> None:
        data, connection = processes.receive_with_socket(self._link, self._missing_bytes())
        if not data:
            raise ConnectionResetError
        self._part += data
        self._arrived = self._arrived or connection
        if not self._missing_bytes():
            self._take_message()

    def _missing_bytes(self) -> int:
        body_bytes: int = sum(_HEAD.unpack_from(self._part)) if len(self._part) >= _HEAD.size else 0
        return _HEAD.size + body_bytes - len(self._part)

    def _take_message(self) -> None:
        message, self._part = self._part, b""
        connection, self._arrived = self._arrived, None
        if message == _RECEIPT:
            with self._sending:
                self._unconfirmed.popleft().close()
            return
        description_start = _HEAD.size + _HEAD.unpack_from(message)[0]
        described = message[_HEAD.size : description_start]
        if described:
            with suppress(OSError):  # its client has left
                connection = processes.socket_from(described)
        if connection is not None:
            self._received(connection, message[description_start:])
        if not processes.LINUX:
            self._post(_Message(_RECEIPT))
