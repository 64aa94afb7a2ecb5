"""Loads the configuration and builds the node's `NodeConfig`. Precedence: flags, CHRONIK_* environment, TOML, KAFKA_*, server.properties, defaults.

Records the origin of each value. Validates keys and the relations between them, and reports all problems at once. Accesses the disk only to read the
file and to see which paths exist.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Mapping
from contextlib import suppress
from itertools import combinations
from pathlib import Path
from typing import Any

from broker.config import WORKER_STRIDE, AdminConfig, NetworkConfig, NodeConfig, RaftConfig, Seed, StorageConfig, TlsConfig
from cli import protection
from cli.config_sources import take_environment, take_file
from cli.kafka_settings import protection_warnings, setting_warnings
from cli.kafka_setup import derive_keys
from cli.kafka_variables import kafka_variables, take_kafka_settings
from cli.keys import CEILINGS, KEYS, NODE_TLS_KEYS, SEGMENT_SIZE_UNIT, Kind
from cli.listeners import acts, read_listeners, short_form_tls
from cli.settings import ConfigError as ConfigError
from cli.settings import Settings as Settings
from cli.settings import cluster_enabled as cluster_enabled
from cli.settings import nearest as nearest
from client.values.address import Address, read_address
from client.values.path import read_path
from client.values.secret import read_token
from client.values.text import bare, quoted
from raft import address

DEFAULT_FILE = Path("/etc/chronik/chronik.toml")
SYSTEM_DATA_DIR = Path("/var/lib/chronik/data")
LOCAL_DATA_DIR = Path("chronik-data")

_SEED = re.compile(r"(?P<id>[0-9]{1,9})@(?P<address>.+)\Z")


def find_file(flag: str | None, env: Mapping[str, str]) -> Path | None:
    """The configuration file: --config, CHRONIK_CONFIG or the default path, if it exists. Raises ConfigError when a named file is missing."""
    named = flag or env.get("CHRONIK_CONFIG", "")
    if bare(named):
        origin = "--config" if flag else "CHRONIK_CONFIG"
        try:
            path = read_path(named)
        except ValueError as error:
            raise ConfigError([f"{origin} {error}"]) from None
        if not os.path.exists(path) and (os.access(path.parent, os.X_OK) or not os.path.exists(path.parent)):  # else reading it says why
            raise ConfigError([f"configuration file {path} ({origin}) does not exist; create it or leave {origin} out"])
        return path
    return DEFAULT_FILE if DEFAULT_FILE.is_file() else None


def load(flags: Mapping[str, Any], env: Mapping[str, str], path: Path | None, kafka_flags: Mapping[str, str] | None = None) -> Settings:
    """Load all values. `flags`: by key name, only those that were given. Raises ConfigError with all problems."""
    settings = Settings(file=path)
    if path is not None:
        take_file(settings, path)
    take_environment(settings, env)
    for name, raw in flags.items():
        settings.put(name, raw, "flag")
    for name, text in (kafka_flags or {}).items():
        settings.put_kafka(name, text, "flag")
    take_kafka_settings(settings, env, default_data_dir())
    derive_keys(settings, default_data_dir())
    if "workers.api_host" in settings.invalid:  # a node with one worker does not use it
        settings.warnings.append(f"{settings.invalid.pop('workers.api_host')}; it is ignored")
    settings.problems += settings.invalid.values()
    _read_paths(settings)
    _read_token(settings)
    _read_advertised_host(settings)
    read_listeners(settings, env)
    if not settings.problems:
        _check_relations(settings)
    if settings.problems:
        raise ConfigError(settings.problems)
    _keep_within_limits(settings)
    _warn_of_kafka_settings(settings, env)
    return settings


def _read_paths(settings: Settings) -> None:
    if settings.number("shared_port"):
        return  # the supervisor has read them
    if os.path.abspath(settings.text("cluster.storage.wal_dir")) == os.path.abspath(_data_dir(settings) / "wal"):
        settings.values["cluster.storage.wal_dir"] = ""  # it follows data_dir, however that is read
    for name, key in KEYS.items():
        if key.kind is Kind.PATH and (text := settings.text(name)):
            try:
                path = read_path(text)
            except ValueError as error:
                settings.problems.append(f"{name} {error} ({settings.origins[name]})")
                continue
            if path != Path(text):
                settings.values[name] = str(path)
            elif text.startswith(("~", "$")) or text != bare(text):
                settings.replace(name, text, f"is taken literally, because {str(path.absolute())!r} exists; stop the node before you move it")


def _read_token(settings: Settings) -> None:
    """A token that cannot be sent stays set: without one, more requests would be allowed."""
    text = settings.text("admin.token")
    try:
        settings.values["admin.token"] = read_token(text) or text
    except ValueError as error:
        settings.replace("admin.token", text, f"cannot be sent by any client: it {error}")


def _read_advertised_host(settings: Settings) -> None:
    """Split off a port and a scheme. A value that no client could connect to is ignored."""
    name = "advertised_host"
    if not settings.text(name):
        return
    try:
        found = read_address(settings.text(name), 0)
    except ValueError as error:
        settings.replace(name, "", f"is ignored: {error}")
        return
    settings.values[name] = found.host
    if found.wildcard:
        settings.replace(name, "", f"is ignored: {found.host} names no machine; write the host that clients connect to")
    if found.port and not settings.number("advertised_port"):
        own = found.port == settings.number("kafka_port")
        settings.put("advertised_port", 0 if own else found.port, settings.origins[name])
    elif found.port not in (0, settings.number("advertised_port")):
        settings.warnings.append(f"the port in {name} is ignored, because advertised_port is set")
    if found.tls or "sasl" in found.scheme:
        settings.warnings.append(f"{found.scheme.upper()}:// in {name} turns on neither TLS nor logins; see docs/guides/security.md")


def _keep_within_limits(settings: Settings) -> None:
    for name, most in CEILINGS.items():
        if settings.number(name) > most:
            settings.replace(name, most, f"is {settings.number(name)}, but acts as {most}, the most that other nodes receive")
    if settings.text("cluster.storage.wal_sync_mode") != "always":
        why = "= periodic has no effect: every record is fsynced, because a power failure would otherwise lose acknowledged records"
        settings.replace("cluster.storage.wal_sync_mode", "always", why)


def _warn_of_kafka_settings(settings: Settings, env: Mapping[str, str]) -> None:
    given = {name: text for name, text in (settings.kafka | settings.only_in_kafka).items() if not acts(settings, name)}
    settings.warnings += setting_warnings(given, settings.values["kafka_setup"] is True)
    if settings.listeners:
        return  # each has the protection that its protocol names
    settings.warnings += protection_warnings(
        given | {name: bare(env[variable]) for variable, name in kafka_variables(env).items()},
        tls=bool(settings.text("kafka_tls.cert_file")),
        client_certificates=bool(settings.text("kafka_tls.client_ca_file")),
        logins=bool(given.get("sasl.enabled.mechanisms") or settings.issuer),
    )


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
    """One entry of seed_nodes, "1@node1:9093". Raises ValueError."""
    found = _SEED.match(text)
    if found is None:
        if "@" not in text:
            raise ValueError(f"seed_nodes entry '{text}' has no node id; write '1@{text}'")
        raise ValueError(f"seed_nodes entry '{text}' has no numeric node id; write it as '1@node1:9093'")
    node_id = int(found["id"])
    if not 0 <= node_id <= 65_535:
        raise ValueError(f"seed_nodes entry '{text}' has node id {node_id}, but ids are from 0 to 65535")
    host, port = split_address(found["address"], "seed_nodes entry")
    return Seed(node_id, str(Address(host, port)))


def _seeds(settings: Settings) -> tuple[Seed, ...]:
    raw = settings.values["cluster.seed_nodes"]
    return tuple(parse_seed(text) for text in (raw if isinstance(raw, tuple) else ()))


def _check_relations(settings: Settings) -> None:
    problems = settings.problems
    election, beat = settings.number("cluster.raft.election_timeout_ms"), settings.number("cluster.raft.heartbeat_interval_ms")
    if beat * 10 > election:
        problems.append(
            f"cluster.raft.heartbeat_interval_ms ({beat}) must be at most a tenth of cluster.raft.election_timeout_ms ({election}); "
            f"write at most {election // 10}, or an election_timeout_ms of at least {beat * 10}"
        )
    if 0 < (longest := settings.number("cluster.raft.election_timeout_max_ms")) < election * 6 // 5:
        problems.append(f"cluster.raft.election_timeout_max_ms ({longest}) would let nodes campaign together; write at least {election * 6 // 5}")
    if not settings.values["cluster.raft.pre_vote"]:
        problems.append("cluster.raft.pre_vote cannot be false: a node that returns would end the terms of all working leaders; remove the key")
    message, chunk = settings.number("cluster.network.max_message_size"), settings.number("cluster.raft.max_snapshot_chunk_size")
    if message <= chunk:
        problems.append(f"cluster.network.max_message_size ({message}) must be more than cluster.raft.max_snapshot_chunk_size ({chunk})")
    segment = settings.number("cluster.storage.wal_segment_size")
    if segment % SEGMENT_SIZE_UNIT:
        nearest_size = segment - segment % SEGMENT_SIZE_UNIT
        problems.append(f"cluster.storage.wal_segment_size ({segment}) must be a multiple of {SEGMENT_SIZE_UNIT}; write {nearest_size}")
    _check_wal_dir(settings)
    protection.check(settings)
    problems.extend(
        f"kafka_tls.{name} is set, but the Kafka port has no TLS; set kafka_tls.cert_file, or remove it"
        for name in ("key_file", "client_ca_file")
        if settings.text(f"kafka_tls.{name}") and not settings.text("kafka_tls.cert_file")
    )
    try:
        _, raft_port = split_address(settings.text("cluster.node_addr"), "cluster.node_addr")
        if settings.text("cluster.advertised_node_addr"):
            split_address(settings.text("cluster.advertised_node_addr"), "cluster.advertised_node_addr")
    except ValueError as error:
        problems.append(str(error))
        return
    ports = {f"the port of listener {one.name}": one.port for one in settings.listeners} or {"kafka_port": settings.number("kafka_port")}
    ports["admin_port"] = settings.number("admin_port")
    if settings.number("schema_registry_port"):
        ports["schema_registry_port"] = settings.number("schema_registry_port")
    if not settings.listeners or cluster_enabled(settings):
        ports["the port of cluster.node_addr"] = raft_port
    for first, second in combinations(ports, 2):
        if ports[first] == ports[second]:
            problems.append(f"{first} and {second} are both {ports[first]}; give each listener its own port")
    try:
        ids = [seed.node_id for seed in _seeds(settings)]
    except ValueError as error:
        problems.append(str(error))
        return
    problems.extend(f"seed_nodes names node id {node_id} more than once; ids are unique" for node_id in sorted({i for i in ids if ids.count(i) > 1}))
    missing = [name for name in NODE_TLS_KEYS if not settings.text(name)]
    if 0 < len(missing) < len(NODE_TLS_KEYS):
        problems.append(f"TLS between nodes needs {' and '.join(missing)}, too")


def _check_wal_dir(settings: Settings) -> None:
    """Refuse a log directory outside the data directory, which is not implemented."""
    given, expected = settings.text("cluster.storage.wal_dir"), _data_dir(settings) / "wal"
    if given and Path(given).absolute() != expected:
        settings.problems.append(f"cluster.storage.wal_dir is {given}, but the log is always in {expected}; to use another disk, move data_dir there")


def _data_dir(settings: Settings) -> Path:
    return Path(settings.text("data_dir") or default_data_dir()).absolute()


def default_data_dir() -> Path:
    """/var/lib/chronik/data if it is writable or can be created, else ./chronik-data."""
    for place in (SYSTEM_DATA_DIR, SYSTEM_DATA_DIR.parent):
        if place.is_dir():
            return SYSTEM_DATA_DIR if os.access(place, os.W_OK | os.X_OK) else LOCAL_DATA_DIR
    return LOCAL_DATA_DIR


def _advertised_raft_address(settings: Settings, seeds: tuple[Seed, ...], host: str, port: int) -> str:
    """Address that peers connect to: the configured one, this node's entry in the seeds, the bound address, or the host name."""
    if settings.text("cluster.advertised_node_addr"):
        return str(Address(*split_address(settings.text("cluster.advertised_node_addr"), "cluster.advertised_node_addr")))
    own = next((seed.address for seed in seeds if seed.node_id == settings.number("cluster.node_id")), "")
    if own:
        return own
    if host in ("0.0.0.0", "::"):
        host = settings.text("advertised_host") or socket.gethostname()
    return str(Address(host, port))


def _raft_config(settings: Settings) -> RaftConfig:
    election_ms = settings.number("cluster.raft.election_timeout_ms")
    return RaftConfig(
        election_timeout_ms=election_ms,
        election_timeout_ms_max=settings.number("cluster.raft.election_timeout_max_ms") or election_ms * 3 // 2,
        commit_batch_timeout_ms=settings.number("cluster.raft.commit_batch_timeout_ms"),
        max_pending_entries=settings.number("cluster.raft.max_pending_entries"),
        max_pending_bytes=settings.number("cluster.raft.max_pending_bytes"),
        heartbeat_interval_ms=settings.number("cluster.raft.heartbeat_interval_ms"),
        max_payload_entries=settings.number("cluster.raft.max_payload_entries"),
        enable_pipeline=settings.values["cluster.raft.enable_pipeline"] is True,
        max_in_flight=settings.number("cluster.raft.max_in_flight"),
        snapshot_log_size_threshold=settings.number("cluster.raft.snapshot_log_size_threshold"),
        log_compaction_threshold=settings.number("cluster.raft.log_compaction_threshold"),
        max_snapshot_chunk_size_bytes=settings.number("cluster.raft.max_snapshot_chunk_size"),
    )


def node_config(settings: Settings) -> NodeConfig:
    """Build the node's configuration from `settings`, which `load` has validated."""
    data_dir = _data_dir(settings)
    wal_dir, snapshot_dir = settings.text("cluster.storage.wal_dir"), settings.text("cluster.storage.snapshot_dir")
    raft_host, raft_port = split_address(settings.text("cluster.node_addr"), "cluster.node_addr")
    seeds = _seeds(settings)
    network_section = settings.given("cluster.network.install_snapshot_timeout_secs") or not settings.given(
        "cluster.raft.install_snapshot_timeout_secs"
    )
    enabled = cluster_enabled(settings)
    cert_file = settings.text("kafka_tls.cert_file")
    encrypted = next((one.tls is not None for one in settings.listeners if not one.closed), bool(cert_file))
    live_ca_file = settings.text("kafka_tls.live_ca_file")
    return NodeConfig(
        node_id=settings.number("cluster.node_id") + WORKER_STRIDE * settings.number("cluster.worker"),
        data_dir=data_dir,
        storage=StorageConfig(
            wal_dir=Path(wal_dir).absolute() if wal_dir else data_dir / "wal",
            snapshot_dir=Path(snapshot_dir).absolute() if snapshot_dir else data_dir / "snapshots",
            profile=settings.text("cluster.storage.wal_profile"),
            segment_size_bytes=settings.number("cluster.storage.wal_segment_size"),
            snapshot_compression=settings.text("cluster.storage.snapshot_compression"),
            scrub_bytes_per_second=settings.number("cluster.storage.scrub_bytes_per_second"),
            scrub_interval_s=settings.number("cluster.storage.scrub_interval_secs"),
            snapshots_kept=settings.number("cluster.storage.snapshot_retention"),
            commit_batch_entries=settings.number("cluster.raft.commit_batch_size"),
            log_cache_bytes=settings.number("cluster.storage.log_cache_size"),
            write_once_bytes=settings.number("cluster.storage.write_once_size"),
        ),
        kafka_host=settings.text("kafka_host"),
        kafka_port=settings.number("kafka_port"),
        shared_port=settings.number("shared_port"),
        kafka_tls=short_form_tls(settings),
        listeners=settings.listeners,
        issuer=settings.issuer,
        admin=AdminConfig(
            host=settings.text("admin_host"),
            port=settings.number("admin_port"),
            registry_port=settings.number("schema_registry_port"),
            token=settings.text("admin.token"),
            authentication=settings.values["admin.authentication"] is True,
            trust_loopback=settings.values["admin.trust_loopback"] is True,
            kafka_exporter_metrics=settings.values["admin.kafka_exporter_metrics"] is True,
            socket=Path(settings.text("admin.socket")) if settings.text("admin.socket") else None,
            live_tls=TlsConfig(cert_file, settings.text("kafka_tls.key_file"), live_ca_file) if encrypted and live_ca_file else None,
            tls=protection.admin_tls(settings),
            nodes_ca_file=settings.text("admin.tls_ca_file") or settings.text("cluster.network.tls_ca_file"),
            principal_rules=protection.principal_rules(settings),
            console=settings.text("admin.console"),
            logins=protection.admits_users(settings, short_form_tls(settings)),
            protect_reading=settings.values["admin.protect_reading"] is True,
        ),
        raft_host=raft_host,
        raft_port=raft_port,
        advertised_host=settings.text("advertised_host"),
        advertised_port=settings.number("advertised_port"),
        advertised_raft_address=_advertised_raft_address(settings, seeds, raft_host, raft_port),
        cluster_enabled=enabled,
        seeds=seeds if enabled else (),
        raft=_raft_config(settings),
        network=NetworkConfig(
            max_message_size_bytes=settings.number("cluster.network.max_message_size"),
            connect_timeout_ms=settings.number("cluster.network.connect_timeout_ms"),
            request_timeout_ms=settings.number("cluster.network.request_timeout_ms"),
            install_snapshot_timeout_s=settings.number(f"cluster.{'network' if network_section else 'raft'}.install_snapshot_timeout_secs"),
            keepalive_interval_ms=settings.number("cluster.network.keepalive_interval_ms"),
            keepalive_timeout_ms=settings.number("cluster.network.keepalive_timeout_ms"),
            report_interval_ms=settings.number("cluster.network.report_interval_ms"),
            tls=protection.node_tls(settings),
            tls_mode=settings.text("cluster.network.tls_mode"),
        ),
        kafka=dict(settings.kafka),
        audit=protection.audit_config(settings),
        cpu_profile=settings.values["cpu_profile"] is True,
    )
