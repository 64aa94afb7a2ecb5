"""Time limits of one client connection. They are checked every few seconds, so that a request costs no timer and no look at the clock."""

from __future__ import annotations

import asyncio

from broker.network.leftover import LeftoverTransport
from broker.network.limits import ConnectionLimits
from broker.network.request import Request
from wal import system

CLOSE_CHECKS = 2
"""A closing connection whose client does not read its last responses is aborted after so many checks."""
ABANDONED_AFTER_NS = 1_000_000_000
"""A shorter request is completed although its client has left: a producer with acks=0 does not wait for responses."""


class Deadlines:
    """Set by the connection: `active` when it receives something, `closing`, and `partial_since_ms` = -1 when a request begins or ends."""

    __slots__ = ("_close_checks", "active", "closing", "last_active_ms", "partial_since_ms")

    def __init__(self) -> None:
        self._close_checks = 0
        self.active = True
        self.closing = False
        self.last_active_ms = 0
        self.partial_since_ms = -1  # when a check first saw the present incomplete request

    def closes_too_slowly(self) -> bool:
        self._close_checks += 1
        return self._close_checks > CLOSE_CHECKS

    def sends_too_slowly(self, now_ms: int, arrived_bytes: int, limits: ConnectionLimits) -> bool:
        """`arrived_bytes`: of an incomplete request that is being read, else 0."""
        if not arrived_bytes or self.partial_since_ms < 0:
            self.partial_since_ms = now_ms if arrived_bytes else -1
            return False
        return now_ms - self.partial_since_ms >= limits.slow_frame_ms + arrived_bytes // limits.slow_frame_bytes_per_ms

    def idle_ms(self, now_ms: int, has_requests: bool) -> int:
        if self.active or has_requests:
            self.active = False
            self.last_active_ms = now_ms
        return now_ms - self.last_active_ms


def is_abandoned(request: Request, transport: asyncio.Transport | None) -> bool:
    """Whether the request runs for long, and its client has closed the connection. The event loop notices that only while it reads."""
    if request.route.now_ns() - request.started_ns < ABANDONED_AFTER_NS:
        return False
    if isinstance(transport, LeftoverTransport):
        return True
    connection = transport.get_extra_info("socket") if transport is not None else None
    if connection is None or connection.fileno() < 0:
        return False
    return system.is_closed_by_peer(connection.fileno())
