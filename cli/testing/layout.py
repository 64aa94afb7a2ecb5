"""Turns the options of a test into the ports and the configuration of each node. A setting acts, is refused, or gets a warning."""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from broker.config import PORT_MAX, ListenerConfig
from broker.settings.broker import AUTHORIZER
from broker.settings.endpoints import PROTOCOL_MAP, Endpoint, items, parse_endpoints
from chronik._base.address import join_address
from cli.config import ConfigError, Settings, load, node_config
from cli.config.kafka_settings import protection_warnings
from cli.config.listeners import acts
from cli.exits import StartError, check_port
from cli.hosts import LOOPBACK, Hosts, read_hosts
from cli.testing.certificates import Certificates
from cli.testing.ports import Reservation
from wal import system

QUICK = {
    "group.initial.rebalance.delay.ms": "0",
    "group.consumer.assignment.interval.ms": "0",
    "group.consumer.heartbeat.interval.ms": "200",
    "group.share.heartbeat.interval.ms": "200",
    "group.share.min.record.lock.duration.ms": "1000",
    "group.streams.assignment.interval.ms": "0",
    "group.streams.heartbeat.interval.ms": "1000",
    "group.streams.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
}
"""Kafka settings for a faster start: no wait for more members of a new group, fast rebalances, and few partitions for internal topics."""
REFUSED = {
    **dict.fromkeys(("log.dir", "log.dirs"), "its data is in a temporary directory, which is removed at the end"),
    **dict.fromkeys(
        ("controller.quorum.voters", "controller.quorum.bootstrap.servers", "controller.listener.names", "zookeeper.connect"),
        "it connects its nodes itself, on loopback; choose their number with nodes=",
    ),
}
"""Settings that a test cluster decides itself, with the reason."""
IDS = ("node.id", "broker.id")
WITH_PORTS = ("listeners", "advertised.listeners", "advertised.port")
BETWEEN_NODES = ("inter.broker.listener.name", "security.inter.broker.protocol")
MUTUAL = "mutual"
PORTS_EACH = 5
_LISTENER = re.compile(r"(?P<name>[\w-]+)://(?P<host>.*):(?P<port>[0-9]+)")
_PLAIN_USES_USERS = "PLAIN accepts the users of `chronik user`"
"""The end of a warning about something that `users=` intends."""


@dataclass(frozen=True, slots=True)
class Options:
    """The arguments of `chronik.testing.Cluster`."""

    nodes: int = 1
    settings: Mapping[str, str] = field(default_factory=dict)
    users: Mapping[str, str] = field(default_factory=dict)
    acls: bool = False
    tls: bool | str = False
    port: int | None = None
    host: str = LOOPBACK
    advertised_host: str | None = None


@dataclass(frozen=True, slots=True)
class NodeLayout:
    """`flags`, `settings`: for `cli.config.load`. `listener`: the first one. `own_port`: see `own_port`."""

    node_id: int
    directory: Path
    flags: Mapping[str, Any]
    settings: Mapping[str, str]
    listener: ListenerConfig
    own_port: int
    registry_url: str
    rest_proxy_url: str

    @property
    def kafka_address(self) -> str:
        return Hosts(self.listener.host).address(self.listener.port)


class Layout:
    """Holds the ports of a cluster until `close`. `token` admits the helper to all nodes. `warnings`: about settings that do not act as written."""

    def __init__(self, options: Options, directory: Path) -> None:
        """Raises ConfigError or OSError."""
        if problems := list(_conflicts(options)):
            raise ConfigError(problems)
        self.options = options
        self.token = secrets.token_hex(32)
        self.warnings: list[str] = []
        self._directory = directory
        self._hosts = read_hosts(options.host, options.advertised_host, ("host", "advertised_host"))
        self.certificates = Certificates(directory / "certificates", self._host_names()) if options.tls else None
        fixed = range(options.port, options.port + options.nodes) if options.port else range(0)
        self._reserved = Reservation(PORTS_EACH * options.nodes + len(fixed) + len(items(options.settings.get("listeners", ""))))
        self._free = [port for port in self._reserved.ports if port not in fixed]
        self._raft = {node_id: f"{LOOPBACK}:{self._free.pop()}" for node_id in range(1, options.nodes + 1)}
        try:
            self.nodes = [self._node(node_id, fixed[node_id - 1] if fixed else self._free.pop()) for node_id in self._raft]
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._reserved.close()

    def _host_names(self) -> list[str]:
        named = (match["host"].strip("[]") for name in WITH_PORTS for match in _entries(self.options.settings.get(name, "")))
        return [self._hosts.bound, self._hosts.advertised, *named]

    def _node(self, node_id: int, kafka_port: int) -> NodeLayout:
        directory = self._directory / f"node-{node_id}"
        settings = self._settings(kafka_port)
        flags = self._flags(node_id, directory)
        if "listeners" in settings:
            del flags["kafka_host"]  # it would replace their hosts
        else:
            flags["kafka_port"] = kafka_port
        loaded = load(flags, {}, None, settings)
        _check_protection(loaded)
        self._keep_warnings(loaded)
        listeners = node_config(loaded).listeners
        for one in listeners:
            _check_free(one, "listeners" if "listeners" in self.options.settings else "port= and host=")
        scheme = "https" if self.options.tls else "http"
        registry_url, rest_proxy_url = (f"{scheme}://{self._hosts.address(flags[key])}" for key in ("schema_registry_port", "rest_proxy_port"))
        return NodeLayout(node_id, directory, flags, settings, listeners[0], flags["admin_port"], registry_url, rest_proxy_url)

    def _flags(self, node_id: int, directory: Path) -> dict[str, Any]:
        flags: dict[str, Any] = {
            **self._hosts.node_keys(),
            "kafka_setup": True,
            "cluster.node_id": node_id,
            "admin_port": self._free.pop(),
            "admin.token": self.token,
            "admin.trust_loopback": True,  # tests do not know the token, and may administer through the REST proxy
            "schema_registry_port": self._free.pop(),
            "rest_proxy_port": self._free.pop(),
            "data_dir": str(directory / "data"),
            "remote.url": system.file_url(self._directory / "bucket"),
        }
        if self.options.nodes > 1:
            flags["cluster.node_addr"] = self._raft[node_id]
            flags["cluster.seed_nodes"] = ",".join(f"{other}@{address}" for other, address in self._raft.items())
            flags["cluster.raft.peer_wait_ms"] = 0  # tests stop all nodes and start only some, and their disks do not go back
        if self.certificates is not None:
            flags["kafka_tls.cert_file"] = flags["admin.tls_cert_file"] = str(self.certificates.node_file)
            if self.options.tls == MUTUAL:
                flags["kafka_tls.client_ca_file"] = flags["admin.tls_client_ca_file"] = str(self.certificates.ca_file)
        return flags

    def _settings(self, kafka_port: int) -> dict[str, str]:
        options = self.options
        settings = dict(QUICK)
        if options.users:
            settings["sasl.enabled.mechanisms"] = "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN"
        if options.tls == MUTUAL:
            settings["ssl.principal.mapping.rules"] = "RULE:^CN=(.*)$/$1/"
        if options.acls:
            settings[AUTHORIZER] = "StandardAuthorizer"
        settings |= options.settings
        if listeners := self._listeners(kafka_port):
            settings["listeners"] = ",".join(listeners)
        if options.nodes > 1 and PROTOCOL_MAP in settings and not any(name in settings for name in BETWEEN_NODES):
            settings[PROTOCOL_MAP] += ",BETWEEN_NODES:PLAINTEXT"  # otherwise the protection of clients would be demanded of Raft, too
            settings["inter.broker.listener.name"] = "BETWEEN_NODES"
        return settings

    def _listeners(self, kafka_port: int) -> list[str]:
        """The entries of Kafka's `listeners`; none for a plain port."""
        options = self.options
        given = options.settings
        if given.get("listeners"):
            return [self._completed(entry) for entry in items(given["listeners"])]
        if advertised := _advertised(given):
            ports = [options.port or advertised[0].port, *(one.port for one in advertised[1:])]
            return [str(Endpoint(one.name, self._hosts.bound, port)) for one, port in zip(advertised, ports, strict=True)]
        if options.users or options.tls or PROTOCOL_MAP in given:
            protocol = ("SASL_" if options.users else "") + ("SSL" if options.tls else "PLAINTEXT")
            return [str(Endpoint(protocol, self._hosts.bound, kafka_port))]
        return []

    def _completed(self, entry: str) -> str:
        """Port 0 is any free one. A missing host is that of the cluster, so that no port is open to other machines unasked."""
        match = _LISTENER.fullmatch(entry)
        if match is None:
            return entry  # `load` refuses it
        port = int(match["port"]) or self._free.pop()
        return f"{match['name']}://{join_address(match['host'].strip('[]') or self._hosts.bound, port)}"

    def _keep_warnings(self, loaded: Settings) -> None:
        for text in loaded.warnings:
            intended = bool(self.options.users) and text.endswith(_PLAIN_USES_USERS)
            if not intended and text not in self.warnings:
                self.warnings.append(text)


def _entries(text: str) -> Iterator[re.Match[str]]:
    return filter(None, map(_LISTENER.fullmatch, items(text)))


def _advertised(given: Mapping[str, str]) -> list[Endpoint]:
    try:
        return list(parse_endpoints(given, "advertised.listeners").values())
    except ValueError as error:
        raise ConfigError([str(error)]) from None


def _conflicts(options: Options) -> Iterator[str]:
    """Why options cannot act."""
    given = options.settings
    for name in sorted(given.keys() & REFUSED.keys()):
        yield f"{name} cannot be set in a test cluster: {REFUSED[name]}"
    for name in IDS:
        if name in given and (options.nodes > 1 or given[name] != "1"):
            yield f"{name} cannot be set in a test cluster: its nodes have the ids from 1"
    for name in WITH_PORTS:
        if name in given and options.nodes > 1:
            yield f"{name} would give all {options.nodes} nodes the same port; use port=, host= and advertised_host="
    if options.port is not None and "listeners" in given:
        yield "port= and listeners both name the port; remove one of them"
    for name in ("advertised.listeners", "advertised.host.name"):
        if options.advertised_host is not None and name in given:
            yield f"advertised_host= and {name} both name the host; remove one of them"
    if options.acls and given.get(AUTHORIZER) == "":
        yield f"acls=True needs an authorizer, but {AUTHORIZER} is empty; remove one of them"
    highest = PORT_MAX - options.nodes + 1
    if options.port is not None and not 0 < options.port <= highest:
        yield f"port is {options.port}, but must be from 1 to {highest}; leave it out for any free one"


def _check_protection(loaded: Settings) -> None:
    """Raise ConfigError if settings ask for a protection that would be missing: its tests would pass without it."""
    problems = [one.why_closed for one in loaded.listeners if one.closed]
    if not loaded.listeners:
        unused = {name: text for name, text in (loaded.kafka | loaded.only_in_kafka).items() if not acts(loaded, name)}
        logins = bool(unused.get("sasl.enabled.mechanisms") or loaded.issuer)
        missing = protection_warnings(unused, tls=False, client_certificates=False, logins=logins)
        problems += [f"{text.partition(';')[0]}; use tls= or users=, or name a protocol in listeners" for text in missing]
    if problems:
        raise ConfigError(problems)


def _check_free(listener: ListenerConfig, option: str) -> None:
    try:
        check_port(listener.host, listener.port, option)
    except StartError as error:
        raise ConfigError([str(error)]) from None
