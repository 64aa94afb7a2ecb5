"""Warnings about ports that get around logins."""

from dataclasses import replace
from pathlib import Path

import pytest

from broker.config import AdminConfig, ListenerConfig, NetworkConfig, TlsConfig, single_node
from broker.metadata.image import MetadataImage
from broker.node.health.exposure import open_ports

LOGINS = {"sasl.enabled.mechanisms": ("PLAIN",)}


@pytest.mark.parametrize(
    ("settings", "changes", "port"),
    [
        ({}, {}, None),
        ({}, {"listeners": (ListenerConfig(tls=TlsConfig("node.pem")),)}, None),
        ({}, {"listeners": (ListenerConfig(tls=TlsConfig("node.pem", "", "clients.pem")),)}, "Raft port 9093"),
        (LOGINS, {}, "Raft port 9093"),
        (LOGINS, {"raft_host": "::1"}, None),
        (LOGINS, {"network": NetworkConfig(tls=TlsConfig("node.pem", "", "nodes.pem"))}, None),
        (LOGINS, {"cluster_enabled": False, "admin": AdminConfig(authentication=False)}, "admin port 8080"),
    ],
)
def test_open_ports_matter_when_clients_are_restricted(settings, changes, port):
    config = replace(single_node(Path("data")), **{"cluster_enabled": True, **changes})
    assert [port in text for text in open_ports(config, settings, MetadataImage())] == ([True] if port else [])
