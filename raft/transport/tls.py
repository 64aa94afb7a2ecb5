"""TLS between nodes: gives grpcio and the event loop the current certificates for each new connection. Open connections go on with theirs."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple

import grpc

from chronik._base.tls import secret_file, tls_context

ONE_STREAM = "chronik-exchange"
"""A caller offers this protocol beside `h2` to say that the connection is for one call of Exchange. No server selects it."""
_RECORD_HEAD_BYTES = 5
HELLO_BYTES_MAX = _RECORD_HEAD_BYTES + (1 << 14)
TOO_WEAK = (66, 67, 68)
"""OpenSSL's codes for keys and signatures that it refuses, but grpcio accepts."""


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


@lru_cache(maxsize=4)
def caller_context(pem: Pem, verifies_host: bool) -> ssl.SSLContext:
    """Raises OSError."""
    context = _context(pem, server=False)
    context.check_hostname = verifies_host
    context.set_alpn_protocols(["h2", ONE_STREAM])
    return context


@lru_cache(maxsize=4)
def server_context(pem: Pem, needs_certificates: bool) -> ssl.SSLContext:
    """Raises OSError."""
    context = _context(pem, server=True)
    context.verify_mode = ssl.CERT_REQUIRED if needs_certificates else ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    return context


def _context(pem: Pem, server: bool) -> ssl.SSLContext:
    with secret_file(pem.authorities) as authorities, secret_file(pem.chain) as chain, secret_file(pem.key) as key:
        context = tls_context(server=server, ca_file=authorities if pem.authorities else None)
        context.load_cert_chain(chain, key, password=lambda: b"")  # without it, Python would ask on the terminal
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in grpcio, a trusted authority need not be a root
    return context


def refusal_in(error: ssl.SSLCertVerificationError) -> str:
    """Why nodes refuse a certificate; "" if they can still connect with grpcio."""
    return "" if error.verify_code in TOO_WEAK else error.verify_message.rstrip(".")


def why_caller_is_refused(error: ssl.SSLError) -> str:
    """What is wrong with the certificate of a caller whose handshake has failed, and what to do; "" if the cause is another."""
    if isinstance(error, ssl.SSLCertVerificationError) and (cause := refusal_in(error)):
        return f"its certificate is not valid ({cause}); renew that, or correct the authorities that this node trusts"
    if getattr(error, "reason", "") == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return "it has no certificate; if it is a node, give it one"
    return ""


def is_hello(first: bytes) -> bool:
    """Whether a connection that begins with these bytes uses TLS."""
    return first.startswith(b"\x16")


def hello_asks_for_one_stream(first: bytes) -> bool | None:
    """Whether the first TLS record offers ONE_STREAM; None if it is not complete yet."""
    end = min(_RECORD_HEAD_BYTES + int.from_bytes(first[3:_RECORD_HEAD_BYTES], "big"), HELLO_BYTES_MAX)
    return None if len(first) < end else bytes([len(ONE_STREAM)]) + ONE_STREAM.encode() in first[:end]
