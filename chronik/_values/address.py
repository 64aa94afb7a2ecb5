"""Network addresses: host, host:port, [IPv6]:port, with or without a scheme such as PLAINTEXT://."""

from __future__ import annotations

import ipaddress
import re
from typing import NamedTuple

from chronik._values.text import bare, quoted

_PARTS = re.compile(r"(?:(?P<scheme>[A-Za-z][\w+.-]*)://)?(?P<place>[^/]*)/?")
_BRACKETED = re.compile(r"\[(?P<host>[^\]]*)\](?::(?P<port>.*))?")
_NAME = re.compile(r"(?:[\w-]{1,63}\.)*[\w-]{1,63}\.?")
_HOST_CHARS_MAX = 255
LOCAL_CLUSTER = "127.0.0.1:9092,127.0.0.1:9102,127.0.0.1:9112"
"""The nodes of `chronik dev`; the first one alone is the default port of any broker."""
LOCAL_ADMIN = "127.0.0.1:8080,127.0.0.1:8090,127.0.0.1:8100"
LOCAL_REGISTRY = "127.0.0.1:8081,127.0.0.1:8091,127.0.0.1:8101"
PORTS = {"servers": 9092, "admin": 8080, "registry": 8081}
_URL_WITH_PATH = re.compile(r"(?P<origin>https?://[^/]+?)(?P<port>:\d+)?(?P<path>(?:/[\w.~%:+-]+)+)/?", re.ASCII | re.IGNORECASE)


class Address(NamedTuple):
    """`host` has no brackets. `port` 0: none was given. `scheme` is in lower case or ""; the caller decides what it means."""

    host: str
    port: int
    scheme: str = ""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}" if self.port else host

    @property
    def wildcard(self) -> bool:
        """Whether the host is 0.0.0.0 or ::, which can be bound but names no machine."""
        return not self.host.strip("0.:")

    @property
    def tls(self) -> bool:
        """Whether the scheme asks for encryption."""
        return self.scheme in ("ssl", "sasl_ssl", "tls", "https", "kafka+ssl", "chroniks")


def read_address(text: str, default_port: int | None = None, default_host: str = "") -> Address:
    """One address. The port is required unless there is a `default_port`, which may be 0. `default_host` is for ":9092"."""
    if "@" in text:  # not shown: it may hold a password
        raise ValueError("has an '@', but an address takes no user, password or id; write host:port")
    try:
        return _parse(bare(text), default_port, default_host)
    except ValueError as error:
        raise ValueError(f"{quoted(text)} is not an address: {error}; write {'host or ' if default_port is not None else ''}host:port") from None


def read_addresses(text: str, default_port: int | None = None, default_host: str = "") -> list[Address]:
    """At least one address, separated as for `split_list`."""
    found = [read_address(item, default_port, default_host) for item in split_list(text)]
    if not found:
        raise ValueError("no address is given; write host:port")
    return found


def read_service(text: str, key: str) -> list[Address]:
    """The addresses of a service. `key`: servers (the brokers), admin or registry. In "::1:9092" the last number is the port."""
    items = [re.sub(r"^([0-9a-fA-F:.]*:[0-9a-fA-F:.]*:[0-9a-fA-F.]*(?:%\w+)?):([0-9]{4,5})$", r"[\1]:\2", item) for item in split_list(text)]
    found = read_addresses(",".join(items if key == "servers" else map(_without_path, items)), PORTS[key], "localhost")
    if key == "registry" and any(one.scheme not in ("", "http", "https") for one in found):
        raise ValueError("a schema registry speaks HTTP; write host:port, or https://host:port for TLS")
    if key == "admin" and any(one.scheme not in ("", "http", "https") for one in found):
        raise ValueError("the admin port speaks HTTP; write host:port, or https://host:port for TLS")
    return found


def read_http_service(text: str, key: str) -> list[Address]:
    """For the admin API or a registry. https://host stands for their usual port, and then for 443, where a proxy or a service would listen."""
    proxies = [f"{url[1]}:443" for item in split_list(text) if (url := re.fullmatch(r"(?i)(https://(?:[\w.-]+|\[.+\]))/?", item))]
    return read_service(text, key) + (read_service(",".join(proxies), key) if proxies else [])


def _without_path(item: str) -> str:
    """A URL with a path names a proxy, so its default port is that of its scheme."""
    url = _URL_WITH_PATH.fullmatch(item)
    if url is None:
        return item
    return url["origin"] + (url["port"] or (":443" if item.lower().startswith("https") else ":80"))


def shared_path(text: str) -> str:
    """The path that the URLs in `text` share, or ""."""
    paths = {url["path"] if (url := _URL_WITH_PATH.fullmatch(item)) else "" for item in split_list(text)}
    if len(paths) > 1:
        raise ValueError("the addresses have different paths; write the same path in each, or name only one")
    return "".join(paths)


def split_list(text: str) -> list[str]:
    """Items between commas, semicolons or blanks, also in the brackets and quotes of a JSON or TOML list."""
    text = bare(text)
    if text.startswith("[") and text.endswith("]") and not _is_ipv6(text[1 : text.index("]")]):
        text = text[1:-1]
    return [item for part in re.split(r"[,;\s]+", text) if (item := bare(part).strip("\"'"))]


def _parse(text: str, default_port: int | None, default_host: str) -> Address:
    if "," in text:
        raise ValueError("it is a list")
    parts = _PARTS.fullmatch(text)
    if parts is None:
        raise ValueError("it has a path")
    host, port = _split(parts["place"])
    host = host or default_host
    if not host or (port is None and host.isdigit() and host != "0"):
        raise ValueError("the host is missing")
    if not (_is_ipv6(host) or _is_name(host)):
        raise ValueError("the host is neither a name nor an IP address")
    scheme = (parts["scheme"] or "").lower()
    if port is None:
        if default_port is None:
            raise ValueError("the port is missing" + (", or the brackets of [IPv6]:port" if ":" in host else ""))
        return Address(host, default_port, scheme)
    if not (re.fullmatch(r"[0-9]{1,9}", port) and 0 < int(port) <= 65_535):
        raise ValueError("the port must be a number from 1 to 65535")
    return Address(host, int(port), scheme)


def _split(place: str) -> tuple[str, str | None]:
    if bracketed := _BRACKETED.fullmatch(place):
        return bracketed["host"], bracketed["port"]
    if ":" not in place or _is_ipv6(place):
        return place, None
    host, _, port = place.rpartition(":")
    if ":" in host:
        raise ValueError("it has several colons, and IPv6 needs brackets")
    return host, port


def _is_ipv6(host: str) -> bool:
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        return False
    return "%" not in host or _is_name(host.partition("%")[2])


def _is_name(host: str) -> bool:
    try:
        return len(host) <= _HOST_CHARS_MAX and bool(_NAME.fullmatch(host) and host.encode("idna"))
    except UnicodeError:
        return False
