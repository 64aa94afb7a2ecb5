"""Delegation tokens (KIP-48): short-lived passwords with which a job logs in as their owner.

The password is the HMAC of the token's id under `delegation.token.secret.key`. The metadata has neither, only what is needed to check it.
"""

from __future__ import annotations

import hashlib
import hmac
from base64 import b64encode

import msgspec

from chronik._kafka.security.credentials import HASHES, SALT_BYTES, Credential, new_credential

SECRET_KEY = "delegation.token.secret.key"
LIFETIME = "delegation.token.max.lifetime.ms"
RENEW_PERIOD = "delegation.token.expiry.time.ms"
ISSUED_AHEAD_MS_MAX = 3_600_000


class DelegationToken(msgspec.Struct, frozen=True):
    """Part of records of `__meta`: a new field needs a default. Users are without "User:". Times are wall-clock; `expiry_ms` <= `end_ms`."""

    token_id: str
    owner: str
    requester: str
    renewers: tuple[str, ...]
    issued_ms: int
    expiry_ms: int
    end_ms: int
    fingerprint: bytes
    credentials: dict[str, Credential]

    @property
    def users(self) -> tuple[str, ...]:
        """They may see, renew and expire it."""
        return (self.owner, self.requester, *self.renewers)

    def is_valid(self, secret: str, now_ms: int) -> bool:
        """Another secret ends all tokens. One from a clock that was far ahead is refused, because it would outlive its lifetime."""
        is_current = self.issued_ms - ISSUED_AHEAD_MS_MAX <= now_ms < self.expiry_ms
        return is_current and hmac.compare_digest(self.fingerprint, fingerprint_of(hmac_of(secret, self.token_id)))


def hmac_of(secret: str, token_id: str) -> bytes:
    return hmac.digest(secret.encode(errors="surrogatepass"), token_id.encode(), "sha512")


def fingerprint_of(token_hmac: bytes) -> bytes:
    return hashlib.sha256(token_hmac).digest()


def credentials_of(token_id: str, token_hmac: bytes) -> dict[str, Credential]:
    """By SCRAM mechanism. Takes some milliseconds."""
    salt = hashlib.sha256(token_id.encode()).digest()[:SALT_BYTES]
    return {mechanism: new_credential(mechanism, b64encode(token_hmac).decode(), salt) for mechanism in HASHES}
