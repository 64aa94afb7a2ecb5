"""Reserves ports for nodes that are killed and restarted.

The ports are outside the range of outgoing connections. Otherwise a client that reconnects to a killed server could get the server's own port,
connect to itself and block the port for the restarted server.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Sequence

from cli.ports import outgoing_ports
from wal import system

LOWEST, HIGHEST = 10_000, 65_535
TRIES = 1_000
_random = random.SystemRandom()


def candidates(outgoing: tuple[int, int], lowest: int = LOWEST, highest: int = HIGHEST) -> Sequence[int]:
    """The larger part of `lowest` … `highest` below or above the `outgoing` range (first, last); the whole range when both are empty."""
    below, above = range(lowest, min(outgoing[0], highest + 1)), range(max(outgoing[1] + 1, lowest), highest + 1)
    return max(below, above, key=len) or range(lowest, highest + 1)


class Reservation:
    """Ports of 127.0.0.1 that no other process can get while this object is open.

    A socket is bound to each port, but does not listen. On Linux a node can still listen on the port, because both sockets have SO_REUSEADDR;
    searches for a free port skip it. Other systems refuse the second socket, so there the ports are only checked, not reserved.
    """

    def __init__(self, count: int) -> None:
        """Reserve `count` ports. Raises OSError when there are not enough free ones."""
        self._sockets: dict[int, socket.socket] = {}
        choices = candidates(outgoing_ports())
        for _ in range(TRIES):
            if len(self._sockets) == count:
                break
            self._try(_random.choice(choices))
        else:
            self.close()
            raise OSError(f"no {count} free ports found in {TRIES} tries between {choices[0]} and {choices[-1]}")
        self.ports = list(self._sockets)

    def _try(self, port: int) -> None:
        if port in self._sockets:
            return
        holder = socket.socket()
        try:
            holder.bind(("127.0.0.1", port))  # without SO_REUSEADDR it fails if any other socket is bound to the port
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        except OSError:
            holder.close()
            return
        if not system.LINUX:
            holder.close()
        self._sockets[port] = holder

    def close(self) -> None:
        for holder in self._sockets.values():
            holder.close()
