"""The broker's side of SCRAM (RFC 5802, RFC 7677): four messages, in which the client proves that it knows the password without sending it.

client: n,,n=alice,r=NONCE            broker: r=NONCE+OURS,s=SALT,i=4096
client: c=biws,r=NONCE+OURS,p=PROOF   broker: v=SIGNATURE
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Callable

from broker.security.mechanism import OTHER_AUTHORIZATION_ID, LoginError
from chronik._kafka.security.credentials import Credentials, find, is_proof, mac

TOKEN_BYTES_MAX = 4096

_NAME = r"(?:[^=,\0]|=2C|=3D)+"
_FIRST = re.compile(
    rf"(?P<head>[ny],(?:a=(?P<other>{_NAME}))?,)(?P<bare>n=(?P<user>{_NAME}),r=(?P<nonce>[!-+\--~]+)(?P<more>(?:,[a-zA-Z]=?[^\0,]*)*))\Z"
)
_LAST = re.compile(r"(?P<unproved>c=(?P<head>[A-Za-z0-9+/=]+),r=(?P<nonce>[!-+\--~]+)(?:,[a-zA-Z]=[^\0,]*)*),p=(?P<proof>[A-Za-z0-9+/=]+)\Z")


class ScramExchange:
    """One login. `user`, `credential`: set by the first message; the user is proved when `complete`. `with_token`: it is a token's id."""

    def __init__(
        self, mechanism: str, users: Credentials, own_nonce: str, secret: str = "", of_token: Callable[[str], Credentials] = lambda _: {}
    ) -> None:
        """`own_nonce`: random, printable, without a comma. `secret`: see `find`. `of_token(id)` replaces `users` for a delegation token."""
        self._mechanism = mechanism
        self._users = users
        self._own_nonce = own_nonce
        self._secret = secret
        self._nonce = self._head = self._so_far = ""
        self.user = ""
        self._of_token = of_token
        self.complete = self.with_token = False

    def respond(self, token: bytes) -> bytes:
        """The answer to the client's next message. Raises LoginError."""
        if len(token) > TOKEN_BYTES_MAX:
            raise LoginError(f"a message of {len(token)} bytes")
        try:
            text = token.decode()
        except UnicodeDecodeError:
            raise LoginError("a message is not UTF-8") from None
        return (self._last(text) if self._nonce else self._first(text)).encode()

    def _first(self, text: str) -> str:
        found = _FIRST.match(text)
        if found is None:
            raise LoginError("the first message is not valid; channel binding is not supported")
        self.user = found["user"].replace("=2C", ",").replace("=3D", "=")
        if found["other"] and found["other"] != found["user"]:
            raise LoginError("another authorization id", OTHER_AUTHORIZATION_ID)
        self.with_token = "tokenauth=true" in found["more"].lower().split(",")
        if self.with_token:
            self._users = self._of_token(self.user)
        self._head, self._nonce = found["head"], found["nonce"] + self._own_nonce
        self.credential, self._exists = find(self._users, self.user, self._mechanism, self._secret)
        answer = f"r={self._nonce},s={b64encode(self.credential.salt).decode()},i={self.credential.iterations}"
        self._so_far = f"{found['bare']},{answer}"
        return answer

    def _last(self, text: str) -> str:
        found = _LAST.match(text)
        repeated = self._nonce.removesuffix(self._own_nonce) + self._nonce  # older librdkafka, as in Debian's kcat, sends its own part twice
        if found is None or found["nonce"] not in (self._nonce, repeated) or found["head"] != b64encode(self._head.encode()).decode():
            raise LoginError("the last message is not valid")
        messages = f"{self._so_far},{found['unproved']}".encode()
        try:
            proof = b64decode(found["proof"], validate=True)
        except ValueError:
            raise LoginError("the proof is not valid") from None
        right = is_proof(self._mechanism, self.credential, proof, messages)
        if not (right and self._exists):
            raise LoginError(self._why_wrong())
        self.complete = True
        return f"v={b64encode(mac(self._mechanism, self.credential.server_key, messages)).decode()}"

    def _why_wrong(self) -> str:
        """An unknown name is not logged, because it may be a password in the wrong field."""
        if self.with_token:
            return "wrong password of a delegation token" if self._exists else "unknown or expired delegation token"
        if self._exists:
            return f"wrong password of {self.user!r}"
        return f"{self.user!r} has no password for {self._mechanism}" if self.user in self._users else "unknown user"


def parse_plain(token: bytes) -> tuple[str, str]:
    """(user, password) of a PLAIN message (RFC 4616): authorization id, NUL, user, NUL, password. Raises LoginError with Kafka's texts."""
    try:
        parts = token.decode().split("\0")
    except UnicodeDecodeError:
        parts = []
    if len(token) > TOKEN_BYTES_MAX or len(parts) != 3:
        raise LoginError("the message is not valid", "Invalid SASL/PLAIN response: expected 3 tokens")
    other, user, password = parts
    if not user or not password:
        raise LoginError("no user or password", f"Authentication failed: {'password' if user else 'username'} not specified")
    if other and other != user:
        raise LoginError("another authorization id", OTHER_AUTHORIZATION_ID)
    return user, password
