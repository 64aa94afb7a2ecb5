"""The addresses under which clients find the brokers.

A broker without a host of its own is named by the host of its Raft address. Only if all such brokers run on the answering machine, a client gets the
host that it has used. So every node of a cluster gives the same answer: clients reconnect whenever the address of a broker changes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from broker.config import ListenerConfig, NodeConfig
from broker.metadata.image import BrokerImage
from broker.metadata.records import AdvertisedListener
from chronik._base.address import host_of, ip_of, is_loopback, is_wildcard, join_address


class HttpUrls(NamedTuple):
    """The HTTP ports of a node, such as "https://:8080"; "" for one that it lacks. Anybody may ask, so a host is named only if it is loopback."""

    admin: str
    registry: str


def own_http_urls(config: NodeConfig) -> HttpUrls:
    """Return the ports of the node, also for a worker, whose own admin port is seldom reachable from outside."""
    admin = config.admin
    admin_port, registry_port = admin.node_ports or (admin.port, admin.registry_port)
    scheme = "http" if admin.tls is None else "https"

    def url(host: str, port: int) -> str:
        return f"{scheme}://{join_address(host if is_loopback(host) else '', port)}" if port else ""

    return HttpUrls(url(admin.host, admin_port), url(admin.services_host or admin.host, registry_port))


def own_address(config: NodeConfig) -> tuple[str, int]:
    """Host and port that a broker registers. The host is "" if the default is right."""
    return _address(config, config.open_listeners[0])


def own_listeners(config: NodeConfig) -> tuple[AdvertisedListener, ...]:
    named = (one for one in config.open_listeners if one.name)
    return tuple(AdvertisedListener(one.name, *_address(config, one), bool(one.plain_users or one.principal_rules or one.issuer)) for one in named)


def _address(config: NodeConfig, listener: ListenerConfig) -> tuple[str, int]:
    return listener.advertised_host or _separate_host(config, listener), listener.advertised_port or listener.port


def seen_through(via: ListenerConfig, brokers: Mapping[int, BrokerImage]) -> Mapping[int, BrokerImage]:
    """The brokers that have a listener with the name of `via`, each with its host and port.

    The port of a broker without named listeners corresponds to the first listener of the others, so that a cluster can change node by node.
    """
    if not via.name:
        return brokers
    found = {}
    for number, broker in brokers.items():
        if same := next((one for one in broker.listeners if one.name == via.name), None):
            found[number] = replace(broker, host=same.host, port=same.port)
        elif not broker.listeners and via.position == 0:
            found[number] = broker
    return found


def _separate_host(config: NodeConfig, listener: ListenerConfig) -> str:
    """The host of a Kafka listener that may not be reachable at the Raft host. With TLS only a name: certificates seldom list IP addresses."""
    host = listener.host
    if not config.cluster_enabled or is_wildcard(host) or host in (config.raft_host, host_of(config.advertised_raft_address)):
        return ""
    return "" if listener.tls is not None and ip_of(host) is not None else host


class ClientHosts:
    """Hosts of `brokers`, as broker `node_id` reports them."""

    __slots__ = ("_one_machine", "brokers")

    def __init__(self, brokers: Mapping[int, BrokerImage], node_id: int) -> None:
        self.brokers = brokers
        machines = {host_of(one.raft_address) for one in brokers.values() if not one.host or one.node_id == node_id}
        self._one_machine = node_id in brokers and len(machines) == 1

    def of(self, broker: BrokerImage, used: str) -> str:
        """`used`: the host to which the client has connected."""
        if broker.host or self._one_machine:
            return broker.host or used
        host = host_of(broker.raft_address)
        only_from_here = is_wildcard(host) or (is_loopback(host) and not is_loopback(used))
        return used if only_from_here else host
