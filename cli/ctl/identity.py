"""HTTP connections that check the cluster of their port before they carry a request.

A broker knows only the ports that its node has bound. Behind a mapping of ports, the same number can belong to another cluster.
The check guards against such mix-ups, on the very connection that then gets the credentials. Only TLS guards against a port that lies.
"""

from __future__ import annotations

import json
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from ssl import SSLContext
from typing import NamedTuple

from admin_api.identity import FINGERPRINT, PROBE, REGISTRY_PORT
from raft.core.cluster_id import fingerprint as fingerprint_of

BODY_BYTES_MAX = 1 << 20


class Place(NamedTuple):
    """The addresses of an HTTP service, and the fingerprint of the cluster that they must show; "" if the user has named them."""

    addresses: str
    fingerprint: str = ""
    loses_tls: bool = False
    """The user has asked for TLS, but these addresses were found, have none, and lead across the network."""


class Identity(NamedTuple):
    """The headers of a port's probe. Nodes before 0.8.0 send none."""

    fingerprint: str
    registry_port: int


class _Checked(HTTPConnection):
    """A connection whose `connect` raises OSError unless the port shows the cluster with the fingerprint `expected`."""

    expected = ""
    auto_open = 0  # a new connection could lead elsewhere

    def connect(self) -> None:
        super().connect()
        try:
            self._check()
        except BaseException:
            self.close()
            raise

    def _check(self) -> None:
        shown = _fingerprint(self)
        if shown and shown != self.expected:
            raise OSError("it belongs to another cluster")
        if not shown or self.sock is None:
            raise OSError("it does not show which cluster it belongs to")


class _CheckedTls(_Checked, HTTPSConnection):
    """The same with TLS."""


def connection_to(host: str, port: int, timeout_s: float, tls: SSLContext | None, fingerprint: str = "") -> HTTPConnection:
    """Return a connection on which the caller must call `connect`. With a `fingerprint`, that checks the cluster."""
    if not fingerprint:
        return HTTPSConnection(host, port, timeout=timeout_s, context=tls) if tls else HTTPConnection(host, port, timeout=timeout_s)
    connection = _CheckedTls(host, port, timeout=timeout_s, context=tls) if tls else _Checked(host, port, timeout=timeout_s)
    connection.expected = fingerprint
    return connection


def read_identity(host: str, port: int, timeout_s: float, tls: SSLContext | None, prefix: str) -> Identity:
    """Ask a port for its cluster. `prefix` begins the path. Raises OSError and HTTPException."""
    with closing(connection_to(host, port, timeout_s, tls)) as connection:
        return _identity(connection, prefix)


def read_fingerprint(host: str, port: int, timeout_s: float, tls: SSLContext | None, prefix: str) -> str:
    """Ask an admin port of any release for its cluster; "" if it shows none. Raises OSError."""
    with closing(connection_to(host, port, timeout_s, tls)) as connection:
        return _fingerprint(connection, prefix)


def _fingerprint(connection: HTTPConnection, prefix: str = "") -> str:
    try:
        return _identity(connection, prefix).fingerprint or _fingerprint_of_older_node(connection, prefix)
    except HTTPException, ValueError, LookupError, TypeError:
        return ""


def _identity(connection: HTTPConnection, prefix: str = "") -> Identity:
    connection.request("GET", prefix + PROBE)
    response = connection.getresponse()
    response.read(BODY_BYTES_MAX)
    port = response.getheader(REGISTRY_PORT, "")
    return Identity(response.getheader(FINGERPRINT, ""), int(port) if port.isdecimal() else 0)


def _fingerprint_of_older_node(connection: HTTPConnection, prefix: str) -> str:
    """Read the id itself. During an upgrade, commands such as `top` also ask the nodes of the earlier release."""
    connection.request("GET", prefix + "/admin/node/info")
    cluster_id = json.loads(connection.getresponse().read(BODY_BYTES_MAX))["cluster_id"]
    return fingerprint_of(cluster_id) if isinstance(cluster_id, str) else ""
