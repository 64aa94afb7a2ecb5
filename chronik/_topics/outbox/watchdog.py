"""Ends a connection whose server does not answer. Timeouts of TCP miss a server that hangs while its machine still runs."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf

from chronik._clock import monotonic

_LOOK_S = 1.0


class Watchdog:
    """A thread that shuts the socket `descriptor` down when a request lasts for `limit_s`. The driver then raises its own error."""

    def __init__(self, descriptor: int, limit_s: float) -> None:
        self.limit_s = limit_s
        self.has_fired = False
        self._socket = socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM)
        """A duplicate, because the driver may close its own at any time. The family does not matter for a shutdown."""
        self._due_s = inf
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="chronik-outbox-watchdog", daemon=True)
        self._thread.start()

    @contextmanager
    def request(self) -> Iterator[None]:
        self._due_s = monotonic() + self.limit_s
        try:
            yield
        finally:
            self._due_s = inf

    def close(self) -> None:
        self._closing.set()
        self._thread.join()
        self._socket.close()

    def _watch(self) -> None:
        while not self._closing.wait(_LOOK_S):
            if monotonic() > self._due_s:
                self.has_fired = True
                with suppress(OSError):  # the server has closed it meanwhile
                    self._socket.shutdown(socket.SHUT_RDWR)
                return
