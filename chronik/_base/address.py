"""Addresses of nodes, as in settings and in the metadata."""

from __future__ import annotations

from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address

_HOST_CHARS_MAX = 255


class AddressError(Exception):
    """A node cannot listen on a configured address. The text says why and what to do."""


def split_address(text: str) -> tuple[str, int]:
    """(host, port) of "host:port" or "[v6]:port". Raises ValueError if no system could resolve the host name.

    Every node connects to the addresses that others have registered, so an address must not cause errors that only one of them expects.
    """
    host, _, port = text.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    host = host[1:-1] if bracketed else host
    if not _resolvable(host) or (":" in host and not bracketed) or not (port.isascii() and port.isdigit() and int(port[:6]) <= 65_535):
        raise ValueError(f"'{text[:_HOST_CHARS_MAX]}' is not an address; write host:port, as in 'node1:9093'")
    return host, int(port)


def join_address(host: str, port: int) -> str:
    """The reverse of `split_address`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def host_of(address: str) -> str:
    """The host of "host:port" or "[v6]:port", unchecked."""
    return address.rpartition(":")[0].strip("[]")


@lru_cache(1_024)
def ip_of(host: str) -> IPv4Address | IPv6Address | None:
    """None for a name. Brackets and zone are dropped, and an IPv4-mapped address is IPv4."""
    try:
        found = ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return None
    return (found.ipv4_mapped or found) if isinstance(found, IPv6Address) else found


@lru_cache(16_384)
def canonical_host(host: str) -> str:
    """The same text for all spellings of an IP address. Other text is unchanged."""
    return str(ip_of(host) or host) if ":" in host else host


def is_loopback(host: str) -> bool:
    found = ip_of(host)
    return host == "localhost" if found is None else found.is_loopback


def is_wildcard(host: str) -> bool:
    """Whether `host` stands for all addresses of a machine."""
    found = ip_of(host)
    return not host if found is None else found.is_unspecified


def _resolvable(host: str) -> bool:
    if not 0 < len(host) <= _HOST_CHARS_MAX or not host.isprintable():
        return False
    try:
        host.encode("idna")  # as the system's resolver does; refuses empty and too long labels
    except UnicodeError:
        return False
    return True
