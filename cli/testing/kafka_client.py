"""Connection of the test cluster's own client, which injected faults skip."""

from __future__ import annotations

from chronik._kafka.client.connection import Connection

CLIENT_ID = b"chronik.testing"
"""Injected faults skip requests with this client id, so that a test can read its records without using up its faults."""


class KafkaClient(Connection):
    """One connection to 127.0.0.1:`port`; a context manager. Raises OSError when the node closes the connection or does not respond in time."""

    def __init__(self, port: int, seconds: float = 10.0) -> None:
        super().__init__("127.0.0.1", port, seconds, CLIENT_ID.decode())
