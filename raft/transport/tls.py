"""TLS between nodes: gives gRPC the current certificates for each new connection. Open connections go on with theirs."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import grpc


class Pem(NamedTuple):
    """`authorities` b"": those of the machine."""

    authorities: bytes
    key: bytes
    chain: bytes


def channel_credentials(pem: Pem) -> grpc.ChannelCredentials:
    return grpc.ssl_channel_credentials(pem.authorities or None, pem.key, pem.chain)


def server_credentials(current: Callable[[], Pem], needs_certificates: bool) -> grpc.ServerCredentials:
    """gRPC calls `current` on its own threads, before each handshake."""
    used = current()

    def configuration() -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration([(used.key, used.chain)], used.authorities if needs_certificates else None)

    def renewed() -> grpc.ServerCertificateConfiguration | None:
        nonlocal used
        before, used = used, current()
        return None if used == before else configuration()

    return grpc.dynamic_ssl_server_credentials(configuration(), renewed, needs_certificates)  # type: ignore[arg-type]  # None means no change
