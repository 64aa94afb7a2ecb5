"""Keys that the node does not get as they are: they are checked, or become listeners, addresses and paths. All others are in `broker.config`."""

from __future__ import annotations

from dataclasses import dataclass

from broker.config import PORT_MAX, WORKERS_MAX, Kind, key


@dataclass(frozen=True, slots=True)
class Inputs:
    kafka_port: int = key(Kind.INT, 9092, "Port of the Kafka listener.", 1, PORT_MAX)
    kafka_host: str = key(Kind.HOST, "0.0.0.0", "Address that the Kafka listener binds.")
    shared_port: int = key(Kind.INT, 0, "A further port for clients, on which several nodes of a machine listen; 0: none.", 0, PORT_MAX)
    data_dir: str = key(Kind.PATH, "", "Data directory; unset: /var/lib/chronik/data if writable, else ./chronik-data.")
    advertised_port: int = key(Kind.INT, 0, "Port announced to clients, if they reach kafka_port under another number; 0: kafka_port.", 0, PORT_MAX)
    cert_file: str = key(
        Kind.PATH, "", "Certificate of the Kafka port, with its chain (PEM). If it is set, clients must use TLS.", name="kafka_tls.cert_file"
    )
    key_file: str = key(Kind.PATH, "", "Private key of the certificate; unset: it is in the same file.", name="kafka_tls.key_file")
    client_ca_file: str = key(
        Kind.PATH, "", "If it is set, clients need a certificate that one of these authorities has signed.", name="kafka_tls.client_ca_file"
    )
    live_ca_file: str = key(
        Kind.PATH, "", "Authorities of the nodes' certificates. With TLS, the live feed works only if it is set.", name="kafka_tls.live_ca_file"
    )
    jwks_url: str = key(
        Kind.TEXT, "", "URL of the keys that sign bearer tokens. If it is set, clients must log in (docs/guides/logins.md).", name="oauth.jwks_url"
    )
    issuer: str = key(Kind.TEXT, "", "The claim `iss` that a token must have.", name="oauth.issuer")
    audience: str = key(Kind.TEXT, "", "The claim `aud` must have one of these names, separated by commas.", name="oauth.audience")
    user_claim: str = key(Kind.TEXT, "", "The claim with the name of the user; unset: `sub`.", name="oauth.user_claim")
    issuer_ca_file: str = key(Kind.PATH, "", "Authorities that are trusted for `jwks_url` (PEM); unset: those of this machine.", name="oauth.ca_file")
    admin_socket: str = key(Kind.PATH, "", "Unix socket on which a worker answers its supervisor. Set by the supervisor.", name="admin.socket")
    admin_cert_file: str = key(
        Kind.PATH, "", "Certificate of the admin port, with its chain (PEM). If it is set, all but probes need HTTPS.", name="admin.tls_cert_file"
    )
    admin_key_file: str = key(Kind.PATH, "", "Private key of the certificate; unset: it is in the same file.", name="admin.tls_key_file")
    admin_client_ca_file: str = key(
        Kind.PATH, "", "A client's certificate of one of these authorities is a login on the admin port.", name="admin.tls_client_ca_file"
    )
    admin_ca_file: str = key(
        Kind.PATH, "", "Authorities of the nodes' admin ports, for diagnostics; unset: cluster.network.tls_ca_file.", name="admin.tls_ca_file"
    )
    principal_rules: str = key(
        Kind.TEXT, "", "Turn a client's certificate into its user; unset: ssl.principal.mapping.rules.", name="admin.principal_rules"
    )
    cluster_enabled: bool = key(
        Kind.BOOL, False, "Run as a member of a cluster; unset: true when an address or a seed of the cluster is set.", name="cluster.enabled"
    )
    node_id: int = key(
        Kind.INT, 1, "Id of this node; unique in the cluster, and never reused.", 0, 65_535, env=("CHRONIK_NODE_ID",), name="cluster.node_id"
    )
    worker: int = key(Kind.INT, 0, "Number of this worker on its machine. Set by the supervisor.", 0, WORKERS_MAX - 1, name="cluster.worker")
    node_addr: str = key(Kind.TEXT, "0.0.0.0:9093", "Address that the Raft listener binds.", env=("CHRONIK_NODE_ADDR",), name="cluster.node_addr")
    advertised_node_addr: str = key(
        Kind.TEXT, "", "Raft address that other nodes connect to.", env=("CHRONIK_ADVERTISED_NODE_ADDR",), name="cluster.advertised_node_addr"
    )
    seed_nodes: tuple[str, ...] = key(
        Kind.LIST, (), "Nodes to contact first, as id@host:port; []: create a cluster.", env=("CHRONIK_SEED_NODES",), name="cluster.seed_nodes"
    )
    election_timeout_ms_max: int = key(
        Kind.MS,
        0,
        "Upper end of the random election timeout; 0: one and a half times the lower.",
        0,
        1_200_000,
        name="cluster.raft.election_timeout_max_ms",
    )
    pre_vote: bool = key(Kind.BOOL, True, "Ask the others before an election raises the term. Cannot be turned off.", name="cluster.raft.pre_vote")
    install_snapshot_timeout_s: int = key(
        Kind.SECONDS, 300, "Time limit for sending a snapshot.", 1, 86_400, name="cluster.raft.install_snapshot_timeout_secs"
    )
    node_cert_file: str = key(
        Kind.PATH, "", "Certificate for connections between nodes (PEM), which are then encrypted.", name="cluster.network.tls_cert_file"
    )
    node_key_file: str = key(Kind.PATH, "", "Private key of the certificate.", name="cluster.network.tls_key_file")
    node_ca_file: str = key(Kind.PATH, "", "Certificates of trusted authorities for connections between nodes.", name="cluster.network.tls_ca_file")
    wal_sync_mode: str = key(
        Kind.TEXT, "always", "Every record is fsynced, also with periodic.", choices=("always", "periodic"), name="cluster.storage.wal_sync_mode"
    )
    worker_listeners: str = key(Kind.TEXT, "", "The listeners of one worker. Set by its supervisor.", secret=True, name="workers.listeners")
    node_tls: str = key(Kind.TEXT, "", "TLS between nodes, for workers. Set from Kafka's controller listener.", secret=True, name="workers.node_tls")
