"""Checks of `chronik doctor`: connects to every address that a broker gives to clients, and asks who answers there."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import groupby
from typing import Any, NamedTuple

from chronik._base.address import host_of, is_loopback, is_wildcard, join_address
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.errors import ClientError, RefusedError
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from cli.ctl.command import CLIENT_ID
from cli.ctl.exits import CommandError
from cli.ctl.findings import OK, PROBLEM, WARNING, Finding

CHECK = "advertised"
CONNECTIONS_MAX = 16
_BROKER_RESOURCE = 4
REMEDY = "set advertised_host (and advertised_port) in its chronik.toml to an address at which clients reach this node and no other"

Json = Mapping[str, Any]


class Place(NamedTuple):
    """An address at which clients expect a broker."""

    host: str
    port: int
    node_id: int

    def finding(self, level: str, text: str, remedy: str = REMEDY) -> Finding:
        return Finding(CHECK, level, f"node {self.node_id} is advertised at {join_address(self.host, self.port)}, {text}", remedy)


class Visit(NamedTuple):
    """`wrong`: None if the expected broker has answered. `told`: the addresses in its metadata."""

    wrong: Finding | None
    told: frozenset[Place] = frozenset()


def check_advertised(info: Json, members: Sequence[Json], access_of: Callable[[], Access], timeout_s: float) -> Iterator[Finding]:
    """`info`, `members`: from the admin API. Nodes that are down or serve no clients are left to the other checks."""
    yield from _meaningless_hosts(members)
    yield from check_brokers(info, members, access_of, timeout_s)


def check_brokers(info: Json, members: Sequence[Json], access_of: Callable[[], Access], timeout_s: float) -> Iterator[Finding]:
    """The same, if a loopback address is right for the clients on this machine."""
    running = [one for one in members if one.get("kafka_port") and one["reachable"] and one.get("health") != "unhealthy"]
    places = {Place(one.get("advertised_host") or _default_host(info, one), one["kafka_port"], one["node_id"]) for one in running}
    yield from _shared(places | {place for one in running for place in _listeners(info, one)})
    yield from _missing_listeners(running)
    protocol = info.get("security_protocol", "")
    try:
        access = access_of()
    except CommandError as error:
        yield Finding(CHECK, WARNING, "it was not checked who answers at the advertised addresses", str(error))
        return
    lacking = [flag for word, flag, given in (("SASL", "--user", access.login), ("SSL", "--tls-ca", access.tls)) if word in protocol and not given]
    if lacking:
        text = f"it was not checked who answers at the advertised addresses: they need {protocol}"
        yield Finding(CHECK, WARNING, text, f"repeat with {' and '.join(lacking)}")
    elif places:
        yield from _visit_all(places, partial(_visit, info.get("cluster_id"), access, timeout_s))


def _listeners(info: Json, member: Json) -> Iterator[Place]:
    """Only the first one is visited: the others are usually for other networks, and need other logins."""
    for address in (member.get("listeners") or {}).values():
        host, _, port = address.rpartition(":")
        yield Place(host.strip("[]") or _default_host(info, member), int(port), member["node_id"])


def _missing_listeners(members: Sequence[Json]) -> Iterator[Finding]:
    names = list(dict.fromkeys(name for one in members for name in one.get("listeners") or ()))
    for member in members:
        if missing := [name for name in names if name not in (member.get("listeners") or names[:1])]:
            text = f"node {member['node_id']} has no open listener {', '.join(missing)}, whose clients cannot reach the partitions that it leads"
            yield Finding(CHECK, PROBLEM, text, "give all nodes the same names in listeners; its log says why a listener is closed")


def _default_host(info: Json, member: Json) -> str:
    """A node without a cluster has no Raft listener, and may be bound to another address than that of its host name."""
    listeners = info.get("listeners", {})
    bound = host_of(listeners.get("kafka", ""))
    return host_of(member["addr"]) if listeners.get("raft") or is_wildcard(bound) else bound


def _meaningless_hosts(members: Sequence[Json]) -> Iterator[Finding]:
    """A host that means "this machine" works here, but for nobody else."""
    remote = any(not is_loopback(host_of(one["addr"])) for one in members)
    for member in members:
        host = member.get("advertised_host")
        if host and remote and (is_loopback(host) or is_wildcard(host)):
            text = f"node {member['node_id']} tells clients to connect to {host}, which is their own machine"
            yield Finding(CHECK, PROBLEM, text, "set advertised_host in its chronik.toml to a name that clients can resolve")


def _shared(places: set[Place]) -> Iterator[Finding]:
    """Needs no login, and also finds a load balancer that happens to choose the right broker."""
    for _, (first, *others) in groupby(sorted(places), lambda place: place[:2]):
        for place in others:
            yield place.finding(PROBLEM, f"and so is node {first.node_id}")


def _visit_all(places: set[Place], visit: Callable[[Place], Visit]) -> Iterator[Finding]:
    """First the registered addresses, then all others that brokers give to clients."""
    running = {place.node_id for place in places}
    with ThreadPoolExecutor(CONNECTIONS_MAX) as threads:
        visits = list(threads.map(visit, sorted(places)))
        told = {place for one in visits for place in one.told if place.node_id in running}
        visits += threads.map(visit, sorted(told - places))
    wrong = [one.wrong for one in visits if one.wrong is not None]
    yield from wrong or [Finding(CHECK, OK, f"the right broker answers at {len(visits)} of {len(visits)} advertised addresses", "")]


def _visit(cluster_id: str | None, access: Access, timeout_s: float, place: Place) -> Visit:
    try:
        with Connection(place.host, place.port, timeout_s, CLIENT_ID, access) as connection:
            metadata = connection.ask(MetadataRequest(topics=[]), MetadataResponse)
            if metadata.cluster_id != cluster_id:
                return Visit(place.finding(PROBLEM, "but a broker of another cluster answers there"))
            told = frozenset(Place(one.host, one.port, one.node_id) for one in metadata.brokers)
            return Visit(_check_identity(connection, place, {one.node_id for one in (place, *told)}), told)
    except ssl.SSLCertVerificationError as error:
        remedy = "check --tls-ca; add that host to the node's certificate, or set advertised_host to a name in it"
        return Visit(place.finding(PROBLEM, f"but the certificate there is refused: {error.verify_message}", remedy))
    except RefusedError as error:
        return Visit(place.finding(WARNING, f"where it was not checked who answers: {error}", "check --user and its password"))
    except (OSError, UnicodeError, ClientError) as error:
        return Visit(place.finding(PROBLEM, f"but no broker answers there: {error}"))


def _check_identity(connection: Connection, place: Place, brokers: set[int]) -> Finding | None:
    """No response names its sender, but a broker describes only its own settings."""
    resources = [DescribeConfigsResource(resource_type=_BROKER_RESOURCE, resource_name=str(one), configuration_keys=["broker.id"]) for one in brokers]
    results = connection.ask(DescribeConfigsRequest(resources=resources), DescribeConfigsResponse).results
    if any(one.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED for one in results):
        return place.finding(WARNING, "where ACLs hide which broker answers", "repeat with a --user that may describe the settings of the cluster")
    described = {one.resource_name for one in results if not one.error_code}
    if str(place.node_id) in described:
        return None
    other = next((f"node {one}" for one in brokers if str(one) in described), "another node")
    return place.finding(PROBLEM, f"but {other} answers there")
