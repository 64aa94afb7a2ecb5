"""Notices that a client's machine is lost, which closes no connection. The kernel of a client that is only busy or stopped still answers.

TCP's own limits do not fit. Its keepalive pauses while data is unacknowledged, and TCP_USER_TIMEOUT also ends a client that reads slowly.
So the keepalive only sends probes, and the connection's sweep reads from Linux what has stayed without an answer. Other systems notice nothing.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import sys
from contextlib import suppress

PROBE_S = 5
PROBES_MAX = 127
"""Linux's highest number of unanswered probes, after which it closes the connection itself."""
UNANSWERED_MIN = 2
"""A single packet may be on its way."""
_TCP_INFO = struct.Struct("=2xBB48xII")
"""The fields of Linux's `tcp_info`: retransmits, probes, last_data_recv and last_ack_recv."""
_HAS_OPTIONS = hasattr(socket, "TCP_KEEPIDLE") and hasattr(socket, "TCP_INFO")
"""A Python or a sandbox may lack these names, also on Linux."""


def start_probes(transport: asyncio.BaseTransport) -> None:
    """Let the kernel probe the client whenever the connection is idle."""
    connection = transport.get_extra_info("socket")
    if sys.platform == "linux" and _HAS_OPTIONS and connection is not None:
        with suppress(OSError):  # it is closed
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, PROBE_S)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, PROBE_S)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, PROBES_MAX)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def unreachable_ms(transport: asyncio.BaseTransport) -> int:
    """Return the time since the last packet of the client's machine, or 0 unless that machine has left several packets unanswered."""
    connection = transport.get_extra_info("socket")
    if sys.platform == "linux" and _HAS_OPTIONS and connection is not None:
        with suppress(OSError, struct.error):  # it is closed, or a sandbox imitates Linux
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            retransmits, probes, since_data_ms, since_ack_ms = _TCP_INFO.unpack(info)
            if max(retransmits, probes) >= UNANSWERED_MIN:
                return int(min(since_data_ms, since_ack_ms))
    return 0
