"""Settings and constants of the transport, and the grpc options derived from them."""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import grpc

from chronik._base.address import AddressError
from raft.api import Lane
from raft.transport.tls import Pem

MESSAGE_SIZE_MAX_BYTES = 81 << 20
"""Largest message that is accepted. Enough for a single entry of 64 MiB; the driver keeps other messages smaller."""

HANDSHAKE_TIMEOUT_MS = 5_000
IDLE_MS = 300_000
"""A connection without a call is closed after this time."""

EXCHANGE_METHOD = "/chronik.raft.RaftService/Exchange"
SNAPSHOT_METHOD = "/chronik.raft.RaftService/InstallSnapshot"
CALL_METHOD = "/chronik.cluster.ClusterService/Call"
LOGIN_METHOD = "/chronik.cluster.Gate/Login"

KEY_CLUSTER = "chronik-cluster-id-bin"
KEY_SENDER = "chronik-sender"
KEY_TARGET = "chronik-target"
KEY_INCARNATION = "chronik-incarnation"
KEY_LANE = "chronik-lane"
KEY_COMPRESSION = "chronik-compression"
ZSTD = "zstd"
KEY_PROOF = "chronik-proof-bin"


class TransportError(AddressError):
    """The transport cannot start with this configuration. The text says what to change."""


class RemoteError(Exception):
    """A call returned an error. `code`: defined by the method, or one of the *_CODE constants."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class UnreachableError(Exception):
    """A call got no response. `unknown`: it may have been executed, so do not report it as failed."""

    def __init__(self, text: str, unknown: bool) -> None:
        super().__init__(text)
        self.unknown = unknown


FAILED_CODE = -1
UNKNOWN_METHOD_CODE = 35
WRONG_CLUSTER_CODE = 104
OUTDATED_CODE = 105
"""The cluster was recovered without the caller, whose process must end. `OUTDATED_STATUS`: the same for sessions."""
OUTDATED_STATUS = grpc.StatusCode.DATA_LOSS
TOO_LARGE_CODE = 10
BUSY_CODE = 7
REFUSED_CODE = 58


@dataclass(frozen=True, slots=True)
class NetworkConfig:
    """Times in ms, sizes in bytes. `listen`: host:port; port 0 = any free port. Without credentials connections are not encrypted."""

    listen: str = "0.0.0.0:9093"
    connections_max: int = 128  # incoming ones; a broker has up to four to each other broker
    connect_timeout_ms: int = 2000
    request_timeout_ms: int = 10_000
    snapshot_timeout_ms: int = 60_000  # per chunk, and for the final fsync of the receiver
    snapshot_chunk_bytes: int = 1 << 20
    snapshot_size_bytes_max: int = 64 << 30
    keepalive_time_ms: int = 5000
    keepalive_timeout_ms: int = 5000
    backoff_min_ms: int = 50
    backoff_max_ms: int = 1000
    data_queue_bytes: int = 64 << 20
    control_queue_bytes: int = 8 << 20
    stream_on_loop: bool = True  # otherwise grpcio reads and writes Exchange, too
    compresses: bool = False  # the requests of our data sessions
    channel_pem: Callable[[], Pem] | None = None  # the current certificates, if this node connects with TLS
    server_pem: Callable[[], Pem] | None = None  # the same, if its port has TLS
    check_certificates: Callable[[], None] | None = None  # raises an error that names the faulty file; called if grpcio refuses to listen
    needs_certificates: bool = True  # of callers with TLS
    accepts_plain: bool = False  # in spite of `server_pem`, `passwords` and `certificate_refusal`
    login: tuple[str, str] | None = field(default=None, repr=False)  # user and password of this node
    passwords: Mapping[str, str] = field(default_factory=dict, repr=False)  # if there are any, callers must log in
    certificate_refusal: Callable[[bytes], str] | None = None  # why a trusted certificate (PEM) is not that of a node; "" if it is
    name_in_certificate: Callable[[bytes], str] | None = None  # from DER; if it is set, host names are not verified

    def queue_bytes(self, lane: Lane) -> int:
        return self.data_queue_bytes if lane is Lane.DATA else self.control_queue_bytes


def channel_options(config: NetworkConfig) -> list[tuple[str, Any]]:
    """Options of all channels. A local subchannel pool gives each channel its own TCP connection, so that data never delays control messages."""
    return [
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.initial_reconnect_backoff_ms", config.backoff_min_ms),
        ("grpc.min_reconnect_backoff_ms", config.connect_timeout_ms),
        ("grpc.max_reconnect_backoff_ms", config.backoff_max_ms),
        ("grpc.dns_min_time_between_resolutions_ms", config.backoff_max_ms),  # by default, a node with a new IP address stays lost for 30 s
        ("grpc.enable_retries", 0),
        ("grpc.http2.bdp_probe", 0),  # pings that find the best receive window; a caller receives little
        ("grpc.enable_http_proxy", 0),
        *_common_options(config),
    ]


def server_options(config: NetworkConfig) -> list[tuple[str, Any]]:
    """Options of the server. With SO_REUSEPORT a second process could open the same port and get some of the connections."""
    return [
        ("grpc.so_reuseport", 0),
        ("grpc.max_concurrent_streams", 2048),
        ("grpc.max_allowed_incoming_connections", config.connections_max),
        ("grpc.server_handshake_timeout_ms", HANDSHAKE_TIMEOUT_MS),
        ("grpc.max_connection_idle_ms", IDLE_MS),
        ("grpc.http2.max_ping_strikes", 0),
        ("grpc.http2.min_ping_interval_without_data_ms", 100),
        *_common_options(config),
    ]


def _common_options(config: NetworkConfig) -> list[tuple[str, Any]]:
    return [
        ("grpc.max_send_message_length", MESSAGE_SIZE_MAX_BYTES),
        ("grpc.max_receive_message_length", MESSAGE_SIZE_MAX_BYTES),
        ("grpc.keepalive_time_ms", config.keepalive_time_ms),
        ("grpc.keepalive_timeout_ms", config.keepalive_timeout_ms),
        ("grpc.http2.ping_timeout_ms", config.keepalive_timeout_ms),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
    ]


def set_socket_options(connection: socket.socket, config: NetworkConfig) -> None:
    """The options that grpcio sets on its own sockets. Without the time limit, TCP would wait ever longer before it notices that a cut has ended."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if sys.platform == "linux" and hasattr(socket, "TCP_USER_TIMEOUT"):
        with suppress(OSError):  # some sandboxes lack it
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, config.keepalive_timeout_ms)


def same_bytes(data: bytes) -> bytes:
    """Serializer for messages that are already bytes."""
    return data
