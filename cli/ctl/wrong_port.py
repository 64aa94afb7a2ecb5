"""Recognizes a node's other ports when one of them is given as the address of a broker."""

from __future__ import annotations

import socket

from admin_api.identity import FINGERPRINT, PROBE
from chronik._values.address import Address

TIMEOUT_S = 1.0
_SETTINGS_FRAME = b"\x04\x00\x00\x00\x00\x00"
"""Type, flags and stream of the frame with which an HTTP/2 server begins. Three bytes of length precede them."""
_NAME_KAFKA_PORT = "give --bootstrap-server the Kafka port, by default 9092"


def explain_port(address: Address) -> str | None:
    """Return what listens at `address` and what to do, or None if it may be a broker. The question has no credential."""
    try:
        with socket.create_connection((address.host, address.port), TIMEOUT_S) as connection:
            connection.sendall(f"GET {PROBE} HTTP/1.0\r\n\r\n".encode())
            answer = connection.recv(4096)
    except OSError:
        return None
    if answer[3:].startswith(_SETTINGS_FRAME):
        return f"{address} speaks gRPC, so it is probably the Raft port, which only nodes use; {_NAME_KAFKA_PORT}"
    if not answer.startswith(b"HTTP/"):
        return None
    head = answer.decode("latin-1").lower()
    if "schemaregistry" in head:
        return f"{address} is a schema registry; {_NAME_KAFKA_PORT}, or name it with --registry"
    if FINGERPRINT.lower() in head:
        return f"{address} is the admin port of a node; {_NAME_KAFKA_PORT}, or name it with --admin"
    return f"{address} speaks HTTP, and is no Kafka port; {_NAME_KAFKA_PORT}"
