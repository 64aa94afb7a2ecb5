"""The TLS and login that a client's properties describe, for the blocking client and for mirrors. `__meta` stores the fields of `ClientAccess`."""

from __future__ import annotations

from base64 import b64encode
from typing import TYPE_CHECKING
from urllib.parse import urlencode

import msgspec

from chronik._base.tls import tls_context

if TYPE_CHECKING:
    from ssl import SSLContext


class ClientAccess(msgspec.Struct, frozen=True, omit_defaults=True):
    """TLS and login of a client. `trust_pem` "": the certificates of the machine. `key_pem`: private key and chain. `mechanism` "": no login.

    With OAUTHBEARER, `user` and `password` are the client's id and secret at `token_url`. `extensions`: for the broker, each as "name=value".
    """

    tls: bool = False
    check_host: bool = True
    trust_pem: str = ""
    key_pem: str = ""
    key_password: str = ""
    mechanism: str = ""
    user: str = ""
    password: str = ""
    token_url: str = ""
    scope: str = ""
    extensions: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return "ClientAccess(hidden)"


class Grant(msgspec.Struct):
    access_token: str
    expires_in: float = 60.0


def client_context(access: ClientAccess) -> SSLContext:
    """Raises OSError or ValueError."""
    import ssl  # slow to import

    from chronik._kafka.security.key_stores import use_key, use_trust

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if access.trust_pem else tls_context()
    if access.trust_pem:
        use_trust(context, access.trust_pem)
    if access.key_pem:
        use_key(context, access.key_pem, access.key_password)
    context.check_hostname = access.check_host
    return context


def request_grant(access: ClientAccess) -> Grant:
    """Get a token with the client credentials grant (RFC 6749, section 4.4). Blocks. Raises OSError, ValueError or msgspec.DecodeError."""
    from chronik._base.download import download

    form = {"grant_type": "client_credentials"} | ({"scope": access.scope} if access.scope else {})
    login = b64encode(f"{access.user}:{access.password}".encode()).decode()
    body = download(access.token_url, form=urlencode(form).encode(), headers=[("Authorization", f"Basic {login}"), ("Accept", "application/json")])
    return msgspec.json.decode(body, type=Grant, strict=False)  # some issuers send expires_in as text
