"""Stored credentials of a user: what SCRAM needs to check a password, without the password (RFC 5802, section 3).

A credential is as good as secret: who reads it can try passwords on it, and can pretend to be the broker. So its text never shows its keys.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Mapping
from typing import Final

import msgspec

SHA_256, SHA_512, PLAIN = "SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"
MECHANISMS: Final = (SHA_256, SHA_512, PLAIN)
"""The SASL mechanisms with passwords, by Kafka's names."""
OAUTHBEARER: Final = "OAUTHBEARER"
HASHES: Final[Mapping[str, str]] = {SHA_256: "sha256", SHA_512: "sha512"}
KEY_BYTES: Final[Mapping[str, int]] = {SHA_256: 32, SHA_512: 64}
ITERATIONS: Final = 4096
ITERATIONS_MAX: Final = 16384
"""Limits of Apache Kafka. PLAIN costs the broker this work at each login, SCRAM only the client."""
SALT_BYTES: Final = 16


class Credential(msgspec.Struct, frozen=True, array_like=True):
    """Of one user for one SCRAM mechanism. Part of records of `__meta`: a new field needs a default."""

    iterations: int
    salt: bytes
    stored_key: bytes
    server_key: bytes

    def __repr__(self) -> str:
        return f"Credential({self.iterations} iterations)"


Credentials = Mapping[str, dict[str, Credential]]
"""By user, then by mechanism; the one that was changed last comes last."""


def mac(mechanism: str, key: bytes, text: bytes) -> bytes:
    return hmac.digest(key, text, HASHES[mechanism])


def salted_password(mechanism: str, password: str, salt: bytes, iterations: int) -> bytes:
    """The expensive step: some milliseconds. Other threads run meanwhile."""
    return hashlib.pbkdf2_hmac(HASHES[mechanism], password.encode(), salt, iterations)


def credential_of(mechanism: str, salted: bytes, salt: bytes, iterations: int) -> Credential:
    """The credential of a salted password."""
    client_key = mac(mechanism, salted, b"Client Key")
    return Credential(iterations, salt, _hash(mechanism, client_key), mac(mechanism, salted, b"Server Key"))


def new_credential(mechanism: str, password: str, salt: bytes, iterations: int = ITERATIONS) -> Credential:
    return credential_of(mechanism, salted_password(mechanism, password, salt, iterations), salt, iterations)


def is_password(mechanism: str, credential: Credential, password: str) -> bool:
    """Whether a password is the right one. Takes as long as `salted_password`."""
    found = new_credential(mechanism, password, credential.salt, credential.iterations)
    return hmac.compare_digest(found.stored_key, credential.stored_key)


def is_proof(mechanism: str, credential: Credential, proof: bytes, messages: bytes) -> bool:
    """Whether the client knows the password: `proof` is its key, combined with the signature of all `messages` of the login."""
    signature = mac(mechanism, credential.stored_key, messages)
    if len(proof) != len(signature):
        return False
    client_key = bytes(one ^ other for one, other in zip(proof, signature, strict=True))
    return hmac.compare_digest(_hash(mechanism, client_key), credential.stored_key)


def find(users: Credentials, user: str, mechanism: str, secret: str = "") -> tuple[Credential, bool]:
    """(credential, whether it exists). For an unknown user this is an invented one, which stays the same and fits no password.

    So strangers cannot find out which users exist: neither from the salt (RFC 5802, section 5.1), nor from the time that an answer takes.
    `secret`: what the invented salt is made from. Never a key of a user: strangers get the salt, and could try passwords on it.
    """
    known = users.get(user, {}).get(mechanism)
    # The rest is done for known users, too: with thousands of users, the difference could be measured.
    other = next((each[mechanism] for each in users.values() if mechanism in each), None)
    iterations, salt_bytes = (other.iterations, len(other.salt)) if other is not None else (ITERATIONS, SALT_BYTES)
    invented = mac(SHA_512, secret.encode(), f"{mechanism} {user}".encode())
    key = bytes(KEY_BYTES[mechanism])  # no known input has this hash
    unknown = Credential(iterations, invented[:salt_bytes], key, key)
    return (known, True) if known is not None else (unknown, False)


def find_for_plain(users: Credentials, user: str) -> tuple[str, Credential, bool]:
    """(mechanism, credential, whether it exists) with which a PLAIN password is checked: the one that was changed last."""
    known = users.get(user) or next(iter(users.values()), None)
    mechanism = next(reversed(known), SHA_512) if known else SHA_512
    return mechanism, *find(users, user, mechanism)


def _hash(mechanism: str, data: bytes) -> bytes:
    return hashlib.new(HASHES[mechanism], data).digest()
