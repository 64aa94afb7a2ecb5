"""Finds the admin port and the schema registry through the brokers that a user has named (docs/adr/0133-one-cluster-one-backoff.md).

Each broker gives the ports of its own node, without a login. They are tried on the host that the user has named, so a credential goes to no other
machine, and the name fits the node's certificate. `identity.py` checks that a port belongs to the broker's cluster.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from http.client import HTTPConnection
from queue import Empty, SimpleQueue
from typing import Any, NamedTuple

from chronik._base.address import is_loopback, join_address
from chronik._base.tls import tls_context
from chronik._formats.registry import RegistryClient
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.connection.race import HEAD_START_S
from chronik._kafka.client.errors import Cause, ClientError, NoBrokerError
from chronik._kafka.client.settings.addresses import addresses_of
from chronik._kafka.client.settings.cluster import ClusterSettings
from chronik._kafka.client.settings.errors import SettingError
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from chronik._values.address import Address, read_address
from cli.ctl.advice import ADVICE
from cli.ctl.exits import CommandError, Exit, explained, reading, usage
from cli.ctl.identity import Place, connection_to

TAGGED_VERSION = 3
"""The first version of ApiVersions that has tagged fields."""


class Told(NamedTuple):
    """The answer of the broker at `broker`. Its texts are empty if it is not Chronik, or older than 0.8.0."""

    broker: Address
    fingerprint: str = ""
    admin_url: str = ""
    registry_url: str = ""
    has_tls: bool = False


class FoundRegistry(RegistryClient):
    """The client of a registry that the user has not named. Raises CommandError if the login would cross the network unencrypted."""

    def __init__(self, place: Place, timeout_s: float, access: Access) -> None:
        addresses = addresses_of(place.addresses, "registry")
        if access.login is not None:
            safe = [one for one in addresses if one.tls or is_loopback(one.host)]
            if not safe:
                raise usage(f"the schema registry has no TLS; to send it your login all the same, add --registry http://{addresses[0]}")
            addresses = safe
        super().__init__(addresses, "", timeout_s, access)
        self._fingerprint = place.fingerprint

    def _greet(self, address: Address) -> Address:
        with closing(self._connection(address)) as connection:
            connection.connect()
        return address

    def _connection(self, address: Address) -> HTTPConnection:
        tls = (self._tls or tls_context()) if address.tls else None
        return connection_to(address.host, address.port, self._timeout_s, tls, self._fingerprint)


def find_admin(settings: Mapping[str, Any], timeout_s: float) -> Place:
    """Return the admin ports of the named brokers that respond, in their order. Raises CommandError."""
    try:
        answers = _ask_all(settings, timeout_s)
    except ClientError as error:
        raise CommandError(Exit.UNREACHABLE, f"{error.advised(ADVICE)}. For a node that runs but serves no clients, use --admin HOST:PORT") from error
    place = _place([(one, one.admin_url) for one in answers])
    if place is None:
        why = "only Chronik does, from 0.8.0 on"
        raise usage(f"the broker at {answers[0].broker} does not name its admin port ({why}); add --admin HOST:PORT, or store that in the context")
    return place._replace(loses_tls=answers[0].has_tls and _is_clear_text_on_network(place))


def _is_clear_text_on_network(place: Place) -> bool:
    return any(not one.tls and not is_this_machine(one.host) for one in addresses_of(place.addresses, "admin"))


def find_registry(settings: Mapping[str, Any], timeout_s: float) -> Place | None:
    """Return the schema registries of the named brokers, or None if they name none. Raises CommandError."""
    with explained():
        return _place([(one, one.registry_url) for one in _ask_all(settings, timeout_s)])


def _place(urls: list[tuple[Told, str]]) -> Place | None:
    """Join the ports that have the cluster and the scheme of the first one."""
    with reading("the broker's answer"):
        ports = [(told, read_address(url, default_host=told.broker.host)) for told, url in urls if url and told.fingerprint]
    if not ports:
        return None
    first, first_port = ports[0]
    found = [
        f"{port.scheme}://{join_address(host, port.port)}"
        for told, port in ports
        if told.fingerprint == first.fingerprint and port.scheme == first_port.scheme
        for host in _hosts(told.broker.host, port.host)
    ]
    return Place(",".join(dict.fromkeys(found)), first.fingerprint)


def _hosts(named: str, bound: str) -> list[str]:
    """Return the hosts to try. A port that is bound to loopback is there only on the node's own machine."""
    is_only_on_loopback = bound != named and is_loopback(bound)
    return [named, bound] if is_only_on_loopback and is_this_machine(named) else [named]


def is_this_machine(host: str) -> bool:
    with suppress(OSError):
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(address)
        return True
    return False


def _ask_all(settings: Mapping[str, Any], timeout_s: float) -> list[Told]:
    """Ask all named brokers at once. After the first answer, the others get only a head start. Raises ClientError if none responds."""
    with explained():
        given = ClusterSettings.of(settings)
        brokers = addresses_of(given.servers, "servers")
        access = Access(None, given.tls())
        if access.tls is None and any(one.tls for one in brokers):
            raise SettingError("{servers} asks for TLS; add {tls_ca} with a file of trusted certificates, or {tls_ca} system")
    results: SimpleQueue[Told | Exception] = SimpleQueue()

    def ask(broker: Address) -> None:
        try:
            results.put(ask_broker(broker, access, timeout_s))
        except Exception as error:  # noqa: BLE001 - the waiting thread raises it
            results.put(error)

    for broker in brokers:
        threading.Thread(target=ask, args=(broker,), name="find-ports", daemon=True).start()
    return sorted(_collect(results, len(brokers)), key=lambda one: brokers.index(one.broker))


def _collect(results: SimpleQueue[Told | Exception], count: int) -> list[Told]:
    answers: list[Told] = []
    errors: list[ClientError] = []
    end_s = None
    with suppress(Empty):
        for _ in range(count):
            result = results.get(timeout=None if end_s is None else max(0, end_s - time.monotonic()))
            if isinstance(result, Told):
                answers.append(result)
                end_s = end_s or time.monotonic() + HEAD_START_S
            elif isinstance(result, ClientError):
                errors.append(result)
            else:
                raise result
    if answers:
        return answers
    cause = next((error.cause for error in errors if error.cause), Cause.NO_BROKER)
    raise NoBrokerError(f"no broker can be reached ({'; '.join(sorted(map(str, errors)))})", cause)


def ask_broker(broker: Address, access: Access, timeout_s: float) -> Told:
    """Return what one broker tells without a login. Raises ClientError."""
    request = ApiVersionsRequest(client_software_name="chronik", client_software_version="unknown", include_urls=True)
    try:
        connection = Connection(broker.host, broker.port, timeout_s, access=access)
    except OSError as error:
        raise ClientError(f"{broker}: {error.strerror or error}") from error
    with connection:
        if connection.version(request) < TAGGED_VERSION:
            return Told(broker)
        answer = connection.send(request, ApiVersionsResponse, TAGGED_VERSION)
    return Told(broker, answer.fingerprint, answer.admin_url, answer.registry_url, access.tls is not None)
