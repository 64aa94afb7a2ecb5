"""Reads the URL of a cluster, in the form that Celery takes: chroniks://user:password@node1:9092/shop?ssl_ca_certs=ca.pem;node2:9092

The first URL gives the login and the options. Its path names an application, and only Celery uses it. Errors never quote the password.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote

from chronik._values.address import PORTS, Address, read_address
from chronik._values.text import bare, quoted

SCHEME = "chronik"
TLS_SCHEME = "chroniks"
_BEGINNING = re.compile(r"chroniks?://", re.IGNORECASE)
_SEPARATOR = re.compile(r";|,\s*(?=chroniks?://)", re.IGNORECASE)
_PARTS = re.compile(r"(?:(?P<scheme>\w+)://)?(?:(?P<login>[^/?#]*)@)?(?P<hosts>[^/?#@]*)(?:/[^?#@]*)?(?:\?(?P<query>[^#]*))?")
_FOR_CELERY = ("connect_timeout", "heartbeat")
_ESCAPE = "write each of / ? # ; in a password with a percent sign, as %2F %3F %23 %3B"


class ClusterUrl(NamedTuple):
    """`tls_options`: without `ssl_` before their names. None without TLS."""

    addresses: list[Address]
    user: str | None
    password: str | None
    mechanism: str | None
    tls_options: Mapping[str, str] | None


def is_url(text: str) -> bool:
    return _BEGINNING.match(bare(text)) is not None


def read_url(text: str) -> ClusterUrl:
    """Further brokers follow after a semicolon or a comma. One `chroniks://` means TLS for all. Raises ValueError."""
    urls = [_parts(item.strip()) for item in _SEPARATOR.split(bare(text)) if item.strip()]
    try:
        addresses = [read_address(host or "localhost", PORTS["servers"], "localhost") for url in urls for host in url["hosts"].split(",")]
    except ValueError as error:
        raise ValueError(f"the URL has no valid host and port; {_ESCAPE}" if "@" in text else str(error)) from None
    user, _, password = (urls[0]["login"] or "").partition(":")
    query = dict(parse_qsl(urls[0]["query"] or ""))
    for name in query:
        if not name.startswith("ssl_") and name not in ("ssl", "login_method", *_FOR_CELERY):
            raise ValueError(f"the URL has the unknown option {quoted(name)}; it takes login_method, ssl_ca_certs and the other ssl_ options")
    options = {name.removeprefix("ssl_"): value for name, value in query.items() if name.startswith("ssl_")}
    has_tls = bool(options) or "ssl" in query or any((url["scheme"] or "").lower() == TLS_SCHEME for url in urls)
    addresses = [one._replace(scheme=TLS_SCHEME if has_tls else SCHEME) for one in addresses]
    return ClusterUrl(addresses, unquote(user) or None, unquote(password) or None, query.get("login_method"), options if has_tls else None)


def without_secrets(text: str) -> str:
    """Addresses or a URL, for display."""
    text = re.sub(r"(?i)(ssl_password=)[^&;]*", r"\1**", text)
    return re.sub(r"((?:^|;|://)[^:/;]*:)(?!//)[^;]*@", r"\1**@", text)


def without_login(text: str) -> str:
    """Return a URL with only its addresses and its options for TLS."""
    text = re.sub(r"(^|;|://)[^/?#;]*@", r"\1", text)
    return re.sub(r"(?<=[?&])login_method=[^&;]*&?", "", text)


def _parts(item: str) -> re.Match[str]:
    parts = _PARTS.fullmatch(item)
    if parts is None or (parts["scheme"] or SCHEME).lower() not in (SCHEME, TLS_SCHEME):
        raise ValueError(f"the URL is not of the form {SCHEME}://user:password@host:port; {_ESCAPE}")
    return parts
