"""Checks a bearer token (JWT) against the public keys of its issuer (JWKS). Importing this module loads PyJWT, so do it on first use."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import jwt

from broker.config import Issuer
from broker.security.acls import ANONYMOUS, EVERYTHING, NAME_CHARACTERS_MAX
from broker.security.mechanism import Identity, LoginError

TOKEN_CHARACTERS_MAX = 64 * 1024
KEYS_MAX = 1_000
_TRIED_KEYS_MAX = 10
RSA_BITS_MIN = 2048
LIFETIME_MS_MAX = 365 * 86_400_000
"""Clients convert the lifetime of a session to nanoseconds, which must not overflow."""
_ALGORITHMS = {
    "RSA": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "EC": ("ES256", "ES384", "ES512"),
    "OKP": ("EdDSA",),
}
"""By type of key. A published key cannot be a shared secret, so there is no HS256."""
_PUBLIC_FIELDS = ("kty", "n", "e", "crv", "x", "y")
_TRIMMED = "".join(map(chr, range(33)))
"""Kafka removes these around the name of the user."""
_INVALID = (jwt.PyJWTError, ValueError, TypeError, KeyError, OverflowError, RecursionError)


class UnknownKeyError(LoginError):
    """None of the keys fits the token. The issuer may have a new one."""


class SigningKey(NamedTuple):
    key_id: object
    algorithms: tuple[str, ...]
    public_fields: dict[str, Any]


def parse_keys(document: bytes) -> list[SigningKey]:
    """The keys for signatures in a JWKS; others are skipped (RFC 7517, section 5). Raises ValueError if it is no JWKS."""
    try:
        entries = json.loads(document)["keys"]
    except _INVALID:
        entries = None
    if not isinstance(entries, list) or len(entries) > KEYS_MAX:
        raise ValueError(f'it is not JSON with a list of up to {KEYS_MAX} "keys"; use the jwks_uri from the issuer\'s openid-configuration')
    keys = []
    for entry in entries:
        with suppress(*_INVALID):
            algorithms = tuple(name for name in _ALGORITHMS[entry["kty"]] if entry.get("alg", name) == name)
            public_fields = {name: entry[name] for name in _PUBLIC_FIELDS if name in entry}
            key = jwt.PyJWK(public_fields).key
            weak = entry["kty"] == "RSA" and key.key_size < RSA_BITS_MIN
            if algorithms and entry.get("use", "sig") == "sig" and not weak:
                keys.append(SigningKey(entry.get("kid"), algorithms, public_fields))
    return keys


def check_token(token: str, issuer: Issuer, keys: Sequence[SigningKey], now_ms: int) -> Identity:
    """Raises LoginError unless signature, issuer, audience and times are right. PyJWT reads the clock itself; `now_ms` is for the lifetime."""
    if len(token) > TOKEN_CHARACTERS_MAX:
        raise LoginError(f"the token has more than {TOKEN_CHARACTERS_MAX} characters")
    try:
        header = jwt.get_unverified_header(token)
        fitting = _keys_for(header, keys)
        claims = _claims(token, issuer, fitting, header["alg"])
        _check_times(claims)
        left_ms = int(claims["exp"]) * 1000 - now_ms
    except jwt.ExpiredSignatureError:
        raise LoginError("the token has expired; if it is new, compare the clocks of this node and the issuer") from None
    except jwt.ImmatureSignatureError:
        raise LoginError("the token is not valid yet (nbf); compare the clocks of this node and the issuer") from None
    except jwt.InvalidIssuerError:
        raise _unexpected(token, "iss", issuer.name) from None
    except jwt.InvalidAudienceError:
        raise _unexpected(token, "aud", " or ".join(issuer.audiences)) from None
    except _INVALID as error:
        raise LoginError(f"the token is not valid: {str(error)[:100]!r}") from None
    user = claims[issuer.user_claim]
    user = user.strip(_TRIMMED) if isinstance(user, str) else ""
    if user.strip() in ("", ANONYMOUS, EVERYTHING) or len(user) > NAME_CHARACTERS_MAX or not user.isprintable():
        raise LoginError(f"the token's claim {issuer.user_claim} is no possible name of a user")
    if left_ms <= 0:
        left_ms = max(1, left_ms + issuer.skew_s * 1000)
    return Identity(user, "issuer", min(left_ms, LIFETIME_MS_MAX))


def _claims(token: str, issuer: Issuer, keys: Sequence[SigningKey], algorithm: str) -> dict[str, Any]:
    """A token without `kid` may fit several keys. As in Kafka, `iat` may be in the future."""
    for key in keys:
        with suppress(jwt.InvalidSignatureError, jwt.InvalidKeyError):
            return jwt.decode(
                token,
                jwt.PyJWK(key.public_fields, algorithm),
                algorithms=key.algorithms,
                audience=issuer.audiences,
                issuer=issuer.name or None,
                leeway=issuer.skew_s,
                options={"require": ["exp", "iat", issuer.user_claim], "verify_aud": bool(issuer.audiences), "verify_iat": False},
            )
    raise UnknownKeyError("the token has a wrong signature")


def _check_times(claims: dict[str, Any]) -> None:
    for name in ("exp", "iat", "nbf"):
        if name in claims and not (type(claims[name]) in (int, float) and 0 <= claims[name] <= claims["exp"]):
            raise LoginError(f"the token's {name} is not a number of seconds up to its exp")


def _unexpected(token: str, claim: str, expected: str) -> LoginError:
    """For a token whose signature is right: the usual mistake of a new set-up."""
    found = jwt.decode(token, options={"verify_signature": False})[claim]
    return LoginError(f"the token's {claim} is {found!r:.150}, but this node expects {expected}")


def _keys_for(header: dict[str, Any], keys: Sequence[SigningKey]) -> list[SigningKey]:
    algorithm = header.get("alg")
    if not any(algorithm in names for names in _ALGORITHMS.values()):
        raise LoginError("the token is not signed with a private key")
    if "crit" in header:
        raise LoginError("the token has critical extensions (crit), which are not implemented")
    fitting = [key for key in keys if algorithm in key.algorithms and header.get("kid") in (None, key.key_id)]
    if not fitting:
        raise UnknownKeyError("the issuer has no key with the token's kid and alg")
    return fitting[:_TRIED_KEYS_MAX]
