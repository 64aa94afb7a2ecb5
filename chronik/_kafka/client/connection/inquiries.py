"""Tells a silent node from a slow one, while a request goes on waiting for it (docs/adr/0160).

An inquiry greets the node on a new connection, in a race with the others, on a thread of its own. The race doubts the node if it loses.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from math import inf

from chronik._clock import monotonic
from chronik._forks import PerProcess
from chronik._kafka.client.connection.doubts import Address
from chronik._kafka.client.errors import ClientError

OVERDUE_S = 1.0
"""A response may be so late without an inquiry."""
REST_S = 2.0
"""The least pause between two inquiries about one address. It grows with the wait."""


class Inquiries:
    """The inquiries of a process about one cluster. An address has one at a time, however many requests wait for it."""

    def __init__(self) -> None:
        self._ended_s: PerProcess[dict[Address, float]] = PerProcess(dict)
        """The end of the last inquiry about each address. Infinite while it runs."""

    def maybe_start(self, address: Address, late_s: float, greet: Callable[[Address], None]) -> None:
        """Call it again and again while a response is late."""
        ended_s = self._ended_s.get()
        rested_s = monotonic() - ended_s.get(address, -inf)
        if late_s < OVERDUE_S or rested_s < max(REST_S, late_s / 2):
            return

        def inquire() -> None:
            try:
                with suppress(ClientError, OSError):  # the request that waits reports its own timeout
                    greet(address)
            finally:
                ended_s[address] = monotonic()

        ended_s[address] = inf
        try:
            threading.Thread(target=inquire, name="kafka-inquiry", daemon=True).start()
        except RuntimeError:  # an exit handler, or a process at its limit
            ended_s[address] = monotonic()
