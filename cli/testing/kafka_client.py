"""Connection of the test cluster's own client, which injected faults skip."""

from __future__ import annotations

import socket

from broker.node.administration.tunnels import OPENED
from chronik._kafka.client.connection.connection import Connection

CLIENT_ID = b"chronik.testing"
"""Injected faults skip requests with this client id, so that a test can read its records without using up its faults."""


def connect(port: int, token: str, seconds: float) -> Connection:
    """Connect to the `own_port` of a node. Raises OSError."""
    end = socket.create_connection(("127.0.0.1", port), seconds)
    try:
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        end.sendall(token.encode())
        greeting = end.recv(1024)
        if greeting != OPENED:
            raise ConnectionRefusedError(greeting.decode(errors="replace") or "the node has closed the connection")
    except OSError:
        end.close()
        raise
    return Connection("127.0.0.1", port, seconds, CLIENT_ID.decode(), connected=end)
