"""The host of an ACL: `*`, an IP address, or a network in CIDR notation (KIP-1276)."""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_network

from chronik._base.address import canonical_host, ip_of

_MAPPED_PREFIX_BITS = 96


@lru_cache(16_384)
def network_of(host: str) -> IPv4Network | IPv6Network | None:
    """None unless `host` is in CIDR notation. Bits after the prefix are ignored, and an IPv4-mapped network is IPv4."""
    if not re.fullmatch("[0-9A-Fa-f:.]+/[0-9]{1,3}", host):
        return None
    try:
        found = ip_network(host, strict=False)
    except ValueError:
        return None
    if isinstance(found, IPv6Network) and (mapped := found.network_address.ipv4_mapped) is not None:
        return IPv4Network((mapped, found.prefixlen - _MAPPED_PREFIX_BITS))
    return found


@lru_cache(16_384)
def host_key(host: str) -> str:
    """The same text for all spellings of an address or a network."""
    return str(network_of(host) or canonical_host(host))


@lru_cache(16_384)
def can_match(host: str) -> bool:
    """Whether a client can come from `host`. Names are never resolved."""
    if host == "*" or network_of(host) is not None:
        return True
    address = ip_of(host)
    return address is not None and not address.is_unspecified and "/" not in host and str(address) == canonical_host(host)


@lru_cache(16_384)
def networks_around(host: str, prefix_lengths: frozenset[int]) -> tuple[str, ...]:
    """The `host_key` of each network that has one of these lengths and contains the address `host`."""
    address = ip_of(host)
    if address is None:
        return ()
    return tuple(str(ip_network((address, bits), strict=False)) for bits in prefix_lengths if bits <= address.max_prefixlen)
