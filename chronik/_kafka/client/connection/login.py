"""TLS and SASL login of the client."""

from __future__ import annotations

from dataclasses import dataclass
from ssl import SSLContext

from chronik._kafka.security.logging_in import Login, ScramClient, plain_token
from chronik._kafka.security.rights import UNKNOWN_USER, Needs, Right

__all__ = ["Access", "Login", "ScramClient", "plain_token"]


@dataclass(frozen=True, slots=True)
class Access:
    """The login and TLS settings of a client. `tls`: None = not encrypted. `acts_for`: the user whom a gateway serves without a login."""

    login: Login | None = None
    tls: SSLContext | None = None
    acts_for: str = ""

    @property
    def user(self) -> str:
        """The name in ACLs, or a placeholder."""
        if self.login is None or self.login.delegated:
            return self.acts_for or UNKNOWN_USER
        return self.login.user or UNKNOWN_USER

    def needs(self, *rights: Right) -> Needs:
        """Return these rights as the needs of this client's user."""
        return Needs(self.user, rights)
