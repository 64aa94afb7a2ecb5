"""Definitions of the broker settings.

A broker setting that determines a topic's default is implemented exactly if the topic's setting is; a test checks it.
"""

from __future__ import annotations

from broker.settings.definition import INT_MAX, LONG_MAX, Choices, Form, Range, SettingDefinition, SettingType, Valid
from broker.settings.groups import GROUP_BROKER_SETTINGS
from broker.settings.topic import COMPRESSION_TYPES, NEVER_UNCLEAN, ONE_ENTRY, TIMESTAMP_TYPES
from chronik._kafka.pause import PAUSE_FORM, RETENTION_PAUSE
from chronik._kafka.security.credentials import MECHANISMS

AUTHORIZER, SUPER_USERS, OPEN_WITHOUT_ACLS = ACL_SETTINGS = ("authorizer.class.name", "super.users", "allow.everyone.if.no.acl.found")
"""They are set for all brokers or in the configuration, but not dynamically for one broker."""
GROUP_PROTOCOLS = "group.coordinator.rebalance.protocols"
REPLICA_SELECTOR = "replica.selector.class"

_T = SettingType
_POSITIVE = Range(1)
_NOT_NEGATIVE = Range(0)


def _static(
    name: str, kind: SettingType, default: str | None, doc: str, valid: Valid = None, acts: bool = False, unneeded: bool = False
) -> SettingDefinition:
    return SettingDefinition(name, kind, default, doc, valid, True, (), acts, unneeded)


def _dynamic(
    name: str, kind: SettingType, default: str | None, doc: str, valid: Valid = None, acts: bool = False, unneeded: bool = False
) -> SettingDefinition:
    return SettingDefinition(name, kind, default, doc, valid, False, (), acts, unneeded)


_IDENTITY = (
    _static("broker.id", _T.INT, "-1", "Id of this broker; sets cluster.node_id with kafka_setup.", Range(-1)),
    _static("node.id", _T.INT, "-1", "Same as broker.id.", Range(-1)),
    _static("broker.rack", _T.STRING, None, "Rack of this broker; the replicas of a partition are spread over racks.", acts=True),
    _static(
        "process.roles",
        _T.LIST,
        "broker,controller",
        "Roles of this process; every node is a broker and can be the controller.",
        Choices(("broker", "controller")),
    ),
    _static("cluster.id", _T.STRING, None, "Id of the cluster, generated at its creation."),
    _static(
        "listeners",
        _T.LIST,
        "PLAINTEXT://:9092",
        "Addresses that accept client connections; acts only at the start, with kafka_setup (docs/guides/listeners.md).",
    ),
    _static(
        "advertised.listeners", _T.LIST, None, "Addresses returned to clients; acts only at the start, with kafka_setup (docs/guides/listeners.md)."
    ),
    _static(
        "listener.security.protocol.map",
        _T.STRING,
        "PLAINTEXT:PLAINTEXT",
        "Security protocol of each listener; acts only at the start, with kafka_setup (docs/guides/listeners.md).",
    ),
    _static("inter.broker.listener.name", _T.STRING, None, "In Kafka, the listener between brokers; here they use the Raft port."),
    _static("controller.listener.names", _T.LIST, "RAFT", "In Kafka, the listener between controllers; here they use the Raft port."),
    _static("controller.quorum.voters", _T.LIST, "", "Sets cluster.seed_nodes with kafka_setup. The voters are chosen automatically."),
    _static("log.dir", _T.STRING, "data", "Sets data_dir with kafka_setup."),
    _static("log.dirs", _T.STRING, None, "Same as log.dir; a node has one data directory."),
    _static("metadata.log.dir", _T.STRING, None, "Directory of the metadata log; always the data directory."),
    _static("inter.broker.protocol.version", _T.STRING, "4.0-IV3", "For older tools; newer ones read the feature metadata.version."),
)

_NETWORK = (
    _dynamic("num.network.threads", _T.INT, "3", "In Kafka, threads for connections; here one event loop handles them.", _POSITIVE),
    _dynamic("num.io.threads", _T.INT, "8", "In Kafka, threads for requests; here one event loop handles them.", _POSITIVE),
    _dynamic("background.threads", _T.INT, "10", "In Kafka, threads for background work.", _POSITIVE),
    _static("queued.max.requests", _T.INT, "500", "In Kafka, the length of the request queue; here the memory budget limits it.", _POSITIVE),
    _static(
        "queued.max.request.bytes",
        _T.LONG,
        "-1",
        "Memory budget for clients, log and reads, at least 128 MiB; -1 = a quarter of the machine's or container's RAM (docs/reference/limits.md).",
        Range(-1),
        acts=True,
    ),
    _static("socket.send.buffer.bytes", _T.INT, "102400", "Send buffer of a connection's socket; -1 = the system's.", Range(-1)),
    _static("socket.receive.buffer.bytes", _T.INT, "102400", "Receive buffer of a connection's socket; -1 = the system's.", Range(-1)),
    _static("socket.listen.backlog.size", _T.INT, "50", "Length of the queue of connections that are not accepted yet.", _POSITIVE),
    _static("socket.request.max.bytes", _T.INT, "104857600", "Size limit of a request; a larger one closes the connection.", _POSITIVE, acts=True),
    _static("request.timeout.ms", _T.INT, "30000", "Timeout of requests between nodes.", _POSITIVE),
    _dynamic("max.connections", _T.INT, str(INT_MAX), "Limit of client connections; further ones are refused.", _POSITIVE, acts=True),
    _dynamic("max.connections.per.ip", _T.INT, str(INT_MAX), "Limit of connections from one IP address.", _NOT_NEGATIVE, acts=True),
    _dynamic(
        "max.connections.per.ip.overrides", _T.STRING, "", "Exceptions from max.connections.per.ip, as address:count, comma separated.", acts=True
    ),
    _dynamic("max.connection.creation.rate", _T.INT, str(INT_MAX), "New connections per second.", _POSITIVE),
    _static("connections.max.idle.ms", _T.LONG, "600000", "Idle connections are closed after this time; -1 = never.", Range(-1), acts=True),
    _static("connections.max.reauth.ms", _T.LONG, "0", "Maximum lifetime of an authenticated session; 0 = unlimited.", _NOT_NEGATIVE, acts=True),
    _static(
        "connection.failed.authentication.delay.ms", _T.INT, "100", "Delay of the response to a failed authentication.", Range(0, 60_000), acts=True
    ),
)

DEFAULT_FACTOR = "default.replication.factor"

_TOPICS = (
    _static("auto.create.topics.enable", _T.BOOLEAN, "true", "Create unknown topics when clients request their metadata.", acts=True),
    _static("delete.topic.enable", _T.BOOLEAN, "true", "Allow deletion of topics.", acts=True),
    _static("num.partitions", _T.INT, "1", "Default number of partitions of a topic.", _POSITIVE, acts=True),
    _static(
        DEFAULT_FACTOR,
        _T.INT,
        None,
        "Replicas of a new topic. Unset: three, or one on each of fewer nodes.",
        _POSITIVE,
        acts=True,
    ),
    _static("create.topic.policy.class.name", _T.CLASS, None, "In Kafka, a Java class that validates new topics."),
    _static("alter.config.policy.class.name", _T.CLASS, None, "In Kafka, a Java class that validates changes of settings."),
    SettingDefinition("unclean.leader.election.enable", _T.BOOLEAN, "false", "Default of the topic setting of this name.", ceiling=NEVER_UNCLEAN),
    _dynamic("min.insync.replicas", _T.INT, "1", "Default of the topic setting of this name.", _POSITIVE, acts=True),
    _dynamic(
        "max.decompressed.message.bytes", _T.INT, "2147483639", "Default of the topic setting of this name.", Range(1, 2_147_483_639), acts=True
    ),
    _dynamic("compression.type", _T.STRING, "producer", "Default of the topic setting of this name.", Choices(COMPRESSION_TYPES), acts=True),
    _dynamic("compression.gzip.level", _T.INT, "-1", "Default of the topic setting of this name.", Range(-1, 9, but_not=0), acts=True),
    _dynamic("compression.lz4.level", _T.INT, "9", "Default of the topic setting of this name.", Range(1, 17), acts=True),
    _dynamic("compression.zstd.level", _T.INT, "3", "Default of the topic setting of this name.", Range(-131072, 22), acts=True),
    SettingDefinition(
        "message.max.bytes",
        _T.INT,
        "1048588",
        "Default of max.message.bytes of topics. A value above 64 MiB acts as 64 MiB.",
        _NOT_NEGATIVE,
        ceiling=ONE_ENTRY,
        acts=True,
    ),
)

_LOG = (
    SettingDefinition(
        "log.cleanup.policy",
        _T.LIST,
        "delete",
        "Default of cleanup.policy of topics.",
        Choices(("compact", "delete")),
        acts=True,
    ),
    _dynamic("log.retention.ms", _T.LONG, None, "Default of retention.ms of topics; unset = log.retention.minutes.", Range(-1, but_not=0), acts=True),
    _static(
        "log.retention.minutes", _T.INT, None, "Same as log.retention.ms, in minutes; unset = log.retention.hours.", Range(-1, but_not=0), acts=True
    ),
    _static("log.retention.hours", _T.INT, "168", "Same as log.retention.ms, in hours.", Range(-1, but_not=0), acts=True),
    _dynamic("log.retention.bytes", _T.LONG, "-1", "Default of retention.bytes of topics.", Range(-1), acts=True),
    _static("log.retention.check.interval.ms", _T.LONG, "300000", "Interval of the check for expired segments.", _POSITIVE, acts=True),
    _dynamic("log.segment.bytes", _T.INT, "1073741824", "Default of segment.bytes of topics.", Range(1024 * 1024, INT_MAX), acts=True),
    _dynamic("log.segment.delete.delay.ms", _T.LONG, "60000", "Default of file.delete.delay.ms of topics.", _NOT_NEGATIVE, acts=True),
    _dynamic("log.roll.ms", _T.LONG, None, "Default of segment.ms of topics; unset = log.roll.hours.", _POSITIVE, acts=True),
    _static("log.roll.hours", _T.INT, "168", "Same as log.roll.ms, in hours.", _POSITIVE, acts=True),
    _dynamic("log.roll.jitter.ms", _T.LONG, None, "Default of segment.jitter.ms of topics; unset = log.roll.jitter.hours.", _NOT_NEGATIVE, acts=True),
    _static("log.roll.jitter.hours", _T.INT, "0", "Same as log.roll.jitter.ms, in hours.", _NOT_NEGATIVE, acts=True),
    _dynamic("log.index.size.max.bytes", _T.INT, "10485760", "Default of segment.index.bytes of topics.", Range(4), unneeded=True),
    _dynamic("log.index.interval.bytes", _T.INT, "4096", "Default of index.interval.bytes of topics.", _NOT_NEGATIVE, unneeded=True),
    _dynamic("log.preallocate", _T.BOOLEAN, "false", "Default of preallocate of topics.", unneeded=True),
    _dynamic("log.flush.interval.messages", _T.LONG, str(LONG_MAX), "Not needed: every acknowledged record is fsynced.", _POSITIVE, unneeded=True),
    _dynamic("log.flush.interval.ms", _T.LONG, None, "Not needed: every acknowledged record is fsynced.", _NOT_NEGATIVE, unneeded=True),
    _static(
        "log.flush.scheduler.interval.ms", _T.LONG, str(LONG_MAX), "Not needed: every acknowledged record is fsynced.", _NOT_NEGATIVE, unneeded=True
    ),
    _dynamic(
        "log.message.timestamp.type", _T.STRING, "CreateTime", "Default of message.timestamp.type of topics.", Choices(TIMESTAMP_TYPES), acts=True
    ),
    _dynamic(
        "log.message.timestamp.before.max.ms",
        _T.LONG,
        str(LONG_MAX),
        "Default of message.timestamp.before.max.ms of topics.",
        _NOT_NEGATIVE,
        acts=True,
    ),
    _dynamic(
        "log.message.timestamp.after.max.ms", _T.LONG, "3600000", "Default of message.timestamp.after.max.ms of topics.", _NOT_NEGATIVE, acts=True
    ),
    _dynamic("log.local.retention.bytes", _T.LONG, "-2", "Default of local.retention.bytes of topics.", Range(-2), acts=True),
    _dynamic("log.local.retention.ms", _T.LONG, "-2", "Default of local.retention.ms of topics.", Range(-2), acts=True),
    _static("log.cleaner.enable", _T.BOOLEAN, "true", "Compact topics with cleanup.policy=compact.", acts=True),
    _dynamic("log.cleaner.threads", _T.INT, "1", "Threads for compaction.", _NOT_NEGATIVE),
    _dynamic("log.cleaner.backoff.ms", _T.LONG, "15000", "Pause between checks for topics to compact.", _NOT_NEGATIVE, acts=True),
    _dynamic("log.cleaner.dedupe.buffer.size", _T.LONG, "134217728", "Memory for the keys of one compaction.", _POSITIVE, acts=True),
    _dynamic("log.cleaner.io.max.bytes.per.second", _T.DOUBLE, "1.7976931348623157E308", "I/O limit of compaction, in bytes per second.", acts=True),
    _dynamic("log.cleaner.delete.retention.ms", _T.LONG, "86400000", "Default of delete.retention.ms of topics.", _NOT_NEGATIVE, acts=True),
    _dynamic("log.cleaner.min.cleanable.ratio", _T.DOUBLE, "0.5", "Default of min.cleanable.dirty.ratio of topics.", Range(0, 1), acts=True),
    _dynamic("log.cleaner.min.compaction.lag.ms", _T.LONG, "0", "Default of min.compaction.lag.ms of topics.", _NOT_NEGATIVE, acts=True),
    _dynamic("log.cleaner.max.compaction.lag.ms", _T.LONG, str(LONG_MAX), "Default of max.compaction.lag.ms of topics.", _POSITIVE, acts=True),
)

_REPLICATION = (
    _static(
        "replica.lag.time.max.ms",
        _T.LONG,
        "30000",
        "A replica that has not caught up with the leader for this time is removed from the ISR.",
        _POSITIVE,
        acts=True,
    ),
    _static(
        "replica.fetch.max.bytes",
        _T.INT,
        "1048576",
        "In Kafka, size limit of a follower's fetch per partition; here replication uses Raft.",
        _NOT_NEGATIVE,
    ),
    _static("replica.fetch.response.max.bytes", _T.INT, "10485760", "In Kafka, size limit of a response to a follower.", _NOT_NEGATIVE),
    _static("replica.fetch.wait.max.ms", _T.INT, "500", "In Kafka, maximum wait of a follower's fetch.", _NOT_NEGATIVE),
    _static("replica.socket.timeout.ms", _T.INT, "30000", "In Kafka, timeout of a follower's requests.", _NOT_NEGATIVE),
    _dynamic("num.replica.fetchers", _T.INT, "1", "In Kafka, threads for replication from each broker.", _POSITIVE),
    _dynamic(
        "leader.replication.throttled.rate",
        _T.LONG,
        str(LONG_MAX),
        "Bytes per second that this broker sends to replicas that catch up, if their topic throttles them.",
        _NOT_NEGATIVE,
        acts=True,
    ),
    _dynamic(
        "follower.replication.throttled.rate",
        _T.LONG,
        str(LONG_MAX),
        "Bytes per second that this broker's replicas receive while they catch up, if their topic throttles them.",
        _NOT_NEGATIVE,
        acts=True,
    ),
    _static("auto.leader.rebalance.enable", _T.BOOLEAN, "true", "Transfer leadership back to preferred replicas that are in sync.", acts=True),
    _static("leader.imbalance.check.interval.seconds", _T.LONG, "300", "Interval of the check for leaders that are not preferred.", _POSITIVE),
    _static("controlled.shutdown.enable", _T.BOOLEAN, "true", "Transfer leadership to other brokers before stopping."),
    _static("controller.quorum.election.timeout.ms", _T.INT, "1000", "Election timeout of the metadata; set in cluster.raft."),
    _static("controller.quorum.fetch.timeout.ms", _T.INT, "2000", "In Kafka, time without a leader after which a controller starts an election."),
    _static("broker.heartbeat.interval.ms", _T.INT, "2000", "In Kafka, interval of a broker's heartbeats to the controller.", _POSITIVE),
    _static("broker.session.timeout.ms", _T.INT, "9000", "Metadata leaves out a broker that has not responded for this long.", _POSITIVE, acts=True),
)

_FETCH_AND_PRODUCERS = (
    _static("fetch.max.bytes", _T.INT, "57671680", "Size limit of a fetch response.", Range(1024), acts=True),
    _static("max.incremental.fetch.session.cache.slots", _T.INT, "1000", "Number of cached fetch sessions (KIP-227).", _NOT_NEGATIVE, acts=True),
    _dynamic(
        REPLICA_SELECTOR,
        _T.STRING,
        None,
        "RackAwareReplicaSelector: consumers with client.rack read from a replica in their rack (docs/guides/nearest-replica.md).",
        Form(r"|(org\.apache\.kafka\.common\.replica\.)?RackAwareReplicaSelector", "RackAwareReplicaSelector or empty: Java classes cannot run here"),
        acts=True,
    ),
    _static(
        "telemetry.max.bytes",
        _T.INT,
        "1048576",
        "Size limit of the metrics that a client pushes at once; more than 1 MiB acts as 1 MiB.",
        _POSITIVE,
        acts=True,
    ),
    _static("max.request.partition.size.limit", _T.INT, "2000", "Partitions in one response of DescribeTopicPartitions.", _POSITIVE, acts=True),
    _dynamic(
        "producer.id.expiration.ms", _T.INT, "86400000", "State of a producer id is removed after this time without records.", _POSITIVE, acts=True
    ),
    _static(
        "producer.id.expiration.check.interval.ms",
        _T.INT,
        "600000",
        "Interval of the check for expired producer ids; more than 10 minutes acts as 10 minutes.",
        _POSITIVE,
        acts=True,
    ),
    _static("quota.window.num", _T.INT, "11", "A client may use its quota for so many windows, less one, at once.", _POSITIVE, acts=True),
    _static("quota.window.size.seconds", _T.INT, "1", "Duration of one window for quotas.", _POSITIVE, acts=True),
)

_COORDINATORS = (
    _static("offsets.topic.num.partitions", _T.INT, "50", "Partitions of __consumer_offsets.", _POSITIVE, acts=True),
    _static("offsets.topic.replication.factor", _T.SHORT, "3", "Replicas of __consumer_offsets.", _POSITIVE, acts=True),
    _static("offsets.topic.segment.bytes", _T.INT, "104857600", "Segment size of __consumer_offsets.", _POSITIVE, acts=True),
    _static("offsets.topic.compression.codec", _T.INT, "0", "Compression of __consumer_offsets."),
    _static(
        "offsets.retention.minutes",
        _T.INT,
        "10080",
        "Retention of the offsets of an empty group. Unless it is lowered, they also stay while they point into their partitions.",
        _POSITIVE,
        acts=True,
    ),
    _static("offsets.retention.check.interval.ms", _T.LONG, "600000", "Interval of the check for expired offsets.", _POSITIVE, acts=True),
    _static("offset.metadata.max.bytes", _T.INT, "4096", "Size limit of the metadata of a committed offset.", acts=True),
    _static("offsets.commit.timeout.ms", _T.INT, "5000", "Timeout for the replication of an offset commit.", _POSITIVE),
    _static("offsets.load.buffer.size", _T.INT, "5242880", "In Kafka, bytes read at a time while loading offsets.", _POSITIVE),
    _static("group.min.session.timeout.ms", _T.INT, "6000", "Minimum session timeout of a member.", acts=True),
    _static("group.max.session.timeout.ms", _T.INT, "1800000", "Maximum session timeout of a member.", acts=True),
    _static(
        "group.initial.rebalance.delay.ms", _T.INT, "3000", "Time that a new group waits for more members before the first rebalance.", acts=True
    ),
    _static("group.max.size", _T.INT, str(INT_MAX), "Maximum number of members of a group.", _POSITIVE, acts=True),
    _static(
        GROUP_PROTOCOLS,
        _T.LIST,
        "classic,consumer,streams",
        "Leave out consumer or streams to refuse members with that group.protocol. Classic and share groups are always served.",
        Choices(("classic", "consumer", "share", "streams")),
        acts=True,
    ),
    *GROUP_BROKER_SETTINGS,
    _static("transaction.state.log.num.partitions", _T.INT, "50", "Partitions of __transaction_state.", _POSITIVE, acts=True),
    _static("transaction.state.log.replication.factor", _T.SHORT, "3", "Replicas of __transaction_state.", _POSITIVE, acts=True),
    _static("transaction.state.log.min.isr", _T.INT, "2", "min.insync.replicas of __transaction_state.", _POSITIVE, acts=True),
    _static("transaction.state.log.segment.bytes", _T.INT, "104857600", "Segment size of __transaction_state.", _POSITIVE, acts=True),
    _static("transaction.max.timeout.ms", _T.INT, "900000", "Maximum timeout of a transaction.", _POSITIVE, acts=True),
    _static(
        "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        _T.INT,
        "10000",
        "Interval of the check for transactions that have timed out; it acts as at least 100 ms and at most a second.",
        _POSITIVE,
        acts=True,
    ),
    _static(
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        _T.INT,
        "3600000",
        "Interval of the check for expired transactional ids; more than a minute acts as a minute.",
        _POSITIVE,
        acts=True,
    ),
    _static("transactional.id.expiration.ms", _T.INT, "604800000", "An unused transactional id is removed after this time.", _POSITIVE, acts=True),
    _dynamic(
        "transaction.partition.verification.enable",
        _T.BOOLEAN,
        "true",
        "Verify that a partition belongs to the transaction before transactional records are appended.",
        acts=True,
    ),
)

_SECURITY = (
    _dynamic(
        AUTHORIZER,
        _T.STRING,
        "",
        "StandardAuthorizer: ACLs are enforced (docs/guides/acls.md). Set it for all brokers, or with kafka_setup in the file of each.",
        acts=True,
    ),
    _dynamic(SUPER_USERS, _T.STRING, "", "Principals with all permissions, separated by semicolons.", acts=True),
    _dynamic(OPEN_WITHOUT_ACLS, _T.BOOLEAN, "false", "Allow everyone to access resources without ACLs.", acts=True),
    _static("security.inter.broker.protocol", _T.STRING, "PLAINTEXT", "Security protocol between brokers."),
    _dynamic(
        "sasl.enabled.mechanisms",
        _T.LIST,
        "",
        "Mechanisms with which clients must log in; empty: they need not (docs/guides/logins.md). In Kafka the default is GSSAPI.",
        Choices(MECHANISMS),
        acts=True,
    ),
    _static("delegation.token.secret.key", _T.PASSWORD, None, "Enables delegation tokens; the same on all nodes (docs/guides/logins.md).", acts=True),
    _static("delegation.token.max.lifetime.ms", _T.LONG, "604800000", "No delegation token is renewed beyond this age.", _POSITIVE, acts=True),
    _static("delegation.token.expiry.time.ms", _T.LONG, "86400000", "A delegation token must be renewed within this time.", _POSITIVE, acts=True),
    _dynamic("ssl.keystore.location", _T.STRING, None, "Key store; acts only at the start, with kafka_setup (docs/guides/listeners.md)."),
    _dynamic(
        "ssl.keystore.password", _T.PASSWORD, None, "Password of the key store; acts only at the start, with kafka_setup (docs/guides/listeners.md)."
    ),
    _dynamic(
        "ssl.key.password", _T.PASSWORD, None, "Password of the private key; acts only at the start, with kafka_setup (docs/guides/listeners.md)."
    ),
    _dynamic("ssl.truststore.location", _T.STRING, None, "Trust store; acts only at the start, with kafka_setup (docs/guides/listeners.md)."),
    _dynamic(
        "ssl.truststore.password",
        _T.PASSWORD,
        None,
        "Password of the trust store; acts only at the start, with kafka_setup (docs/guides/listeners.md).",
    ),
    _dynamic(
        "ssl.client.auth",
        _T.STRING,
        "none",
        "Whether clients must present a certificate; acts only at the start, with kafka_setup (docs/guides/listeners.md).",
        Choices(("required", "requested", "none")),
    ),
)

REPLACE_AFTER = "chronik.replace.node.after.ms"
REBALANCE_AFTER = "chronik.rebalance.after.ms"
KEEP_DELETED = "chronik.topic.undelete.ms"
MOVE_RATE = "chronik.move.bytes.per.second"

_OWN = (
    _dynamic(
        REPLACE_AFTER,
        _T.LONG,
        "-1",
        "Not in Kafka: rebuild the replicas of a node on others when it has been away for this time; -1 = never (docs/operations/membership.md).",
        Range(60_000, off=-1),
        acts=True,
    ),
    _dynamic(
        REBALANCE_AFTER,
        _T.LONG,
        "300000",
        "Not in Kafka: spread replicas and leaders this long after nodes have joined or were removed; -1 = never (docs/operations/membership.md).",
        Range(5_000, off=-1),
        acts=True,
    ),
    _dynamic(
        MOVE_RATE,
        _T.LONG,
        str(LONG_MAX),
        "Not in Kafka: bytes per second that a task such as `chronik rebalance` may copy from and to each node, unless the command sets a limit.",
        _POSITIVE,
        acts=True,
    ),
    _dynamic(
        KEEP_DELETED,
        _T.LONG,
        "0",
        "Not in Kafka: how long a deleted topic can be restored with chronik topic undelete. Its data needs disk space meanwhile.",
        _NOT_NEGATIVE,
        acts=True,
    ),
    _dynamic(
        RETENTION_PAUSE,
        _T.STRING,
        "",
        "Not in Kafka: a span of time that does not count towards the age of records and offsets. A restore sets it (docs/operations/restore.md).",
        Form(f"|{PAUSE_FORM}", "empty, or FROM-UNTIL in milliseconds since 1970"),
        acts=True,
    ),
)
"""Of the whole cluster: set them for all brokers."""

BROKER_SETTINGS: dict[str, SettingDefinition] = {
    definition.name: definition
    for definition in (*_IDENTITY, *_NETWORK, *_TOPICS, *_LOG, *_REPLICATION, *_FETCH_AND_PRODUCERS, *_COORDINATORS, *_SECURITY, *_OWN)
}
