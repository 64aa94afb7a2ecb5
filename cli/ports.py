"""Ports of workers, and the range for outgoing connections. A server in that range may find its port in use when it restarts."""

from __future__ import annotations

from pathlib import Path

_OUTGOING = Path("/proc/sys/net/ipv4/ip_local_port_range")
_IANA = 49_152, 65_535

PORTS_EACH, FIRST_PORT_STEP = 3, 100
"""Ports of each worker, and the distance of the first one from `kafka_port`."""


def outgoing_ports() -> tuple[int, int]:
    """(first, last) of the system's range, or IANA's range if it is unknown."""
    try:
        first, last = _OUTGOING.read_text().split()
    except OSError, ValueError:
        return _IANA
    return int(first), int(last)
