"""The addresses at which clients reach this node, for the overview of the console."""

from __future__ import annotations

from typing import NamedTuple

from broker.config import ListenerConfig
from broker.metadata.advertised import ClientHosts, seen_through
from broker.node.parts.base import NodeBase
from broker.settings.live import required_mechanisms, security_protocol
from chronik._base.address import is_wildcard


class ClientAddress(NamedTuple):
    """`host` "": the one under which the client knows this machine. `url`: set by the operator, in place of host and port."""

    service: str
    protocol: str
    host: str
    port: int
    mechanisms: tuple[str, ...] = ()
    url: str = ""


def client_addresses(base: NodeBase) -> list[ClientAddress]:
    admin = base.config.admin
    found = [_listener_address(base, via) for via in base.config.open_listeners]
    scheme = "http" if admin.tls is None else "https"
    bound = admin.services_host or admin.host
    host = found[0].host if is_wildcard(bound) else bound
    if admin.registry_port:
        found.append(ClientAddress("Schema registry", scheme, host, admin.registry_port))
    if admin.rest_proxy_port:
        found.append(ClientAddress("REST proxy", scheme, host, admin.rest_proxy_port, url=admin.rest_proxy_url))
    return found


def _listener_address(base: NodeBase, via: ListenerConfig) -> ClientAddress:
    image = base.image()
    brokers = seen_through(via, image.brokers)
    own = brokers.get(base.node_id)
    host = via.advertised_host if own is None else ClientHosts(brokers, base.node_id).of(own, used="")
    if not host and not is_wildcard(via.host):
        host = via.host
    port = via.advertised_port or via.shared_port or via.port
    mechanisms = required_mechanisms(via, base.settings, image.broker_configs, base.node_id)
    return ClientAddress(f"Kafka {via.name}".strip(), security_protocol(via, mechanisms), host, port, mechanisms)
