"""Connections whose requests wait because a quota is exceeded. Their responses are still sent. Runs on the loop thread."""

from __future__ import annotations

from functools import partial

from broker.network.request import ClientConnection
from broker.network.stats import NetworkStats
from raft.api import Clock

CHECK_MS = 1_000
"""Longest timer, so that a closed connection is released soon."""


class Muting:
    """Invariant: each connection in `_until_ms` is muted, and has one timer."""

    __slots__ = ("_clock", "_stats", "_until_ms")

    def __init__(self, clock: Clock, stats: NetworkStats) -> None:
        self._clock = clock
        self._stats = stats
        self._until_ms: dict[ClientConnection, int] = {}

    def mute(self, connection: ClientConnection, quota: str, delay_ms: int) -> None:
        """Of several delays the longest counts. `quota`: its name, for the metrics."""
        added_ms = delay_ms - self.remaining_ms(connection)
        if added_ms <= 0:
            return
        self._stats.throttled_ms[quota] += added_ms
        if connection not in self._until_ms:
            self._stats.connections_throttled += 1
            connection.mute(True)
            self._clock.call_later(min(delay_ms, CHECK_MS), partial(self._check, connection))
        self._until_ms[connection] = self._clock.now_ms() + delay_ms

    def remaining_ms(self, connection: ClientConnection) -> int:
        until_ms = self._until_ms.get(connection)
        return max(until_ms - self._clock.now_ms(), 0) if until_ms else 0

    def end_all(self) -> None:
        """Takes up to CHECK_MS."""
        self._until_ms = dict.fromkeys(self._until_ms, 0)

    def _check(self, connection: ClientConnection) -> None:
        remaining_ms = self.remaining_ms(connection)
        if remaining_ms and not connection.closed:
            self._clock.call_later(min(remaining_ms, CHECK_MS), partial(self._check, connection))
        else:
            del self._until_ms[connection]
            self._stats.connections_throttled -= 1
            connection.mute(False)
