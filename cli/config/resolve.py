"""Resolves checked settings into the `NodeConfig`. A key that needs no translation does not appear here."""

from __future__ import annotations

import os
import re
import socket
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import msgspec

from broker.config import (
    WORKER_STRIDE,
    AdminConfig,
    ListenerConfig,
    NodeConfig,
    Seed,
    StorageConfig,
    TlsConfig,
)
from broker.io.audit import STANDARD_OUTPUT
from chronik._base import address
from chronik._base.address import is_loopback, is_wildcard
from chronik._kafka.security.credentials import OAUTHBEARER
from chronik._values.address import Address, read_address
from chronik._values.text import quoted
from cli.config.first_topics import first_topics
from cli.config.keys import NODE_TLS_KEYS
from cli.config.listeners import short_form_tls
from cli.config.settings import Settings, cluster_enabled
from cli.config.sources import DEFAULT_FILE

KAFKA_RULES = "ssl.principal.mapping.rules"
SYSTEM_DATA_DIR = Path("/var/lib/chronik/data")
LOCAL_DATA_DIR = Path("chronik-data")

_SEED = re.compile(r"(?P<id>[0-9]{1,9}|\?)@(?P<address>.+)\Z")


def as_given(settings: Settings) -> NodeConfig:
    """The node with its directories and the values of its own keys. Nothing else is resolved, so the settings may be unchecked."""
    directory = data_dir(settings)
    snapshots = Path(settings.text("cluster.storage.snapshot_dir") or directory / "snapshots").absolute()
    storage = settings.build(StorageConfig, directory / "wal", snapshots)
    return settings.build(NodeConfig, settings.inputs.node_id + WORKER_STRIDE * settings.inputs.worker, directory, storage)


def node_config(settings: Settings) -> NodeConfig:
    """Build the node's configuration from `settings`, which `load` has validated."""
    config, inputs, enabled = as_given(settings), settings.inputs, cluster_enabled(settings)
    raft_host, raft_port = split_address(inputs.node_addr, "cluster.node_addr")
    seeds = tuple(map(parse_seed, inputs.seed_nodes))
    timeouts = config.network if settings.given("cluster.network.install_snapshot_timeout_secs") else inputs
    short = ListenerConfig("", inputs.kafka_host, inputs.kafka_port, config.advertised_host, inputs.advertised_port, inputs.shared_port)
    short = replace(short, tls=short_form_tls(settings), mechanisms=(OAUTHBEARER,) if settings.issuer else (), issuer=settings.issuer)
    given = {name: value for name, value in settings.values.items() if settings.given(name)}
    from_file = tuple(name for name, origin in (settings.origins | settings.kafka_origins).items() if origin == str(settings.file))
    config = replace(
        config,
        listeners=settings.listeners or (short,),
        issuer=settings.issuer,
        raft_host=raft_host,
        raft_port=raft_port,
        advertised_raft_address=_advertised_raft_address(settings, seeds, raft_host, raft_port),
        cluster_enabled=enabled,
        seeds=seeds if enabled else (),
        raft=replace(config.raft, election_timeout_ms_max=inputs.election_timeout_ms_max or config.raft.election_timeout_ms * 3 // 2),
        network=replace(config.network, install_snapshot_timeout_s=timeouts.install_snapshot_timeout_s, tls=node_tls(settings), peers=settings.peers),
        kafka=dict(settings.kafka),
        first_topics=first_topics(settings),
        source=(settings.file_text, given, from_file) if settings.file == DEFAULT_FILE else None,
    )
    config = replace(config, admin=_admin(settings, config.admin, config.open_listeners))
    return as_worker(config, inputs.worker) if settings.in_worker else config


def as_worker(config: NodeConfig, number: int) -> NodeConfig:
    """Each worker has an audit log of its own, beside that of its supervisor."""
    stem, suffix = os.path.splitext(config.audit.file)
    audit = config.audit if config.audit.file in ("", STANDARD_OUTPUT) else replace(config.audit, file=f"{stem}-worker{number}{suffix}")
    return replace(config, worker=number, audit=audit)


def _admin(settings: Settings, admin: AdminConfig, listeners: tuple[ListenerConfig, ...]) -> AdminConfig:
    """By default, a password on the admin port is no way around the certificates or the addresses of the Kafka listeners."""
    inputs = settings.inputs
    hosts = [one.host for one in listeners if not (one.tls and one.tls.checks_clients)]
    reaches_kafka = any(is_wildcard(host) or host == admin.host or is_loopback(admin.host) for host in hosts)
    return replace(
        admin,
        logins=admin.logins if settings.given("admin.logins") or inputs.admin_client_ca_file else reaches_kafka,
        socket=Path(inputs.admin_socket) if inputs.admin_socket else None,
        live_tls=TlsConfig(inputs.cert_file, inputs.key_file, inputs.live_ca_file) if listeners[0].tls and inputs.live_ca_file else None,
        tls=TlsConfig(inputs.admin_cert_file, inputs.admin_key_file, inputs.admin_client_ca_file) if inputs.admin_cert_file else None,
        nodes_ca_file=inputs.admin_ca_file or inputs.node_ca_file,
        principal_rules=principal_rules(settings),
    )


def node_tls(settings: Settings) -> TlsConfig | None:
    if settings.text(NODE_TLS_KEYS[0]):
        return TlsConfig(*map(settings.text, NODE_TLS_KEYS))
    derived = settings.inputs.node_tls
    return msgspec.json.decode(derived, type=TlsConfig) if derived else None


def principal_rules(settings: Settings) -> str:
    return settings.inputs.principal_rules or settings.kafka.get(KAFKA_RULES) or "DEFAULT"


def split_address(text: str, what: str) -> tuple[str, int]:
    """(host, port) of the Raft address in the setting `what`. Raises ValueError with the reason."""
    try:
        found = read_address(text, default_host="0.0.0.0" if what == "cluster.node_addr" else "")
    except ValueError as error:
        with suppress(ValueError):  # a node runs with a seed that cannot be resolved, and logs it when it needs that seed
            host, port = address.split_address(text)
            if port:
                return host, port
        raise ValueError(f"{what} {error}") from None
    if found.tls:
        raise ValueError(f"{what} {quoted(text)} has a scheme, which does not turn on TLS; write host:port, and set {NODE_TLS_KEYS[0]}")
    return found.host, found.port


def parse_seed(text: str) -> Seed:
    """One entry of seed_nodes, "1@node1:9093" or "?@node1:9093". Raises ValueError."""
    found = _SEED.match(text)
    if found is None:
        if "@" not in text:
            raise ValueError(f"seed_nodes entry '{text}' has no node id; write '1@{text}'")
        raise ValueError(f"seed_nodes entry '{text}' has no numeric node id; write it as '1@node1:9093'")
    node_id = -1 if found["id"] == "?" else int(found["id"])
    if node_id > 65_535:
        raise ValueError(f"seed_nodes entry '{text}' has node id {node_id}, but ids are from 0 to 65535")
    host, port = split_address(found["address"], "seed_nodes entry")
    return Seed(node_id, str(Address(host, port)))


def data_dir(settings: Settings) -> Path:
    return Path(settings.inputs.data_dir or default_data_dir()).absolute()


def default_data_dir() -> Path:
    """/var/lib/chronik/data if it is writable or can be created, else ./chronik-data."""
    for place in (SYSTEM_DATA_DIR, SYSTEM_DATA_DIR.parent):
        if place.is_dir():
            return SYSTEM_DATA_DIR if os.access(place, os.W_OK | os.X_OK) else LOCAL_DATA_DIR
    return LOCAL_DATA_DIR


def _advertised_raft_address(settings: Settings, seeds: tuple[Seed, ...], host: str, port: int) -> str:
    """Address that peers connect to: the configured one, this node's entry in the seeds, the bound address, or the host name."""
    if settings.inputs.advertised_node_addr:
        return str(Address(*split_address(settings.inputs.advertised_node_addr, "cluster.advertised_node_addr")))
    own = next((seed.address for seed in seeds if seed.node_id == settings.inputs.node_id), "")
    if own:
        return own
    if host in ("0.0.0.0", "::"):
        host = settings.text("advertised_host") or socket.gethostname()
    return str(Address(host, port))
