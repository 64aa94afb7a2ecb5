"""Loads the configuration and builds the node's `NodeConfig`. Precedence: flags, CHRONIK_* environment, file, defaults.

Records the origin of each value. Validates keys and the relations between them, and reports all problems at once. Accesses the disk only to read the
file and to check whether the default data directory is usable.
"""

from __future__ import annotations

import difflib
import os
import re
import socket
import tomllib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from broker.config import WORKER_STRIDE, AdminConfig, NetworkConfig, NodeConfig, RaftConfig, Seed, StorageConfig, TlsConfig
from broker.errors import KafkaError
from broker.settings import BROKER_SETTINGS, validate_broker_config, without_effect
from broker.settings.broker import ACL_SETTINGS, KEEP_DELETED
from cli.keys import KEYS, NODE_TLS_KEYS, SECTIONS, SEGMENT_SIZE_UNIT, Value
from raft import address

DEFAULT_FILE = Path("/etc/chronik/chronik.toml")
SYSTEM_DATA_DIR = Path("/var/lib/chronik/data")
LOCAL_DATA_DIR = Path("chronik-data")

_ENV_PREFIX = "CHRONIK_"
_KAFKA_ENV_PREFIX = "CHRONIK_KAFKA__"
_OTHER_ENV = ("CHRONIK_CONFIG", "CHRONIK_ALLOCATOR", "CHRONIK_COMPILED", "CHRONIK_READY_FD", "CHRONIK_PARENT_PID", "CHRONIK_TEST_FAULTS")
_FILE_SIZE_MAX = 1024 * 1024
_SEED = re.compile(r"(?P<id>[0-9]{1,9})@(?P<address>.+)\Z")


class ConfigError(Exception):
    """The configuration is invalid. `problems`: one line each, for the user."""

    def __init__(self, problems: Iterable[str]) -> None:
        self.problems = list(problems)
        super().__init__("\n".join(self.problems))


@dataclass(slots=True)
class Settings:
    """All values with their origins ("default", a file, "environment NAME", "flag"). `kafka`: broker settings as text, by Kafka name."""

    values: dict[str, Value] = field(default_factory=lambda: {name: key.default for name, key in KEYS.items()})
    origins: dict[str, str] = field(default_factory=lambda: dict.fromkeys(KEYS, "default"))
    kafka: dict[str, str] = field(default_factory=dict)
    kafka_origins: dict[str, str] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    def put(self, name: str, raw: Any, origin: str) -> None:
        """Set one value, or add an invalid one to `problems`."""
        try:
            self.values[name] = KEYS[name].read(raw)
        except ValueError as error:
            self.problems.append(f"{name} {error} ({origin})")
            return
        self.origins[name] = origin

    def put_kafka(self, name: str, raw: Any, origin: str) -> None:
        """Set one broker setting by its Kafka name, or add an invalid one to `problems`."""
        if name not in BROKER_SETTINGS:
            self.problems.append(f"unknown Kafka setting '{name}' ({origin}){nearest(name, BROKER_SETTINGS)}")
            return
        text = _kafka_text(raw)
        try:
            validate_broker_config(name, text)
        except KafkaError as error:
            self.problems.append(f"{error.message} ({origin})")
            return
        self.kafka[name], self.kafka_origins[name] = text, origin

    def number(self, name: str) -> int:
        value = self.values[name]
        return value if isinstance(value, int) else 0

    def text(self, name: str) -> str:
        value = self.values[name]
        return value if isinstance(value, str) else ""

    def given(self, name: str) -> bool:
        return self.origins[name] != "default"


def nearest(name: str, known: Iterable[str]) -> str:
    """ "; did you mean 'x'?" for a mistyped name, "" without a similar name."""
    candidates = list(known)
    found = difflib.get_close_matches(name, candidates, 1, 0.6)
    if not found:
        last = name.rpartition(".")[2]
        found = [candidate for candidate in candidates if candidate.rpartition(".")[2] == last][:1]
    return f"; did you mean '{found[0]}'?" if found else ""


def find_file(flag: str | None, env: Mapping[str, str]) -> Path | None:
    """The configuration file: --config, CHRONIK_CONFIG or the default path, if it exists. Raises ConfigError when a named file is missing."""
    named = flag or env.get("CHRONIK_CONFIG", "")
    if named:
        path = Path(named)
        if not path.is_file():
            origin = "--config" if flag else "CHRONIK_CONFIG"
            raise ConfigError([f"configuration file {path} ({origin}) does not exist; create it or leave {origin} out"])
        return path
    return DEFAULT_FILE if DEFAULT_FILE.is_file() else None


def load(flags: Mapping[str, Any], env: Mapping[str, str], path: Path | None, kafka_flags: Mapping[str, str] | None = None) -> Settings:
    """Load all values. `flags`: by key name, only those that were given. Raises ConfigError with all problems."""
    settings = Settings()
    if path is not None:
        _take_file(settings, path)
    _take_environment(settings, env)
    for name, raw in flags.items():
        if name in KEYS:
            settings.put(name, raw, "flag")
        else:
            settings.problems.append(f"unknown key '{name}' (flag){nearest(name, KEYS)}")
    for name, text in (kafka_flags or {}).items():
        settings.put_kafka(name, text, "flag")
    if not settings.problems:
        _check_relations(settings)
    if settings.problems:
        raise ConfigError(settings.problems)
    unused = without_effect(settings.kafka, BROKER_SETTINGS)
    if unused:
        settings.warnings.append(f"these Kafka settings are accepted, but not implemented; they have no effect: {', '.join(unused)}")
    ignored = [name for name in ACL_SETTINGS if name in settings.kafka]
    if ignored:
        text = f"{', '.join(ignored)}: no effect in this configuration. ACLs belong to the cluster: set them with `kraft-ctl config set broker all`"
        settings.warnings.append(f"{text} (docs/security.md)")
    if KEEP_DELETED in settings.kafka:
        text = f"{KEEP_DELETED}: no effect in this configuration. It belongs to the cluster: set it with `kraft-ctl config set broker all`"
        settings.warnings.append(f"{text} (docs/kraft-ctl.md)")
    return settings


def _take_file(settings: Settings, path: Path) -> None:
    try:
        data = path.read_bytes()
        if len(data) > _FILE_SIZE_MAX:
            raise ConfigError([f"{path} has {len(data)} bytes; a configuration file has at most {_FILE_SIZE_MAX}"])
        document = tomllib.loads(data.decode())
    except OSError as error:
        raise ConfigError([f"cannot read {path}: {error.strerror}"]) from error
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise ConfigError([f"{path} is not valid TOML: {error}"]) from error
    kafka = document.pop("kafka", {})
    if not isinstance(kafka, dict):
        settings.problems.append(f"kafka must be a section, [kafka] ({path})")
        kafka = {}
    for name, raw in _flatten(document, SECTIONS).items():
        if name in KEYS:
            settings.put(name, raw, str(path))
        else:
            settings.problems.append(f"unknown key '{name}' ({path}){nearest(name, KEYS)}")
    for name, raw in _flatten(kafka, None).items():
        settings.put_kafka(name, raw, str(path))


def _flatten(table: Mapping[str, Any], sections: Iterable[str] | None, prefix: str = "") -> dict[str, Any]:
    """Values of nested tables by dotted name. Only tables in `sections` are flattened (None: all)."""
    flat: dict[str, Any] = {}
    for name, raw in table.items():
        full = prefix + name
        if isinstance(raw, dict) and (sections is None or full in sections):
            flat.update(_flatten(raw, sections, full + "."))
        else:
            flat[full] = raw
    return flat


def _kafka_text(raw: Any) -> str:
    if isinstance(raw, bool):
        return "true" if raw else "false"
    if isinstance(raw, list):
        return ",".join(str(item) for item in raw)
    return str(raw)


def _take_environment(settings: Settings, env: Mapping[str, str]) -> None:
    known = set(_OTHER_ENV)
    for key in KEYS.values():
        known.update(key.env_names)
        for name in reversed(key.env_names):
            if env.get(name):
                settings.put(key.name, env[name], f"environment {name}")
    kafka_names = {_KAFKA_ENV_PREFIX + name.replace(".", "_").upper(): name for name in BROKER_SETTINGS}
    for name in sorted(env):
        if name in kafka_names:
            settings.put_kafka(kafka_names[name], env[name], f"environment {name}")
        elif name.startswith(_ENV_PREFIX) and name not in known:
            # Only a warning: Kubernetes sets variables like CHRONIK_SERVICE_HOST itself.
            hint = nearest(name, [*known, *kafka_names])
            settings.warnings.append(f"environment variable {name} is unknown and ignored{hint}")


def split_address(text: str, what: str) -> tuple[str, int]:
    """(host, port) of the address in the setting `what`. Raises ValueError with the reason."""
    try:
        host, port = address.split_address(text)
    except ValueError as error:
        raise ValueError(f"{what} {error}") from None
    if not port:
        raise ValueError(f"{what} '{text}' has port 0; write the port that the other nodes connect to")
    return host, port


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
    return Seed(node_id, f"[{host}]:{port}" if ":" in host else f"{host}:{port}")


def _seeds(settings: Settings) -> tuple[Seed, ...]:
    raw = settings.values["cluster.seed_nodes"]
    return tuple(parse_seed(text) for text in (raw if isinstance(raw, tuple) else ()))


def _check_relations(settings: Settings) -> None:
    problems = settings.problems
    election, beat = settings.number("cluster.raft.election_timeout_ms"), settings.number("cluster.raft.heartbeat_interval_ms")
    if beat * 10 >= election:
        problems.append(
            f"cluster.raft.heartbeat_interval_ms ({beat}) must be less than a tenth of cluster.raft.election_timeout_ms ({election}); "
            f"write at most {max(1, (election - 1) // 10)}, or an election_timeout_ms of at least {beat * 10 + 1}"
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
    if settings.text("cluster.storage.wal_sync_mode") != "always":
        problems.append(
            "cluster.storage.wal_sync_mode can only be 'always', because a power failure would otherwise lose acknowledged records; "
            "remove it. For faster writes see docs/operations/high-write-latency.md"
        )
    _check_wal_dir(settings)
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
    ports = {"kafka_port": settings.number("kafka_port"), "admin_port": settings.number("admin_port"), "the port of cluster.node_addr": raft_port}
    for first, second in (
        ("kafka_port", "admin_port"),
        ("kafka_port", "the port of cluster.node_addr"),
        ("admin_port", "the port of cluster.node_addr"),
    ):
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


def cluster_enabled(settings: Settings) -> bool:
    """cluster.enabled; without it, whether an address or a seed of the cluster is set."""
    if settings.given("cluster.enabled"):
        return settings.values["cluster.enabled"] is True
    return any(settings.given(name) for name in ("cluster.node_addr", "cluster.advertised_node_addr", "cluster.seed_nodes"))


def _advertised_raft_address(settings: Settings, seeds: tuple[Seed, ...], host: str, port: int) -> str:
    """Address that peers connect to: the configured one, this node's entry in the seeds, the bound address, or the host name."""
    if settings.text("cluster.advertised_node_addr"):
        return settings.text("cluster.advertised_node_addr")
    own = next((seed.address for seed in seeds if seed.node_id == settings.number("cluster.node_id")), "")
    if own:
        return own
    if host in ("0.0.0.0", "::"):
        host = settings.text("advertised_host") or socket.gethostname()
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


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
        ),
        kafka_host=settings.text("kafka_host"),
        kafka_port=settings.number("kafka_port"),
        shared_port=settings.number("shared_port"),
        kafka_tls=TlsConfig(cert_file, settings.text("kafka_tls.key_file"), settings.text("kafka_tls.client_ca_file")) if cert_file else None,
        admin=AdminConfig(
            host=settings.text("admin_host"),
            port=settings.number("admin_port"),
            token=settings.text("admin.token"),
            authentication=settings.values["admin.authentication"] is True,
            trust_loopback=settings.values["admin.trust_loopback"] is True,
            kafka_exporter_metrics=settings.values["admin.kafka_exporter_metrics"] is True,
            socket=Path(settings.text("admin.socket")) if settings.text("admin.socket") else None,
            live_tls=TlsConfig(cert_file, settings.text("kafka_tls.key_file"), live_ca_file) if cert_file and live_ca_file else None,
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
            tls=TlsConfig(*map(settings.text, NODE_TLS_KEYS)) if settings.text(NODE_TLS_KEYS[0]) else None,
        ),
        kafka=dict(settings.kafka),
        cpu_profile=settings.values["cpu_profile"] is True,
    )
