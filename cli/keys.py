"""Keys of `chronik.toml`: names, types, defaults and limits. Used for the file, the environment, the flags and `config print`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import Enum
from typing import Any

from broker.config import MIB, NetworkConfig, RaftConfig
from broker.io.log_levels import parse_levels
from client.values.address import read_address, split_list
from client.values.duration import read_duration_ms
from client.values.size import read_size
from client.values.text import bare
from wal.settings import BLOCK_BYTES, PROFILES, WalSettings

Value = int | bool | str | tuple[str, ...]

_TRUE = ("true", "yes", "on", "1")
_FALSE = ("false", "no", "off", "0")


class Kind(Enum):
    """Type of a value, with its description for error messages."""

    INT = "a whole number"
    BOOL = "true or false"
    TEXT = "a text"
    LIST = "a list of texts"
    SIZE = 'whole bytes, or a size such as "512MiB"'
    MS = 'whole milliseconds, or a duration such as "1.5s"'
    SECONDS = 'whole seconds, or a duration such as "5m"'
    PATH = "a path"
    HOST = "a host"
    LEVELS = "log levels"
    COUNT = "auto or a number"


_UNITS = {Kind.SIZE: " bytes", Kind.MS: " ms", Kind.SECONDS: " s"}


@dataclass(frozen=True, slots=True)
class Key:
    """One key, by its dotted name in the file. `env`: alternative environment variables, beside CHRONIK_<NAME>."""

    name: str
    kind: Kind
    default: Value
    doc: str
    low: int = 0
    high: int = 2**63 - 1
    choices: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    secret: bool = False

    @property
    def env_names(self) -> tuple[str, ...]:
        """Environment variables that set the key, highest precedence first."""
        return ("CHRONIK_" + self.name.replace(".", "_").upper(), *self.env)

    def read(self, raw: Any) -> Value:
        """Parse a value from the file (typed), the environment or a flag (text). The text of a ValueError continues the key's name."""
        match self.kind:
            case Kind.BOOL:
                return _read_bool(raw)
            case Kind.INT | Kind.SIZE | Kind.MS | Kind.SECONDS:
                number = _read_number(raw, self.kind)
                if not self.low <= number <= self.high:
                    raise ValueError(f"is {number}{_UNITS.get(self.kind, '')}, but must be from {self.low} to {self.high}")
                return number
            case Kind.LIST:
                return _read_list(raw)
            case Kind.COUNT:
                return _read_count(bare(str(raw)).lower())
        if not isinstance(raw, str):
            raise ValueError(f"must be {self.kind.value} in quotes" + ("" if self.secret else f", not {raw!r}"))
        return raw if self.secret or self.kind is Kind.PATH else self._read_text(bare(raw))  # `cli.config` reads these two

    def _read_text(self, text: str) -> str:
        if self.kind is Kind.LEVELS:
            try:
                parse_levels(text)
            except ValueError as error:
                raise ValueError(str(error).removeprefix("log ")) from None
        if self.kind is Kind.HOST and text:
            address = read_address(text, 0)
            if address.port or address.scheme:
                raise ValueError(f"is {text!r}, but must be only the host, {address.host!r}; the port is {self.name.replace('host', 'port')}")
            return address.host
        if self.choices and text.lower() not in self.choices:
            raise ValueError(f"is {text!r}, but must be one of {', '.join(self.choices)}")
        return text.lower() if self.choices else text


def _read_bool(raw: Any) -> bool:
    text = bare(str(raw)).lower()
    if text not in _TRUE + _FALSE:
        raise ValueError(f"must be {Kind.BOOL.value}, not {raw!r}")
    return text in _TRUE


def _read_number(raw: Any, kind: Kind) -> int:
    if isinstance(raw, int) and not isinstance(raw, bool):
        return raw
    if isinstance(raw, str):
        if re.fullmatch(r"-?\d{1,23}", bare(raw)):
            return int(bare(raw))
        if kind is Kind.SIZE:
            return read_size(raw)
        if kind is Kind.MS:
            return read_duration_ms(raw)
        if kind is Kind.SECONDS and not (span_ms := read_duration_ms(raw)) % 1000:
            return span_ms // 1000
    raise ValueError(f"must be {kind.value}, not {raw!r}")


def _read_count(text: str) -> str:
    if text != "auto" and not (text.isdecimal() and 1 <= int(text[:24]) <= WORKERS_MAX):
        raise ValueError(f"is {text!r}, but must be {Kind.COUNT.value} from 1 to {WORKERS_MAX}")
    return text


def _read_list(raw: Any) -> tuple[str, ...]:
    texts = [raw] if isinstance(raw, str) else raw
    if not isinstance(texts, list | tuple) or not all(isinstance(text, str) for text in texts):
        raise ValueError(f"must be {Kind.LIST.value}, not {raw!r}")
    return tuple(item for text in texts for item in split_list(re.sub(r" ?([@:]) ?", r"\1", text)))


_RAFT = RaftConfig()
_NETWORK = NetworkConfig()
_PORT = 65_535
WORKERS_MAX = 256

_DEFINITIONS = (
    Key("kafka_port", Kind.INT, 9092, "Port of the Kafka listener.", 1, _PORT),
    Key("kafka_host", Kind.HOST, "0.0.0.0", "Address that the Kafka listener binds."),
    Key("shared_port", Kind.INT, 0, "A further port for clients, on which several nodes of a machine listen; 0: none. Set by workers.", 0, _PORT),
    Key("admin_port", Kind.INT, 8080, "HTTP port for health, administration and metrics.", 1, _PORT),
    Key("admin_host", Kind.HOST, "0.0.0.0", "Address that the admin listener binds."),
    Key("schema_registry_port", Kind.INT, 0, "HTTP port of the schema registry on admin_host, usually 8081; 0: none.", 0, _PORT),
    Key("data_dir", Kind.PATH, "", "Data directory; unset: /var/lib/chronik/data if writable, else ./chronik-data."),
    Key("advertised_host", Kind.TEXT, "", "Host for clients; unset: the host of the Raft address; on a single machine, the one that they used."),
    Key("advertised_port", Kind.INT, 0, "Port announced to clients, if they reach kafka_port under another number; 0: kafka_port.", 0, _PORT),
    Key("kafka_setup", Kind.BOOL, False, "Obey Kafka's listeners, ids, log.dirs and authorizer; unset: see docs/guides/kafka-setup.md."),
    Key("log", Kind.LEVELS, "info", "Log level, or target=level pairs separated by commas.", env=("RUST_LOG",)),
    Key("log_format", Kind.TEXT, "text", "Format of log lines.", choices=("text", "json")),
    Key("log_timestamps", Kind.BOOL, True, "Begin text log lines with the time in UTC; never under journald, which adds its own."),
    Key("cpu_profile", Kind.BOOL, False, "Profile the CPU from the start of the node; see docs/operations/profiling.md."),
    Key("kafka_tls.cert_file", Kind.PATH, "", "Certificate of the Kafka port, with its chain (PEM). If it is set, clients must use TLS."),
    Key("kafka_tls.key_file", Kind.PATH, "", "Private key of the certificate; unset: it is in the same file."),
    Key("kafka_tls.client_ca_file", Kind.PATH, "", "If it is set, clients need a certificate that one of these authorities has signed."),
    Key("kafka_tls.live_ca_file", Kind.PATH, "", "Authorities of the nodes' certificates. With TLS, the live feed works only if it is set."),
    Key("oauth.jwks_url", Kind.TEXT, "", "URL of the keys that sign bearer tokens. If it is set, clients must log in (docs/guides/logins.md)."),
    Key("oauth.issuer", Kind.TEXT, "", "The claim `iss` that a token must have."),
    Key("oauth.audience", Kind.TEXT, "", "The claim `aud` must have one of these names, separated by commas."),
    Key("oauth.user_claim", Kind.TEXT, "", "The claim with the name of the user; unset: `sub`."),
    Key("oauth.ca_file", Kind.PATH, "", "Authorities that are trusted for `jwks_url` (PEM); unset: those of this machine."),
    Key("admin.socket", Kind.PATH, "", "Unix socket on which a worker answers its supervisor. Set by the supervisor."),
    Key("admin.token", Kind.TEXT, "", "Token for changes over the admin API; `config print` does not show it.", secret=True),
    Key("admin.authentication", Kind.BOOL, True, "false: everyone who reaches the admin port may change the cluster, without a token."),
    Key("admin.trust_loopback", Kind.BOOL, False, "true: programs and proxies on this machine need no token, even with a token or logins."),
    Key("admin.console", Kind.TEXT, "on", "The web console at /console/.", choices=("on", "read-only", "off")),
    Key("admin.logins", Kind.BOOL, True, "false: the admin port accepts only tokens. Also so if unset and Kafka is harder to reach."),
    Key("admin.protect_reading", Kind.BOOL, False, "true: reading needs a token or a login, too, also for /metrics. Probes stay open."),
    Key("admin.tls_cert_file", Kind.PATH, "", "Certificate of the admin port, with its chain (PEM). If it is set, all but probes need HTTPS."),
    Key("admin.tls_key_file", Kind.PATH, "", "Private key of the certificate; unset: it is in the same file."),
    Key("admin.tls_client_ca_file", Kind.PATH, "", "A client's certificate of one of these authorities is a login on the admin port."),
    Key("admin.tls_ca_file", Kind.PATH, "", "Authorities of the nodes' admin ports, for diagnostics; unset: cluster.network.tls_ca_file."),
    Key("admin.principal_rules", Kind.TEXT, "", "Turn a client's certificate into its user; unset: ssl.principal.mapping.rules."),
    Key("admin.kafka_exporter_metrics", Kind.BOOL, False, "Also export metrics with the names of kafka_exporter."),
    Key("audit.file", Kind.PATH, "", "File of the audit log; -: the standard output; unset: there is none."),
    Key("audit.file_size", Kind.SIZE, 64 << 20, "Size at which the audit log begins a new file.", 4096),
    Key("audit.files", Kind.INT, 5, "Files of the audit log that are kept, with the current one.", 2, 1000),
    Key("cluster.enabled", Kind.BOOL, False, "Run as a member of a cluster; unset: true when an address or a seed of the cluster is set."),
    Key("cluster.node_id", Kind.INT, 1, "Id of this node; unique in the cluster, and never reused.", 0, 65_535, env=("CHRONIK_NODE_ID",)),
    Key("cluster.worker", Kind.INT, 0, "Number of this worker on its machine. Set by the supervisor.", 0, WORKERS_MAX - 1),
    Key("cluster.node_addr", Kind.TEXT, "0.0.0.0:9093", "Address that the Raft listener binds.", env=("CHRONIK_NODE_ADDR",)),
    Key("cluster.advertised_node_addr", Kind.TEXT, "", "Raft address that other nodes connect to.", env=("CHRONIK_ADVERTISED_NODE_ADDR",)),
    Key("cluster.seed_nodes", Kind.LIST, (), "Nodes to contact first, as id@host:port; []: create a cluster.", env=("CHRONIK_SEED_NODES",)),
    Key(
        "cluster.raft.election_timeout_ms",
        Kind.MS,
        _RAFT.election_timeout_ms,
        "Time without a heartbeat after which an election starts, at least.",
        50,
        600_000,
    ),
    Key(
        "cluster.raft.heartbeat_interval_ms",
        Kind.MS,
        _RAFT.heartbeat_interval_ms,
        "Time between heartbeats; at most a tenth of the election timeout. An idle node waits twice as long.",
        1,
        60_000,
    ),
    Key(
        "cluster.raft.election_timeout_max_ms",
        Kind.MS,
        0,
        "Upper end of the random election timeout; 0: one and a half times the lower.",
        0,
        1_200_000,
    ),
    Key("cluster.raft.pre_vote", Kind.BOOL, True, "Ask the others before an election raises the term. Cannot be turned off."),
    Key("cluster.raft.commit_batch_size", Kind.INT, 0, "Most entries in one fsync; 0: as cluster.storage.wal_profile says.", 0, 20_000),
    Key(
        "cluster.raft.commit_batch_timeout_ms",
        Kind.MS,
        _RAFT.commit_batch_timeout_ms,
        "Time for which records gather behind a running fsync.",
        0,
        1_000,
    ),
    Key(
        "cluster.raft.max_pending_entries",
        Kind.INT,
        _RAFT.max_pending_entries,
        "Uncommitted entries of a node; further records wait.",
        100,
        2**31 - 1,
    ),
    Key(
        "cluster.raft.max_pending_bytes",
        Kind.SIZE,
        _RAFT.max_pending_bytes,
        "Bytes of waiting records, at most an eighth of the memory budget; above it producers are not read.",
        MIB,
        1024 * MIB,
    ),
    Key("cluster.raft.max_payload_entries", Kind.INT, _RAFT.max_payload_entries, "Entries in one message to a follower.", 1, 1_000_000),
    Key("cluster.raft.enable_pipeline", Kind.BOOL, _RAFT.enable_pipeline, "Send further messages before a follower has responded."),
    Key("cluster.raft.max_in_flight", Kind.INT, _RAFT.max_in_flight, "Unacknowledged messages to a follower.", 1, 1_000_000),
    Key(
        "cluster.raft.snapshot_log_size_threshold",
        Kind.INT,
        _RAFT.snapshot_log_size_threshold,
        "Metadata entries between two snapshots.",
        1,
    ),
    Key("cluster.raft.log_compaction_threshold", Kind.INT, _RAFT.log_compaction_threshold, "Metadata entries kept after a snapshot.", 1),
    Key("cluster.raft.max_snapshot_chunk_size", Kind.SIZE, _RAFT.max_snapshot_chunk_size_bytes, "Bytes of one snapshot chunk.", 4096, 1024 * MIB),
    Key(
        "cluster.raft.install_snapshot_timeout_secs",
        Kind.SECONDS,
        _NETWORK.install_snapshot_timeout_s,
        "Time limit for sending a snapshot.",
        1,
        86_400,
    ),
    Key("cluster.network.max_message_size", Kind.SIZE, _NETWORK.max_message_size_bytes, "Bytes of one message between nodes.", 8192, 1024 * MIB),
    Key("cluster.network.connect_timeout_ms", Kind.MS, _NETWORK.connect_timeout_ms, "Time limit for connecting to a node.", 10, 600_000),
    Key("cluster.network.request_timeout_ms", Kind.MS, _NETWORK.request_timeout_ms, "Time limit for a request between nodes.", 10, 3_600_000),
    Key(
        "cluster.network.install_snapshot_timeout_secs",
        Kind.SECONDS,
        _NETWORK.install_snapshot_timeout_s,
        "As in cluster.raft; takes precedence over it.",
        1,
        86_400,
    ),
    Key("cluster.network.keepalive_interval_ms", Kind.MS, _NETWORK.keepalive_interval_ms, "Time between keep-alive pings.", 100, 3_600_000),
    Key(
        "cluster.network.report_interval_ms",
        Kind.MS,
        _NETWORK.report_interval_ms,
        "Nodes ask each other for their health so often; in large clusters up to five times rarer.",
        500,
        60_000,
    ),
    Key(
        "cluster.network.keepalive_timeout_ms",
        Kind.MS,
        _NETWORK.keepalive_timeout_ms,
        "Time without a response to a ping after which the connection is closed.",
        100,
        3_600_000,
    ),
    Key("cluster.network.tls_cert_file", Kind.PATH, "", "Certificate for connections between nodes (PEM), which are then encrypted."),
    Key("cluster.network.tls_key_file", Kind.PATH, "", "Private key of the certificate."),
    Key("cluster.network.tls_ca_file", Kind.PATH, "", "Certificates of trusted authorities for connections between nodes."),
    Key("cluster.network.tls_mode", Kind.TEXT, "require", "accept, then prefer: steps on the way to TLS.", choices=("accept", "prefer", "require")),
    Key("cluster.storage.wal_dir", Kind.PATH, "", "Directory of the log; always data_dir/wal."),
    Key("cluster.storage.snapshot_dir", Kind.PATH, "", "Directory of snapshots; unset: data_dir/snapshots."),
    Key("cluster.storage.wal_sync_mode", Kind.TEXT, "always", "Every record is fsynced, also with periodic.", choices=("always", "periodic")),
    Key(
        "cluster.storage.wal_profile",
        Kind.TEXT,
        "high",
        "Upper limits of entries and bytes per fsync.",
        choices=tuple(PROFILES),
        env=("CHRONIK_WAL_PROFILE",),
    ),
    Key("cluster.storage.wal_segment_size", Kind.SIZE, 256 * MIB, "Maximum size of a segment.", 64 * 1024, 2**31 - 1),
    Key("cluster.storage.snapshot_compression", Kind.TEXT, "zstd", "Compression of snapshots.", choices=("zstd", "none")),
    Key("cluster.storage.snapshot_retention", Kind.INT, 2, "Snapshots that are kept. The second one replaces a damaged newest one.", 2, 1_000),
    Key(
        "cluster.storage.log_cache_size",
        Kind.SIZE,
        WalSettings().cache_bytes,
        "Bytes of the newest records that stay in memory for readers, at most an eighth of the memory budget.",
    ),
    Key(
        "cluster.storage.write_once_size",
        Kind.SIZE,
        WalSettings().write_once_bytes,
        "A partition with this many bytes in one flush bypasses the journal, for an fsync of its own; 0: never.",
        0,
        2**31 - 1,
    ),
    Key("cluster.storage.scrub_bytes_per_second", Kind.SIZE, 4 * MIB, "Rate at which old segments are checked for damage; 0: never.", 0, 2**31 - 1),
    Key("cluster.storage.scrub_interval_secs", Kind.SECONDS, 86_400, "How often all old segments are checked for damage, if the rate allows it.", 1),
    Key("workers.count", Kind.COUNT, "1", "Worker processes, each a broker of its own; auto: one per core.", env=("CLUSTER_WORKERS", "WORKERS")),
    Key("workers.listeners", Kind.TEXT, "", "The listeners of one worker. Set by its supervisor.", secret=True),
    Key("workers.node_tls", Kind.TEXT, "", "TLS between nodes, for workers. Set from Kafka's controller listener.", secret=True),
    Key("workers.first_port", Kind.INT, 0, "First of three ports for each worker; 0: kafka_port + 100.", 0, _PORT),
    Key("workers.memory_limit", Kind.SIZE, 1024 * MIB, "Bytes of memory for one worker.", 128 * MIB, env=("WORKER_MEMORY_LIMIT",)),
    Key("workers.memory_limit_total", Kind.SIZE, 0, "Bytes of memory for all workers; 0: that of the machine or cgroup."),
    Key("workers.memory_warning_percent", Kind.INT, 75, "Share of a memory limit above which a warning is logged.", 1, 100),
    Key("workers.memory_critical_percent", Kind.INT, 90, "Share of a memory limit above which a worker is restarted.", 1, 100),
    Key("workers.max_crashes", Kind.INT, 10, "Crashes in an hour after which a worker stays down.", 1, 1000),
    Key("workers.restart_delay_ms", Kind.MS, 5000, "Pause before a crashed worker is started again.", 0, 3_600_000, env=("WORKER_RESTART_DELAY",)),
    Key("workers.health_check_interval_ms", Kind.MS, 30_000, "Time between health checks.", 100, 3_600_000, env=("HEALTH_CHECK_INTERVAL",)),
    Key("workers.health_check_timeout_ms", Kind.MS, 5000, "Time in which a worker must answer a health check.", 10, 3_600_000),
    Key("workers.health_check_max_failures", Kind.INT, 2, "Missed health checks in a row after which a worker is killed.", 1, 1000),
    Key("workers.grace_period_ms", Kind.MS, 120_000, "Time without health checks for a worker that starts.", 100, 86_400_000),
    Key("workers.heartbeat_interval_ms", Kind.MS, 30_000, "Time between reports of a worker.", 100, 86_400_000, env=("HEALTH_REPORT_INTERVAL",)),
    Key("workers.ipc_timeout_ms", Kind.MS, 30_000, "Time in which a worker must answer a message of the supervisor.", 10, 3_600_000),
    Key("workers.ipc_max_message_size", Kind.SIZE, 32 * MIB, "Bytes of such an answer; the metrics are the largest.", 16 * 1024, 1024 * MIB),
    Key("workers.ipc_compression", Kind.BOOL, False, "Compress these answers with gzip."),
    Key(
        "workers.shutdown_timeout_ms",
        Kind.MS,
        30_000,
        "Time in which a worker must stop, before it is killed.",
        100,
        3_600_000,
        env=("GRACEFUL_SHUTDOWN_TIMEOUT",),
    ),
    Key("workers.min", Kind.INT, 1, "Fewest workers.", 1, WORKERS_MAX, env=("CLUSTER_MIN_WORKERS",)),
    Key("workers.max", Kind.INT, 0, "Most workers; 0: the number does not follow the load.", 0, WORKERS_MAX, env=("CLUSTER_MAX_WORKERS",)),
    Key("workers.scale_up_percent", Kind.INT, 80, "Average CPU use of a core above which a worker is added.", 1, 100),
    Key("workers.scale_down_percent", Kind.INT, 30, "Average CPU use of a core below which a worker is removed.", 0, 99),
    Key("workers.scale_up_response_ms", Kind.MS, 1000, "Average time of Produce requests above which a worker is added; 0: ignored.", 0, 3_600_000),
    Key("workers.scale_up_queue_length", Kind.INT, 50, "Waiting Produce requests per worker above which one is added; 0: ignored.", 0, 1_000_000),
    Key("workers.scale_checks", Kind.INT, 3, "Health checks in a row that must agree before a worker is added.", 1, 1000),
    Key("workers.scale_down_checks", Kind.INT, 3, "The same before a worker is removed.", 1, 1000),
    Key("workers.scale_pause_ms", Kind.MS, 300_000, "Time from the end of a change to the next automatic one.", 0, 86_400_000),
    Key("workers.scale_timeout_ms", Kind.MS, 21_600_000, "Time after which moves of partitions to or from a worker are cancelled.", 1000),
    Key("workers.api_host", Kind.HOST, "127.0.0.1", "Address that the HTTP port of the supervisor binds."),
    Key("workers.api_port", Kind.INT, 9000, "HTTP port of the supervisor; 0: none.", 0, _PORT, env=("CLUSTER_API_PORT",)),
    Key("workers.log_stats", Kind.BOOL, False, "Log statistics of the workers after each heartbeat.", env=("LOG_CLUSTER_STATS",)),
)

KEYS: dict[str, Key] = {key.name: key for key in _DEFINITIONS}
SECTIONS = ("admin", "audit", "kafka_tls", "oauth", "cluster", "cluster.raft", "cluster.network", "cluster.storage", "workers", "kafka")

NODE_TLS_KEYS = ("cluster.network.tls_cert_file", "cluster.network.tls_key_file", "cluster.network.tls_ca_file")
"""All or none of them are set."""

CEILINGS = {
    "cluster.raft.max_payload_entries": 65_536,
    "cluster.network.max_message_size": 16 * MIB,
    "cluster.raft.max_snapshot_chunk_size": 16 * MIB - 1,
}
"""The most that other nodes receive. A higher value acts as this one, with a warning."""

SEGMENT_SIZE_UNIT = BLOCK_BYTES
