"""Finds ports of this node that bypass the cluster's access control."""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Mapping

from broker.config import NodeConfig
from broker.metadata.image import MetadataImage
from broker.metadata.operations.acls import acls_are_enforced
from broker.settings.listeners import trusts_the_same

log = logging.getLogger("chronik_server")


def restricts_clients(config: NodeConfig, settings: Mapping[str, object], image: MetadataImage) -> bool:
    """Whether Kafka clients need a login, a certificate or ACLs, on any listener."""
    guarded = any(one.closed or one.mechanisms or (one.tls is not None and one.tls.checks_clients) for one in config.listeners)
    return guarded or bool(settings.get("sasl.enabled.mechanisms")) or acls_are_enforced(image, config.kafka)


def open_ports(config: NodeConfig, settings: Mapping[str, object], image: MetadataImage) -> list[str]:
    """Warnings, each as "what; what to do"."""
    found: list[str] = []
    if config.cluster_enabled and config.network.tls_mode != "require":
        missing = "TLS" if config.network.tls is not None else "a login"
        found.append(
            f"the Raft port {config.raft_port} still accepts connections without {missing}, because cluster.network.tls_mode is "
            f"{config.network.tls_mode}; finish the steps in docs/operations/tls-between-nodes.md"
        )
    if not restricts_clients(config, settings, image):
        return found
    if config.cluster_enabled and not (config.network.needs_certificates or config.network.logs_in) and not _is_loopback(config.raft_host):
        found.append(
            f"Kafka clients are restricted, but whoever reaches the Raft port {config.raft_port} can join the cluster and read everything; "
            "allow it only from the other nodes, or set cluster.network.tls_cert_file (docs/guides/tls.md)"
        )
    doors = [*(one.tls for one in config.open_listeners), config.admin.tls]
    by_trust_alone = config.cluster_enabled and config.network.needs_certificates and config.network.peers is None
    if by_trust_alone and acls_are_enforced(image, config.kafka) and trusts_the_same(config.network.tls, doors):
        found.append("clients and nodes have the same authorities, so a client can join as a node; give the nodes their own (docs/guides/tls.md)")
    if not config.admin.authentication:
        found.append(
            f"Kafka clients are restricted, but whoever reaches the admin port {config.admin_port} can set every password; "
            "remove admin.authentication = false, and set admin.token"
        )
    return found


class PortWarnings:
    """Logs each warning of `open_ports` once."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def check(self, config: NodeConfig, settings: Mapping[str, object], image: MetadataImage) -> None:
        for text in open_ports(config, settings, image):
            if text not in self._logged:
                self._logged.add(text)
                log.warning("%s", text)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"
