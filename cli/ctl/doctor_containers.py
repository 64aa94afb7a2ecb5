"""The addresses that `chronik doctor` checks if the nodes run in containers.

Such nodes have listeners for different networks, and nobody reaches all of them: `localhost` is meant for the host, and a container's name for its
neighbours. The doctor checks the listener that a client would use where the doctor runs.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

from chronik._base.address import host_of, is_loopback
from chronik._kafka.client.connection.login import Access
from cli.ctl import doctor_addresses
from cli.ctl.findings import OK, PROBLEM, Finding

Json = Mapping[str, Any]

REMEDY = "publish this port under the same number, or set CHRONIK_ADVERTISED_HOST or KAFKA_ADVERTISED_LISTENERS to the address that clients reach"


class Position(Enum):
    """Where the doctor runs."""

    INSIDE = auto()
    """In the container of the node that it asks."""
    HOST = auto()
    """It reaches that node through a port that is published on loopback."""
    ELSEWHERE = auto()


class Sight(NamedTuple):
    """The node's information and its members, as if the listener for the doctor's position were the first one.

    `is_for_here` False: that listener is meant for the host, and cannot be checked from a container.
    """

    info: Json
    members: Sequence[Json]
    is_for_here: bool = True


def position_of(admin_host: str, is_inside: bool) -> Position:
    if is_inside:
        return Position.INSIDE
    return Position.HOST if is_loopback(admin_host) else Position.ELSEWHERE


def check_listener(
    position: Position, admin_host: str, info: Json, members: Sequence[Json], access_of: Callable[[], Access], timeout_s: float
) -> Iterator[Finding]:
    """Whether the right brokers answer a client at `position`. `info`, `members`: from the admin API of the node at `admin_host`."""
    sight = seen_from(position, admin_host, info, members)
    if not sight.is_for_here:
        yield Finding(doctor_addresses.CHECK, OK, "not checked: the addresses are for clients on the host, where chronik doctor checks them", "")
        return
    if position is Position.ELSEWHERE and _is_on_loopback(sight.members):
        remedy = "set CHRONIK_ADVERTISED_HOST to the host's name for other machines, or add a listener for other containers"
        yield Finding(doctor_addresses.CHECK, PROBLEM, "the nodes send clients to localhost, which works only on the containers' host", remedy)
        return
    for finding in doctor_addresses.check_brokers(sight.info, sight.members, access_of, timeout_s):
        yield finding._replace(remedy=REMEDY) if finding.remedy == doctor_addresses.REMEDY else finding


def seen_from(position: Position, admin_host: str, info: Json, members: Sequence[Json]) -> Sight:
    own: Json = next((one for one in members if one["node_id"] == info["node_id"]), {})
    listeners = own.get("listeners") or {}
    name = min(listeners, key=lambda name: _rank(position, host_of(listeners[name]), own), default="")
    protocol = info["container"]["protocols"].get(name) or info.get("security_protocol", "")
    default_host = _default_host(position, info, admin_host) if _share_a_container(members) else ""
    seen = [_through(name, one, default_host) for one in members]
    is_for_the_host = position is Position.INSIDE and _is_on_loopback(seen)
    return Sight({**info, "security_protocol": protocol}, seen, is_for_here=not is_for_the_host)


def _default_host(position: Position, info: Json, admin_host: str) -> str:
    """The host that a client at `position` gets from nodes without an advertised one; "": that of their Raft address."""
    if position is Position.INSIDE:
        return ""
    return info["container"]["host"] if position is Position.HOST and info["container"]["host"] else admin_host


def _rank(position: Position, host: str, member: Json) -> int:
    """Lower for a listener with `host` that is more likely meant for `position`."""
    if is_loopback(host):
        return 0 if position is Position.HOST else 3
    is_for_neighbours = host in ("", host_of(member["addr"]))
    if not is_for_neighbours:
        return 2
    return 1 if position is not Position.HOST and _resolves(host_of(member["addr"])) else 4


def _through(listener: str, member: Json, default_host: str) -> Json:
    address = (member.get("listeners") or {}).get(listener)
    if address is None:
        return {**member, "advertised_host": member.get("advertised_host") or default_host}
    return {**member, "advertised_host": host_of(address) or default_host, "kafka_port": int(address.rpartition(":")[2])}


def _is_on_loopback(members: Sequence[Json]) -> bool:
    return any(is_loopback(one["advertised_host"]) for one in members)


def _share_a_container(members: Sequence[Json]) -> bool:
    return len({host_of(one["addr"]) for one in members}) == 1


def _resolves(host: str) -> bool:
    try:
        socket.getaddrinfo(host, None)
    except OSError, ValueError:
        return False
    return True
