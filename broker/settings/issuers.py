"""Reads an issuer of bearer tokens from Kafka's `sasl.oauthbearer.*` settings."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from urllib.parse import urlsplit

from broker.config import Issuer
from broker.settings.endpoints import items
from chronik._base.address import is_loopback
from chronik._kafka.security.jaas import read_entry

JWKS_URL = "sasl.oauthbearer.jwks.endpoint.url"
ISSUER = "sasl.oauthbearer.expected.issuer"
AUDIENCE = "sasl.oauthbearer.expected.audience"
ANY_AUDIENCE = "sasl.oauthbearer.allow.unverified.audience"
ANY_ISSUER = "sasl.oauthbearer.allow.unverified.issuer"
USER_CLAIM = "sasl.oauthbearer.sub.claim.name"
VALIDATOR = "sasl.oauthbearer.jwt.validator.class"
_NUMBERS = {
    "skew_s": "sasl.oauthbearer.clock.skew.seconds",
    "refresh_ms": "sasl.oauthbearer.jwks.endpoint.refresh.ms",
    "backoff_ms": "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
    "backoff_ms_max": "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
}
ISSUER_SETTINGS = (JWKS_URL, ISSUER, AUDIENCE, ANY_AUDIENCE, ANY_ISSUER, USER_CLAIM, VALIDATOR, *_NUMBERS.values())
_BUILT_IN = re.compile(r"org\.apache\.kafka\.[\w.]+\.(Default|Broker)JwtValidator")


def needed_settings(given: Mapping[str, str]) -> list[str]:
    """An expected issuer or audience is checked even if it need not be."""
    waivers = {JWKS_URL: "", ISSUER: ANY_ISSUER, AUDIENCE: ANY_AUDIENCE}
    return [name for name, waiver in waivers.items() if given.get(name) or given.get(waiver, "").lower() != "true"]


def issuer_of(given: Mapping[str, str], ca_file: str, warn: Callable[[str], None]) -> Issuer:
    """`ca_file`: unless `sasl.jaas.config` names one. Raises ValueError if tokens could not be checked completely."""
    if missing := [name for name in needed_settings(given) if not items(given.get(name, ""))]:
        raise ValueError(f"OAUTHBEARER checks signature, issuer and audience; set {', '.join(missing)} (docs/guides/logins.md)")
    if given.get(VALIDATOR) and not _BUILT_IN.fullmatch(given[VALIDATOR]):
        raise ValueError(f"{VALIDATOR} names a Java class, which cannot run here; remove the setting if you can do without it")
    _check_url(given[JWKS_URL], warn)
    if not given.get(ISSUER):
        warn(f"with {ANY_ISSUER}, the tokens of all issuers that share these keys log in, such as other tenants; set {ISSUER}")
    _, options = read_entry(given.get("sasl.jaas.config", ""))
    ca_file = options.get("ssl.truststore.location", ca_file)
    numbers = {field: _number(name, given[name]) for field, name in _NUMBERS.items() if given.get(name)}
    audiences, password = tuple(items(given.get(AUDIENCE, ""))), options.get("ssl.truststore.password", "")
    return Issuer(given[JWKS_URL], given.get(ISSUER, ""), audiences, given.get(USER_CLAIM) or "sub", ca_file, ca_password=password, **numbers)


def _check_url(url: str, warn: Callable[[str], None]) -> None:
    try:
        parts = urlsplit(url)
        remote = parts.scheme in ("http", "https") and parts.hostname and parts.username is None and parts.port != 0
        valid = remote or (parts.scheme == "file" and not parts.netloc and parts.path)
    except ValueError:
        valid = False
    if not valid:
        raise ValueError(f"{JWKS_URL} is not valid; write https://host/path or file:///path, without a user or password")
    if parts.scheme == "http" and not is_loopback(parts.hostname or ""):
        warn(f"the keys for tokens come from {parts.hostname} without TLS, so whoever can alter them on the way can log in; use https")


def _number(name: str, text: str) -> int:
    if not re.fullmatch("[0-9]{1,18}", text):
        raise ValueError(f"{name} is {text!r}; write a whole number")
    return int(text)
