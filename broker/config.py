"""The resolved, immutable configuration of a node. `cli.config` creates it, and fills each field that is declared with `key`.

Addresses are "host:port". A worker may get this value from a supervisor of an earlier release, so fields keep their names and new ones have defaults.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field, fields, replace
from enum import Enum
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from wal.settings import PROFILES, WalSettings

KIB = 1024
MIB = 1024 * KIB
PORT_MAX = 65_535
WORKERS_MAX = 256
ROUND_ROBIN, LEAST_CONNECTIONS = "round-robin", "least-connections"

WORKER_STRIDE = 65_536
"""Worker k of node n is broker n + 65,536·k. Only worker 0 is named in seed_nodes."""

Value = int | bool | str | tuple[str, ...]
_V = TypeVar("_V", bound=Value)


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
    ceiling: int = 0
    """The most that other nodes receive. A higher value acts as this one, with a warning."""

    @property
    def env_names(self) -> tuple[str, ...]:
        """Environment variables that set the key, highest precedence first."""
        return ("CHRONIK_" + self.name.replace(".", "_").upper(), *self.env)


def key(kind: Kind, default: _V, doc: str, low: int = 0, high: int = 2**63 - 1, *, name: str = "", **more: Any) -> _V:
    """Declare a field as a key. Without `name`, the key has the name of the field, in the `SECTION` of its class. `more`: see `Key`."""
    declared = Key(name, kind, default, doc, low, high, **more)
    return field(default=default, repr=not declared.secret, metadata={"key": declared})


def keys_of(owner: Any) -> dict[str, Key]:
    """The keys of a class, with their full names, by the name of their field."""
    prefix = f"{owner.SECTION}." if hasattr(owner, "SECTION") else ""
    return {one.name: replace(found, name=found.name or prefix + one.name) for one in fields(owner) if (found := one.metadata.get("key"))}


class Seed(NamedTuple):
    """A seed node: its id and the "host:port" of its Raft listener. A negative id is not known until the node answers."""

    node_id: int
    address: str

    @property
    def name(self) -> str:
        return str(self.node_id) if self.node_id >= 0 else f"at {self.address}"

    def __str__(self) -> str:
        return f"{self.node_id if self.node_id >= 0 else '?'}@{self.address}"


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Raft. An election timeout is random between election_timeout_ms and election_timeout_ms_max.

    Invariant: heartbeat_interval_ms <= election_timeout_ms / 10.
    """

    SECTION = "cluster.raft"
    election_timeout_ms: int = key(Kind.MS, 1_000, "Time without a heartbeat after which an election starts, at least.", 50, 600_000)
    election_timeout_ms_max: int = 1_500
    heartbeat_interval_ms: int = key(
        Kind.MS, 80, "Time between heartbeats; at most a tenth of the election timeout. An idle node waits twice as long.", 1, 60_000
    )
    peer_wait_ms: int = key(
        Kind.MS, 30_000, "Time for which a starting node waits for absent nodes, if only they can know that its disk has gone back.", 0, 3_600_000
    )
    commit_batch_timeout_ms: int = key(Kind.MS, 20, "Time for which records gather behind a running fsync.", 0, 1_000)
    max_pending_entries: int = key(Kind.INT, 100_000, "Uncommitted entries of a node; further records wait.", 100, 2**31 - 1)
    max_pending_bytes: int = key(
        Kind.SIZE, 64 * MIB, "Bytes of waiting records, at most an eighth of the memory budget; above it producers are not read.", MIB, 1024 * MIB
    )
    max_payload_entries: int = key(Kind.INT, 1_000, "Entries in one message to a follower.", 1, 1_000_000, ceiling=65_536)
    enable_pipeline: bool = key(Kind.BOOL, True, "Send further messages before a follower has responded.")
    max_in_flight: int = key(Kind.INT, 1_000, "Unacknowledged messages to a follower.", 1, 1_000_000)
    snapshot_log_size_threshold: int = key(Kind.INT, 100_000, "Metadata entries between two snapshots.", 1)
    log_compaction_threshold: int = key(Kind.INT, 100_000, "Metadata entries kept after a snapshot.", 1)
    max_snapshot_chunk_size_bytes: int = key(
        Kind.SIZE, MIB, "Bytes of one snapshot chunk.", 4096, 1024 * MIB, name="cluster.raft.max_snapshot_chunk_size", ceiling=16 * MIB - 1
    )


TLS_VERSIONS = ("TLSv1.2", "TLSv1.3")


@dataclass(frozen=True, slots=True, repr=False)
class KeyStores:
    """Kafka's `ssl.*` settings. `key_pem` (with its certificates) and `trust_pem` replace the files, which may also be in PKCS #12 format."""

    key_pem: str = ""
    trust_pem: str = ""
    password: str = ""
    key_password: str = ""
    trust_password: str = ""
    certificate_optional: bool = False


@dataclass(frozen=True, slots=True)
class TlsConfig:
    """Files in PEM format. `key_file` "": the key is in `cert_file`. With `ca_file`, the other side needs a certificate of these authorities."""

    cert_file: str
    key_file: str = ""
    ca_file: str = ""
    _: KW_ONLY
    stores: KeyStores | None = None
    versions: tuple[str, ...] = TLS_VERSIONS
    ciphers: str = ""  # of TLS 1.2, as OpenSSL lists them; "": Python's default
    verifies_hosts: bool = True  # between nodes

    @property
    def checks_clients(self) -> bool:
        return bool(self.ca_file or (self.stores is not None and self.stores.trust_pem))


@dataclass(frozen=True, slots=True)
class Issuer:
    """An issuer of bearer tokens. A token needs `name` as its `iss` and one of `audiences`, unless empty. `ca_file`: authorities for `jwks_url`."""

    jwks_url: str
    name: str
    audiences: tuple[str, ...]
    user_claim: str = "sub"
    ca_file: str = ""
    skew_s: int = 30
    refresh_ms: int = 3_600_000
    backoff_ms: int = 100
    backoff_ms_max: int = 10_000
    ca_password: str = field(default="", repr=False)

    @property
    def label(self) -> str:
        return self.name or self.jwks_url


@dataclass(frozen=True, slots=True)
class ListenerConfig:
    """A listener for clients. It has no name if it is made of `kafka_port` and related keys. All workers of a machine listen on `shared_port`."""

    name: str = ""
    host: str = "0.0.0.0"
    port: int = 9092
    advertised_host: str = ""
    advertised_port: int = 0
    shared_port: int = 0
    tls: TlsConfig | None = None
    mechanisms: tuple[str, ...] = ()
    """Clients must log in with one of them; see `broker.settings.live.required_mechanisms`."""
    plain_users: dict[str, str] | None = field(default=None, repr=False)
    """Passwords for PLAIN; None: it accepts the users of the cluster."""
    lifetimes_ms: dict[str, int] = field(default_factory=dict)
    """Replaces `connections.max.reauth.ms`, by mechanism."""
    principal_rules: str = ""
    """They turn a client's certificate into its user; "": it names no user."""
    position: int = 0
    """Among the configured listeners for clients."""
    closed: str = ""
    """Why it is not opened, as "what; what to do"."""
    issuer: Issuer | None = None
    """Set exactly if `mechanisms` has OAUTHBEARER."""
    unusable: tuple[str, ...] = ()
    """Mechanisms that are not offered, because their settings cannot be enforced."""

    @property
    def why_closed(self) -> str:
        return f"listener {self.name} (port {self.shared_port or self.port}) stays closed: {self.closed}"


PLAIN_LISTENER = ListenerConfig()


@dataclass(frozen=True, slots=True, repr=False)
class Peers:
    """Who is a node. With `user`, this node logs in, and callers need one of `passwords`.

    With `principal_rules`, a certificate must name one of `super_users`, or the same user as this node's. That is not checked if the trust store is
    only for nodes, and this node is no super user.
    """

    user: str = ""
    password: str = ""
    passwords: dict[str, str] = field(default_factory=dict)
    principal_rules: str = ""
    super_users: tuple[str, ...] = ()
    trust_is_shared: bool = False


@dataclass(frozen=True, slots=True)
class NetworkConfig:
    """Network between nodes. Invariant: max_message_size_bytes > max_snapshot_chunk_size_bytes."""

    SECTION = "cluster.network"
    max_message_size_bytes: int = key(
        Kind.SIZE, 4 * MIB, "Bytes of one message between nodes.", 8192, 1024 * MIB, name="cluster.network.max_message_size", ceiling=16 * MIB
    )
    connect_timeout_ms: int = key(Kind.MS, 2_000, "Time limit for connecting to a node.", 10, 600_000)
    request_timeout_ms: int = key(Kind.MS, 10_000, "Time limit for a request between nodes.", 10, 3_600_000)
    install_snapshot_timeout_s: int = key(
        Kind.SECONDS, 300, "As in cluster.raft; takes precedence over it.", 1, 86_400, name="cluster.network.install_snapshot_timeout_secs"
    )
    keepalive_interval_ms: int = key(Kind.MS, 10_000, "Longest time between keep-alive pings.", 100, 3_600_000)
    report_interval_ms: int = key(
        Kind.MS, 2_000, "Nodes ask each other for their health so often; in large clusters up to five times rarer.", 500, 60_000
    )
    keepalive_timeout_ms: int = key(Kind.MS, 5_000, "Time without a response to a ping after which the connection is closed.", 100, 3_600_000)
    compression: str = key(Kind.TEXT, "none", "Compression of the records that this node sends to others, for slow links.", choices=("none", "zstd"))
    stream: str = key(
        Kind.TEXT, "loop", "What sends and receives replication: the event loop, or grpcio, which takes more CPU time.", choices=("loop", "grpcio")
    )
    tls_mode: str = key(Kind.TEXT, "require", "accept, then prefer: steps on the way to TLS.", choices=("accept", "prefer", "require"))
    tls: TlsConfig | None = None
    peers: Peers | None = None

    @property
    def logs_in(self) -> bool:
        return self.peers is not None and bool(self.peers.user)

    @property
    def needs_certificates(self) -> bool:
        return self.tls is not None and not (self.tls.stores is not None and self.tls.stores.certificate_optional)


@dataclass(frozen=True, slots=True)
class StorageConfig:
    """Files of the log."""

    SECTION = "cluster.storage"
    wal_dir: Path
    snapshot_dir: Path
    given_snapshot_dir: str = key(Kind.PATH, "", "Directory of snapshots; unset: data_dir/snapshots.", name="cluster.storage.snapshot_dir")
    given_wal_dir: str = key(
        Kind.PATH, "", "Directory of the segments (docs/operations/disks.md); unset: data_dir/wal.", name="cluster.storage.wal_dir"
    )
    given_journal_dir: str = key(
        Kind.PATH, "", "Directory of the journal, for which acknowledgements wait; unset: data_dir/journal.", name="cluster.storage.journal_dir"
    )
    profile: str = key(
        Kind.TEXT,
        "high",
        "Upper limits of entries and bytes per fsync.",
        choices=tuple(PROFILES),
        env=("CHRONIK_WAL_PROFILE",),
        name="cluster.storage.wal_profile",
    )
    segment_size_bytes: int = key(Kind.SIZE, 256 * MIB, "Maximum size of a segment.", 64 * 1024, 2**31 - 1, name="cluster.storage.wal_segment_size")
    snapshot_compression: str = key(Kind.TEXT, "zstd", "Compression of snapshots.", choices=("zstd", "none"))
    snapshots_kept: int = key(
        Kind.INT, 2, "Snapshots that are kept. The second one replaces a damaged newest one.", 2, 1_000, name="cluster.storage.snapshot_retention"
    )
    log_cache_bytes: int = key(
        Kind.SIZE,
        WalSettings().cache_bytes,
        "Bytes of the newest records that stay in memory for readers, at most an eighth of the memory budget.",
        name="cluster.storage.log_cache_size",
    )
    write_once_bytes: int = key(
        Kind.SIZE,
        WalSettings().write_once_bytes,
        "A partition with this many bytes in one flush bypasses the journal, for an fsync of its own; 0: never.",
        0,
        2**31 - 1,
        name="cluster.storage.write_once_size",
    )
    scrub_bytes_per_second: int = key(Kind.SIZE, 4 * MIB, "Rate at which old segments are checked for damage; 0: never.", 0, 2**31 - 1)
    scrub_interval_s: int = key(
        Kind.SECONDS,
        86_400,
        "How often all old segments are checked for damage, if the rate allows it.",
        1,
        name="cluster.storage.scrub_interval_secs",
    )
    commit_batch_entries: int = key(
        Kind.INT, 0, "Most entries in one fsync; 0: as cluster.storage.wal_profile says.", 0, 20_000, name="cluster.raft.commit_batch_size"
    )


@dataclass(frozen=True, slots=True)
class AdminConfig:
    """Admin interface. `token`: needed for changes from other machines, unless `authentication` is False."""

    SECTION = "admin"
    host: str = key(Kind.HOST, "0.0.0.0", "Address that the admin listener binds.", name="admin_host")
    port: int = key(Kind.INT, 8080, "HTTP port for health, administration and metrics.", 1, PORT_MAX, name="admin_port")
    services_host: str = key(Kind.HOST, "", "Address that the schema registry and the REST proxy bind; unset: admin_host.", name="services_host")
    registry_port: int = key(Kind.INT, 0, "HTTP port of the schema registry, usually 8081; 0: none.", 0, PORT_MAX, name="schema_registry_port")
    rest_proxy_port: int = key(Kind.INT, 0, "HTTP port of the REST proxy, usually 8082; 0: none.", 0, PORT_MAX, name="rest_proxy_port")
    rest_proxy_url: str = key(
        Kind.TEXT,
        "",
        "URL at which consumers reach this node's REST proxy, past any load balancer; empty: that of their request.",
        name="rest_proxy_url",
    )
    rest_proxy_forms: str = key(
        Kind.TEXT,
        "confluent",
        "Whose values and rules the REST proxy has: those of Confluent's proxy, or those of Chronik 0.3.0.",
        name="rest_proxy_forms",
        choices=("confluent", "0.3.0"),
    )
    token: str = key(Kind.TEXT, "", "Token for changes over the admin API; `config print` does not show it.", secret=True)
    authentication: bool = key(Kind.BOOL, True, "false: everyone who reaches the admin port may change the cluster, without a token.")
    trust_loopback: bool = key(Kind.BOOL, False, "true: programs and proxies on this machine need no token, even with a token or logins.")
    console: str = key(Kind.TEXT, "on", "The web console at /console/.", choices=("on", "read-only", "off"))
    sql: str = key(
        Kind.TEXT,
        "sandboxed",
        "Queries in the console. `local`: on a system without a sandbox, an operator on this machine may run them anyway.",
        choices=("sandboxed", "local", "off"),
    )
    logins: bool = key(
        Kind.BOOL,
        True,
        "Whether users may log in to the admin port. If unset, they may not where Kafka clients need a certificate or can reach fewer addresses.",
    )
    protect_reading: bool = key(Kind.BOOL, False, "true: reading needs a token or a login, too, also for /metrics. Probes stay open.")
    kafka_exporter_metrics: bool = key(Kind.BOOL, False, "Also export metrics with the names of kafka_exporter.")
    socket: Path | None = None
    """A worker also listens here, for its supervisor."""
    node_ports: tuple[int, int] | None = None
    """In a worker: the admin port and the registry's port of its node."""
    live_tls: TlsConfig | None = None
    """The live feed as a TLS client of the Kafka port: the authorities that it trusts, and its certificate."""
    tls: TlsConfig | None = None
    nodes_ca_file: str = ""
    """Authorities of the admin ports of all nodes; "": those of this machine."""
    principal_rules: str = "DEFAULT"


@dataclass(frozen=True, slots=True)
class AuditConfig:
    SECTION = "audit"
    file: str = key(Kind.PATH, "", "File of the audit log; -: the standard output; unset: there is none.")
    file_bytes: int = key(Kind.SIZE, 64 << 20, "Size at which the audit log begins a new file.", 4096, name="audit.file_size")
    files: int = key(Kind.INT, 5, "Files of the audit log that are kept, with the current one.", 2, 1000)


@dataclass(frozen=True, slots=True)
class HealthCheckConfig:
    """The operator's own check. Command and URL count as secrets, because they may contain a password."""

    SECTION = "health_check"
    command: str = key(Kind.TEXT, "", "Shell command that must exit with 0, or the node is not ready (docs/operations/monitoring.md).", secret=True)
    url: str = key(Kind.TEXT, "", "Instead of the command: an http or https URL that must answer GET with a status of 2xx.", secret=True)
    interval_ms: int = key(Kind.MS, 10_000, "Time from the start of one check to the next.", 500, 3_600_000)
    timeout_ms: int = key(Kind.MS, 5_000, "Time after which a check has failed, and its command is killed.", 100, 600_000)
    failures: int = key(Kind.INT, 3, "Failed checks in a row that take the node out of readiness. One that passes brings it back.", 1, 1000)


@dataclass(frozen=True, slots=True)
class RemoteConfig:
    SECTION = "remote"
    url: str = key(Kind.TEXT, "", "Bucket and prefix: s3://, gs://, az:// or file://. `config check` tries it.")
    endpoint: str = key(Kind.TEXT, "", "For s3://: the URL of a store other than Amazon's.")
    region: str = key(Kind.TEXT, "", "For s3://: the region of the bucket.")
    access_key: str = key(Kind.TEXT, "", "For s3://: the id of the key; unset: the AWS variables or the role of the machine.", secret=True)
    secret_key: str = key(Kind.TEXT, "", "For s3://: the secret of the key.", secret=True)
    backup_interval_ms: int = key(Kind.MS, 0, "Time between backups of the cluster to remote.url; 0: none.", name="remote.backup_interval")
    backup_keep_ms: int = key(
        Kind.MS, 86_400_000, 'How far back in time a restore can go, such as "7d". Needs backup_interval.', 1_000, name="remote.backup_keep"
    )


@dataclass(frozen=True, slots=True)
class WorkersConfig:
    SECTION = "workers"
    count: str = key(Kind.COUNT, "1", "Worker processes, each a broker of its own; auto: one per core.", env=("CLUSTER_WORKERS", "WORKERS"))
    first_port: int = key(Kind.INT, 0, "First of three ports for each worker; 0: kafka_port + 100.", 0, PORT_MAX)
    memory_limit: int = key(Kind.SIZE, 1024 * MIB, "Bytes of memory for one worker.", 128 * MIB, env=("WORKER_MEMORY_LIMIT",))
    memory_limit_total: int = key(Kind.SIZE, 0, "Bytes of memory for all workers; 0: that of the machine or cgroup.")
    memory_reservation: int = key(Kind.SIZE, 0, "Bytes of the memory of the machine or cgroup that the workers leave to other programs.")
    memory_warning_percent: int = key(Kind.INT, 75, "Share of a memory limit above which a warning is logged.", 1, 100)
    memory_critical_percent: int = key(Kind.INT, 90, "Share of a memory limit above which a worker is restarted.", 1, 100)
    max_crashes: int = key(Kind.INT, 10, "Crashes in an hour after which a worker stays down.", 1, 1000)
    restart_delay_ms: int = key(Kind.MS, 5000, "Pause before a crashed worker is started again.", 0, 3_600_000, env=("WORKER_RESTART_DELAY",))
    health_check_interval_ms: int = key(Kind.MS, 30_000, "Time between health checks.", 100, 3_600_000, env=("HEALTH_CHECK_INTERVAL",))
    health_check_timeout_ms: int = key(Kind.MS, 5000, "Time in which a worker must answer a health check.", 10, 3_600_000)
    health_check_max_failures: int = key(Kind.INT, 2, "Missed health checks in a row after which a worker is killed.", 1, 1000)
    grace_period_ms: int = key(Kind.MS, 120_000, "Time without health checks for a worker that starts.", 100, 86_400_000)
    heartbeat_interval_ms: int = key(Kind.MS, 30_000, "Time between reports of a worker.", 100, 86_400_000, env=("HEALTH_REPORT_INTERVAL",))
    ipc_timeout_ms: int = key(Kind.MS, 30_000, "Time in which a worker must answer a message of the supervisor.", 10, 3_600_000)
    ipc_max_message_size: int = key(Kind.SIZE, 32 * MIB, "Bytes of such an answer; the metrics are the largest.", 16 * 1024, 1024 * MIB)
    ipc_compression: bool = key(Kind.BOOL, False, "Compress these answers with gzip.")
    shutdown_timeout_ms: int = key(
        Kind.MS, 30_000, "Time in which a worker must stop, before it is killed.", 100, 3_600_000, env=("GRACEFUL_SHUTDOWN_TIMEOUT",)
    )
    min: int = key(Kind.INT, 1, "Fewest workers.", 1, WORKERS_MAX, env=("CLUSTER_MIN_WORKERS",))
    max: int = key(Kind.INT, 0, "Most workers; 0: the number does not follow the load.", 0, WORKERS_MAX, env=("CLUSTER_MAX_WORKERS",))
    scale_up_percent: int = key(Kind.INT, 80, "Average CPU use of a core above which a worker is added.", 1, 100)
    scale_down_percent: int = key(Kind.INT, 30, "Average CPU use of a core below which a worker is removed.", 0, 99)
    scale_up_response_ms: int = key(Kind.MS, 1000, "Average time of Produce requests above which a worker is added; 0: ignored.", 0, 3_600_000)
    scale_up_queue_length: int = key(Kind.INT, 50, "Waiting Produce requests per worker above which one is added; 0: ignored.", 0, 1_000_000)
    scale_checks: int = key(Kind.INT, 3, "Health checks in a row that must agree before a worker is added.", 1, 1000)
    scale_down_checks: int = key(Kind.INT, 3, "The same before a worker is removed.", 1, 1000)
    scale_pause_ms: int = key(Kind.MS, 300_000, "Time from the end of a change to the next automatic one.", 0, 86_400_000)
    scale_timeout_ms: int = key(Kind.MS, 21_600_000, "Time after which moves of partitions to or from a worker are cancelled.", 1000)
    api_host: str = key(Kind.HOST, "127.0.0.1", "Address that the HTTP port of the supervisor binds.")
    api_port: int = key(Kind.INT, 9000, "HTTP port of the supervisor; 0: none.", 0, PORT_MAX, env=("CLUSTER_API_PORT",))
    log_stats: bool = key(Kind.BOOL, False, "Log statistics of the workers after each heartbeat.", env=("LOG_CLUSTER_STATS",))
    balancing: str = key(
        Kind.TEXT,
        ROUND_ROBIN,
        "Which worker gets the next connection to the shared port: each in turn, or the one with the fewest.",
        choices=(ROUND_ROBIN, LEAST_CONNECTIONS),
        name="workers.load_balancing.strategy",
    )
    healthy_only: bool = key(Kind.BOOL, True, "An unhealthy worker gets none, unless all are unhealthy.", name="workers.load_balancing.healthy_only")


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """Configuration of one node, or of one of its workers.

    `kafka`: broker settings by Kafka name. `cluster_enabled`: False = single node without a Raft listener. Without `seeds`, a node with an empty
    data directory creates a cluster, which others can join later.
    """

    node_id: int
    data_dir: Path
    storage: StorageConfig
    listeners: tuple[ListenerConfig, ...] = (PLAIN_LISTENER,)
    """Either Kafka's named listeners, or one without a name. At least one is open."""
    advertised_host: str = key(Kind.TEXT, "", "Host for clients; unset: the host of the Raft address; on a single machine, the one that they used.")
    kafka_setup: bool = key(Kind.BOOL, False, "Obey Kafka's listeners, ids, log.dirs and authorizer; unset: see docs/guides/kafka-setup.md.")
    allow_open_ports: bool = key(Kind.BOOL, False, "true: open this node's Kafka ports even without the logins or ACLs that most other nodes have.")
    accept_differences: tuple[str, ...] = key(Kind.LIST, (), "Keys and settings that differ between nodes on purpose; they do not degrade health.")
    log: str = key(Kind.LEVELS, "info", "Log level, or target=level pairs separated by commas.", env=("RUST_LOG",))
    log_format: str = key(Kind.TEXT, "text", "Format of log lines.", choices=("text", "json"))
    log_timestamps: bool = key(Kind.BOOL, True, "Begin text log lines with the time in UTC; never under journald, which adds its own.")
    cpu_profile: bool = key(Kind.BOOL, False, "Profile the CPU from the start of the node; see docs/operations/profiling.md.")
    low_memory_mode: bool = key(Kind.BOOL, False, "For small machines: less memory, at the price of speed (docs/operations/sizing.md).")
    admin: AdminConfig = field(default_factory=AdminConfig)
    raft_host: str = "0.0.0.0"
    raft_port: int = 9093
    advertised_raft_address: str = ""
    cluster_enabled: bool = False
    seeds: tuple[Seed, ...] = ()
    raft: RaftConfig = field(default_factory=RaftConfig)
    network: NetworkConfig = field(default_factory=NetworkConfig)
    kafka: Mapping[str, str] = field(default_factory=dict, repr=False)
    audit: AuditConfig = field(default_factory=AuditConfig)
    health_check: HealthCheckConfig = field(default_factory=HealthCheckConfig)
    issuer: Issuer | None = None
    """Of bearer tokens, from the settings without a listener's prefix."""
    workers: WorkersConfig = field(default_factory=WorkersConfig)
    remote: RemoteConfig = field(default_factory=RemoteConfig)
    first_topics: tuple[tuple[str, int, int, str], ...] = ()
    """Created at the start if they are missing: name, partitions, replicas, and cleanup.policy or ""."""
    worker: int | None = None
    """The number of this worker, if a supervisor has started the process."""
    source: tuple[str, dict[str, Value], tuple[str, ...]] | None = field(default=None, repr=False, compare=False)
    """If the default file was read: its text, the keys that any source has set, and the names that this file has decided."""

    @property
    def open_listeners(self) -> tuple[ListenerConfig, ...]:
        return tuple(one for one in self.listeners if not one.closed)

    @property
    def kafka_host(self) -> str:
        return self.open_listeners[0].host

    @property
    def kafka_port(self) -> int:
        return self.open_listeners[0].port

    @property
    def admin_host(self) -> str:
        return self.admin.host

    @property
    def services_host(self) -> str:
        return self.admin.services_host or self.admin.host

    @property
    def admin_port(self) -> int:
        return self.admin.port


def single_node(data_dir: Path) -> NodeConfig:
    """Default configuration of a single node, with all files below `data_dir`."""
    return NodeConfig(1, data_dir, StorageConfig(data_dir / "wal", data_dir / "snapshots"))
