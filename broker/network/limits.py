"""Limits of one client connection, and the reason for the log when a request exceeds them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

OTHER_FRAME_BYTES_MAX: Final = 8 * 1024 * 1024
"""Size limit of requests other than Produce. A larger one is refused before it is received."""
SMALL_RESPONSE_BYTES: Final = 64 * 1024
"""Responses up to this size are sent even if the memory budget is used up."""


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """Limits of one connection.

    `frame_bytes`: socket.request.max.bytes. `waiting_bytes`: received frames that are not dispatched yet. `idle_ms`: connections.max.idle.ms, -1 =
    never. `descriptors`: a connection with this or a higher file descriptor is refused. The system assigns the lowest free number, so this is the
    number of open descriptors; the rest is reserved for the log, peers and administration.
    """

    frame_bytes: int = 100 * 1024 * 1024
    in_flight_bytes: int = 64 * 1024 * 1024
    in_flight_requests: int = 1000
    waiting_bytes: int = 256 * 1024
    write_high_water_bytes: int = 1024 * 1024
    idle_ms: int = 600_000
    slow_frame_ms: int = 30_000
    slow_frame_bytes_per_ms: int = 64
    descriptors: int = 2**31 - 1


def describe_bad_size(start: bytes, length: int, limit: int) -> str:
    """Reason for the log; names TLS and HTTP when the first bytes look like them."""
    if start[:2] == b"\x16\x03":
        return "looks like TLS on a plaintext port; set security.protocol=PLAINTEXT in the client or use the TLS listener"
    if start[:4] in (b"GET ", b"POST", b"HEAD", b"PUT ", b"OPTI", b"DELE", b"CONN", b"PRI "):
        return "looks like HTTP on the Kafka port; the admin interface has a port of its own"
    return f"invalid request size {length}, allowed are 8 to {limit}; not a Kafka client, or socket.request.max.bytes is too small"
