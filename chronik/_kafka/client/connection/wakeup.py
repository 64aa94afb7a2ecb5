"""Wakes a thread that waits for sockets."""

from __future__ import annotations

import socket
from contextlib import suppress


class Wakeup:
    """Any thread may call `set`. One thread waits, with `wait` or with `select`, and looks for news after each `wait`."""

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)
        self._is_set = False

    def fileno(self) -> int:
        return self._reader.fileno()

    def set(self) -> None:
        if not self._is_set:
            self._is_set = True
            with suppress(OSError):  # it is closed
                self._writer.send(b"\0")

    def wait(self, seconds: float | None) -> None:
        """Return when it is set or the time is over, and clear it."""
        if self._reader.gettimeout() != seconds:
            self._reader.settimeout(seconds)
        with suppress(BlockingIOError, TimeoutError):
            self._reader.recv(4096)
        self._is_set = False

    def close(self) -> None:
        self._reader.close()
        self._writer.close()
