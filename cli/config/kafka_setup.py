"""With `kafka_setup`: derives the node's id, directory, seeds and Raft address from Kafka's settings. A key that is set keeps its value.

Refuses a protection between nodes, and an authorizer, that the node cannot enforce. The listeners for clients are not handled here.
"""

from __future__ import annotations

import socket
from functools import partial
from pathlib import Path

import msgspec

from broker.config import NetworkConfig
from broker.settings.broker import ACL_SETTINGS, AUTHORIZER
from broker.settings.endpoints import Endpoint, controller_names, items, parse_endpoints, protocol_of
from broker.settings.peers import HOST_CHECK, protection_between_nodes
from chronik._base.address import join_address
from chronik._kafka.security.key_stores import check_not_jceks
from chronik._values.address import read_address
from chronik._values.text import quoted
from cli.config.first_topics import first_topics
from cli.config.kafka_directories import check_nothing_is_left, take_log_dirs
from cli.config.keys import NODE_TLS_KEYS
from cli.config.logins import JaasFile
from cli.config.settings import Settings, cluster_enabled

_VOTERS, _BOOTSTRAP = "controller.quorum.voters", "controller.quorum.bootstrap.servers"
_AUTHORIZERS = (
    "",
    "StandardAuthorizer",
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "kafka.security.authorizer.AclAuthorizer",
    "kafka.security.auth.SimpleAclAuthorizer",
)
_WILDCARDS = ("", "0.0.0.0", "::")


def derive_keys(settings: Settings, default_data_dir: Path, jaas: JaasFile) -> None:
    if not settings.values["kafka_setup"]:  # a node must not begin to refuse clients because it was upgraded
        settings.only_in_kafka |= {name: settings.kafka.pop(name) for name in ACL_SETTINGS if name in settings.kafka}
        if not settings.inputs.data_dir:
            try:
                check_nothing_is_left(default_data_dir, default_data_dir, "a configuration without KAFKA_* variables or kafka_setup")
            except ValueError as error:
                settings.problems.append(str(error))
        return
    if settings.in_worker or settings.problems:
        return
    take_directory, take_cluster = partial(take_log_dirs, default=default_data_dir), partial(_take_cluster, jaas=jaas)
    for step in (_take_id, _take_advertised, take_directory, _check_authorizer, take_cluster, first_topics):
        try:
            step(settings)
        except ValueError as error:
            settings.problems.append(str(error))


def _take_id(settings: Settings) -> None:
    ids = {number: name for name in ("broker.id", "node.id") if (number := int(settings.kafka.get(name, -1))) >= 0}
    if len(ids) > 1:
        raise ValueError("node.id and broker.id differ, but both name this node; remove broker.id")
    for number, name in ids.items():
        settings.derive("cluster.node_id", number, name)


def _take_advertised(settings: Settings) -> None:
    """Before Kafka 3, two settings could stand in for `advertised.listeners`."""
    for name, key in (("advertised.host.name", "advertised_host"), ("advertised.port", "advertised_port")):
        if settings.only_in_kafka.get(name) and not settings.kafka.get("advertised.listeners") and not settings.given(key):
            settings.put(key, settings.only_in_kafka[name], name)
            settings.consumed.add(name)


def _check_authorizer(settings: Settings) -> None:
    name = settings.kafka.get(AUTHORIZER, "")
    if name not in _AUTHORIZERS:
        raise ValueError(f"{AUTHORIZER} is {quoted(name)}, whose rules cannot be enforced here; write StandardAuthorizer, and grant rights by ACLs")


def _take_cluster(settings: Settings, jaas: JaasFile) -> None:
    given = settings.kafka | settings.only_in_kafka
    if items(given.get("process.roles", "")) == ["controller"]:
        raise ValueError(
            "process.roles=controller is not possible, because every node is also a broker; leave this node out, "
            f"and name the brokers in {_VOTERS} (docs/guides/kafka-setup.md)"
        )
    if voters := items(given.get(_VOTERS, "")):
        settings.derive("cluster.seed_nodes", voters, _VOTERS)
    bound, advertised = parse_endpoints(given, "listeners"), parse_endpoints(given, "advertised.listeners")
    controller = next(iter(controller_names(given)), "")
    own = bound.get(controller)
    if not settings.given("cluster.seed_nodes"):
        voters = _take_bootstrap_servers(settings, own, advertised.get(controller), [*bound.values(), *advertised.values()])
    seed = next((text.partition("@")[2] for text in settings.inputs.seed_nodes if _is_own(settings, text)), "")
    between = (given.get("inter.broker.listener.name") or given.get("security.inter.broker.protocol") or "PLAINTEXT").upper()
    if own is not None:
        settings.derive("cluster.node_addr", join_address(own.host or "0.0.0.0", own.port), "listeners")
    elif seed and voters and not settings.given("cluster.node_addr"):
        settings.derive("cluster.node_addr", f"0.0.0.0:{seed.rpartition(':')[2]}", _VOTERS)
    named = advertised.get(controller) or (advertised.get(between) if voters and (own is None or own.host in _WILDCARDS) else None)
    if not seed and named is not None and named.host not in _WILDCARDS:
        port = named.port if named.name == controller else read_address(settings.inputs.node_addr, default_host="0.0.0.0").port
        settings.derive("cluster.advertised_node_addr", join_address(named.host, port), "advertised.listeners")
    _take_protection(settings, jaas, [name for name in (controller, between) if name and protocol_of(given, name) != "PLAINTEXT"])


def _is_own(settings: Settings, seed: str) -> bool:
    return seed.partition("@")[0] == str(settings.inputs.node_id)


def _take_bootstrap_servers(settings: Settings, own: Endpoint | None, advertised: Endpoint | None, endpoints: list[Endpoint]) -> list[str]:
    """Return the seeds of a dynamic quorum. Their ids are not known, except this node's. A node without seeds creates a cluster."""
    servers = list(dict.fromkeys(items(settings.only_in_kafka.get(_BOOTSTRAP, ""))))
    if advertised is not None and advertised.host not in (*_WILDCARDS, "localhost", "127.0.0.1", "::1"):
        endpoints = [one for one in endpoints if one.name == advertised.name]  # all nodes may advertise one host to clients
    hosts = {endpoint.host for endpoint in endpoints}
    if own is not None and own.host in (*_WILDCARDS, "localhost", "127.0.0.1"):
        hosts |= {"localhost", "127.0.0.1", "::1", socket.gethostname()}
    addresses = {join_address(host, one.port) for host in hosts for one in endpoints if own is not None and one.name == own.name}
    if set(servers) <= addresses:
        if settings.only_in_kafka.get("zookeeper.connect"):
            advice = f"name the nodes with their ids, as in {_VOTERS}=1@node1:9093,2@node2:9093,3@node3:9093"
            settings.warnings.append(f"ZooKeeper is not used, so this node is a cluster OF ITS OWN; for one cluster of several, {advice}")
        return []
    # Nodes can share other hosts, such as that of a load balancer for clients.
    exact = [join_address(one.host, one.port) for one in (advertised, own) if one is not None and one.host not in _WILDCARDS]
    mine = next((address for address in exact if address in servers), "")
    seeds = [f"{settings.inputs.node_id if server == mine else '?'}@{server}" for server in servers]
    settings.put("cluster.seed_nodes", seeds, _BOOTSTRAP)
    return seeds


def _take_protection(settings: Settings, jaas: JaasFile, secured: list[str]) -> None:
    """The Raft port replaces both the controller listener and that between brokers."""
    if not secured or settings.text(NODE_TLS_KEYS[0]) or not cluster_enabled(settings):
        return
    given = settings.kafka | settings.only_in_kafka
    alone = not settings.given("cluster.enabled") and all(_is_own(settings, seed) for seed in settings.inputs.seed_nodes)
    try:
        tls, peers = protection_between_nodes(given, secured, partial(jaas.node_options, controller_names(given)))
        for path in (tls.cert_file, tls.ca_file) if tls is not None else ():
            check_not_jceks(path)
        network = NetworkConfig(tls=tls, peers=peers)
        if alone and not network.needs_certificates and not network.logs_in:
            raise ValueError("they ask for neither a login nor a certificate; to open the port anyway, set cluster.enabled=true")
    except ValueError as error:
        why = f"listener {' or '.join(secured)} is secured, but its settings cannot protect the Raft port, which nodes use instead: {error}"
    else:
        if tls is not None:
            settings.put("workers.node_tls", msgspec.json.encode(tls).decode(), f"listener {secured[0]}")
            settings.consumed |= {name for name in given if name.endswith(HOST_CHECK)}
        settings.peers = peers
        if network.logs_in:
            settings.consumed |= {"sasl.mechanism.controller.protocol", "sasl.mechanism.inter.broker.protocol"}
        return
    if not alone:
        raise ValueError(f"{why}; change that, or set {', '.join(NODE_TLS_KEYS)} (docs/guides/kafka-setup.md)")
    settings.put("cluster.enabled", False, f"listener {secured[0]}")
    settings.warnings.append(f"the Raft port stays closed, and no other node can join: {why}")
