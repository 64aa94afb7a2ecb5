"""The client's side of a login with PLAIN, SCRAM (RFC 5802) or OAUTHBEARER (RFC 7628)."""

from __future__ import annotations

import hmac
from base64 import b64decode, b64encode
from collections.abc import Iterable
from dataclasses import dataclass, field
from secrets import token_urlsafe

from chronik._kafka.security.credentials import ITERATIONS_MAX, SHA_512, credential_of, mac, salted_password


@dataclass(frozen=True, slots=True)
class Login:
    """With OAUTHBEARER, `password` is the token. `delegated`: `user` and `password` are those of a delegation token."""

    user: str
    password: str = field(repr=False)
    mechanism: str = SHA_512
    delegated: bool = False
    extensions: tuple[str, ...] = ()


class ScramClient:
    """One login. Call `first`, then `last` with the broker's answer, then `check` with the next one. Raises ValueError for invalid answers."""

    def __init__(self, login: Login, nonce: str = "") -> None:
        self._login = login
        self._nonce = nonce or token_urlsafe(24)
        self._messages = b""
        self._server_key = b""

    def first(self) -> bytes:
        return f"n,,{self._first_bare()}".encode()

    def _first_bare(self) -> str:
        extension = ",tokenauth=true" if self._login.delegated else ""
        return f"n={self._login.user.replace('=', '=3D').replace(',', '=2C')},r={self._nonce}{extension}"

    def last(self, answer: bytes) -> bytes:
        mechanism = self._login.mechanism
        fields = dict(part.split("=", 1) for part in answer.decode().split(","))
        nonce, salt, iterations = fields["r"], b64decode(fields["s"]), int(fields["i"])
        if not nonce.startswith(self._nonce) or not 0 < iterations <= 64 * ITERATIONS_MAX:
            raise ValueError("the broker's answer to the login is not valid")
        salted = salted_password(mechanism, self._login.password, salt, iterations)
        credential = credential_of(mechanism, salted, salt, iterations)
        unproved = f"c=biws,r={nonce}"
        self._messages = f"{self._first_bare()},{answer.decode()},{unproved}".encode()
        self._server_key = credential.server_key
        signature = mac(mechanism, credential.stored_key, self._messages)
        proof = bytes(one ^ other for one, other in zip(mac(mechanism, salted, b"Client Key"), signature, strict=True))
        return f"{unproved},p={b64encode(proof).decode()}".encode()

    def check(self, answer: bytes) -> None:
        """Raise ValueError if the other side does not know the password: it is not the broker."""
        expected = b"v=" + b64encode(mac(self._login.mechanism, self._server_key, self._messages))
        if not hmac.compare_digest(answer, expected):
            raise ValueError("the broker could not prove that it knows this user; it may be a false one")


def plain_token(login: Login) -> bytes:
    return f"\0{login.user}\0{login.password}".encode()


def bearer_message(login: Login, extensions: Iterable[str] = ()) -> bytes:
    """`extensions`: each as "name=value"."""
    return "\x01".join(("n,,", f"auth=Bearer {login.password}", *login.extensions, *extensions, "\x01")).encode()
