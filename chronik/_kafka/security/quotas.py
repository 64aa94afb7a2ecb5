"""Quotas as they are stored: their names, the entities that have them, and which one applies to a client (KIP-55, KIP-546)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from chronik._base.address import canonical_host

USER: Final = "user"
CLIENT_ID: Final = "client-id"
IP: Final = "ip"
ENTITY_TYPES: Final = (USER, CLIENT_ID, IP)

PRODUCE: Final = "producer_byte_rate"
FETCH: Final = "consumer_byte_rate"
REQUEST_TIME: Final = "request_percentage"
MUTATIONS: Final = "controller_mutation_rate"
CONNECTIONS: Final = "connection_creation_rate"
CLIENT_QUOTAS: Final = (PRODUCE, FETCH, REQUEST_TIME, MUTATIONS)
ALL_QUOTAS: Final = (*CLIENT_QUOTAS, CONNECTIONS)

NAME_CHARACTERS_MAX: Final = 255

Entity = tuple[tuple[str, str | None], ...]
"""Pairs of type and name, sorted by type. The name None is the default of its type."""
Quotas = Mapping[Entity, Mapping[str, float]]


class Quota(NamedTuple):
    """A quota that applies to a client. All connections with the same `owner` share it."""

    owner: Entity
    rate: float


def entity_of(parts: Iterable[tuple[str, str | None]]) -> Entity:
    """The stored form of pairs of type and name. Does not check them."""
    named = ((kind, canonical_host(name) if kind == IP and name else name) for kind, name in parts)
    return tuple(sorted(named, key=lambda part: part[0]))


def quotas_of(quotas: Quotas, user: str, client_id: str) -> dict[str, Quota]:
    """The quotas of a client, by name. For each name, the most specific entity that has it counts."""
    order: list[Entity] = []
    for name in (user, None):
        order += [((CLIENT_ID, client_id), (USER, name)), ((CLIENT_ID, None), (USER, name)), ((USER, name),)]
    order += [((CLIENT_ID, client_id),), ((CLIENT_ID, None),)]
    found: dict[str, Quota] = {}
    for entity in order:
        for key, rate in quotas.get(entity, {}).items():
            found.setdefault(key, Quota(tuple((kind, user if kind == USER else client_id) for kind, _ in entity), rate))
    return found


def quota_of_address(quotas: Quotas, host: str) -> Quota | None:
    """New connections per second from a canonical IP address."""
    values = quotas.get(((IP, host),)) or quotas.get(((IP, None),))
    return Quota(((IP, host),), values[CONNECTIONS]) if values else None
