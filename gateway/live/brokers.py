"""Connects one client of the live feed to the brokers, with its own login. So the brokers check its rights, as for any Kafka client."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any

from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.client.errors import RefusedError, UnreachableError
from chronik._kafka.errors import ErrorCode
from chronik._kafka.security.credentials import PLAIN, SHA_256, SHA_512
from wal.system import tls_context

MECHANISMS = (SHA_512, SHA_256, PLAIN)


@lru_cache(maxsize=1)
def _context(_versions: tuple[int, ...], cert_file: str, key_file: str, ca_file: str) -> ssl.SSLContext:
    """Shared by all clients, until a file changes. The node's certificate is sent if a broker asks for one."""
    context = tls_context(ca_file=ca_file)
    if cert_file:
        context.load_cert_chain(cert_file, key_file or None, password=lambda: b"")
    return context


class Brokers:
    """`handover`: what the node has sent with the connection (`admin_api.live`). The methods block."""

    def __init__(self, handover: Mapping[str, Any]) -> None:
        self.needs_login: bool = handover["needs_login"]
        self._servers = parse_servers(handover["kafka"])
        self._hosts = {int(node): host for node, host in handover["hosts"].items()}
        self._ports = {int(node): port for node, port in handover.get("ports", {}).items()}
        self._tls: Mapping[str, str] = handover.get("tls", {})
        self._login: Login | None = None

    def connect(self, login: Login | None = None) -> Client:
        try:
            tls = _context(tuple(Path(name).stat().st_mtime_ns for name in self._tls.values() if name), **self._tls) if self._tls else None
        except OSError as error:
            raise UnreachableError(f"check kafka_tls.live_ca_file and the node's certificate: {error}") from error
        return Client(self._servers, hosts=self._hosts, ports=self._ports, access=Access(login or self._login, tls))

    def log_in(self, user: str, password: str, mechanism: str | None) -> None:
        """Without `mechanism`, use the strongest that the broker accepts. Raises RefusedError or UnreachableError."""
        names = (mechanism,) if mechanism else MECHANISMS
        for name in names:
            login = Login(user, password, name)
            try:
                with self.connect(login) as client:
                    client.any()
            except RefusedError as error:
                if error.code != ErrorCode.UNSUPPORTED_SASL_MECHANISM or name == names[-1]:
                    raise
            else:
                self._login, self.needs_login = login, False
                return
