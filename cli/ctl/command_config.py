"""TLS and login from `--command-config`, the properties file of Kafka's tools."""

from __future__ import annotations

import ssl
from typing import Any

import msgspec

from broker.io.key_stores import with_lines
from broker.metadata.mirrors import SourceAccess
from broker.mirror.bearer import request_grant
from broker.mirror.connection import client_context
from chronik._kafka.client.connection.login import Login
from chronik._kafka.security.credentials import OAUTHBEARER
from chronik._values.path import read_path
from cli.ctl.client_properties import read_access, read_values
from cli.ctl.exits import CommandError, Exit, reading, usage


class CommandConfig:
    """The constructor and all methods raise CommandError."""

    def __init__(self, path: str) -> None:
        with reading("--command-config"):
            self.servers = read_values(read_path(path)).get("bootstrap.servers", "")
            self._access: SourceAccess = read_access(read_path(path))[0]

    def tls_texts(self) -> dict[str, Any] | None:
        """The fields of `chronik._sql.connecting.TlsTexts`."""
        if self.tls() is None:
            return None
        access = self._access
        pems = {"trust_pem": with_lines(access.trust_pem), "key_pem": with_lines(access.key_pem)}
        return {"check_host": access.check_host, "key_password": access.key_password, **pems}

    def tls(self) -> ssl.SSLContext | None:
        try:
            return client_context(self._access) if self._access.tls else None
        except (OSError, ValueError) as error:
            raise usage(f"--command-config: its key store or trust store cannot be used: {error}") from error

    def login(self) -> Login | None:
        """With OAUTHBEARER, this asks the issuer for a token."""
        access = self._access
        if access.mechanism != OAUTHBEARER:
            return Login(access.user, access.password, access.mechanism) if access.mechanism else None
        try:
            return Login("", request_grant(access).access_token, OAUTHBEARER, extensions=access.extensions)
        except (OSError, ValueError, msgspec.DecodeError) as error:
            text = f"the issuer gives no token: {error}; check sasl.oauthbearer.token.endpoint.url, the client id and its secret"
            raise CommandError(Exit.UNREACHABLE if isinstance(error, OSError) else Exit.DENIED, text) from error
