"""TLS and SASL login of the client."""

from __future__ import annotations

from dataclasses import dataclass
from ssl import SSLContext

from chronik._kafka.security.logging_in import Login, ScramClient, plain_token

__all__ = ["Access", "Login", "ScramClient", "plain_token"]


@dataclass(frozen=True, slots=True)
class Access:
    """`tls`: None = the connection is not encrypted."""

    login: Login | None = None
    tls: SSLContext | None = None
