"""The kinds of problems: what each means for users, its runbook, and which other kinds can cause it. `messages` uses this table.

A problem that loses data, or that outlasts its cause and then needs a repair, has no causes. It always gets a message of its own.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple


class Where(Enum):
    """The nodes on which a cause must be to explain a problem."""

    SAME_NODE = auto()
    ANY_NODE = auto()
    SILENT_NODES = auto()
    """Each node that does not respond."""
    MISSING_REPLICAS = auto()
    """Each node with a replica that is not in sync."""
    LEADERLESS = auto()
    """One replica of each partition without a leader."""
    UNWRITABLE = auto()
    """One replica of any partition that takes no writes."""


class Kind(NamedTuple):
    """The wording of one code. Its headline is `effect: cause`, and `{nodes}` stands for "node 2" or "nodes 2, 3".

    `runbook`: a page below docs/. `can_stop_partitions`: the partitions that are out of use, if there are any, replace `effect`.
    """

    effect: str
    cause: str
    runbook: str
    causes: tuple[str, ...] = ()
    where: Where = Where.SAME_NODE
    can_stop_partitions: bool = False


GOES_ON: Final = "Reads and writes go on"
INDEX: Final = "operations/README.md#find-the-runbook"
NO_LEADER: Final = "operations/no-leader.md"
_NOT_SERVED = "Clients are not served on {nodes}"
_SLOW = "Writes can be slow"
_FULL_SOON = "Writes will be refused if nothing changes"
_FEWER_COPIES = "Some partitions have one sound replica less"
_DISK_FULL = "operations/disk-full.md"
_LAG = "operations/replication-lag.md"
_DAMAGE = "operations/damaged-or-stuck.md#damaged-files"
_STAYS_AWAY = "operations/membership.md#a-node-that-stays-away"
_BACKUP = "operations/backup.md#watch-the-backup"
_TIERS = "guides/tiered-storage.md#faults"
_MIRRORS = "guides/mirrors.md#problems"
_TRANSACTIONS = "guides/transactions.md#failures"
_RENEWAL = "guides/tls.md#renewal"
_LIMITS = "internals/limits.md"
_STATE_LIMITS = "internals/limits.md#groups-and-transactions"
_QUEUES = "operations/queues.md"
_SCHEMAS = "guides/schema-validation.md"

FULL: Final = ("disk_full", "other_disk_full")
_SHORT = (*FULL, "disk_nearly_full", "other_disk_nearly_full")
_AWAY = ("node_unreachable",)
_STOPS_WRITES = (*_AWAY, *FULL, "leaderless_partitions")
_HOLDS_REPLICAS_BACK = (*_AWAY, *FULL, "failed", "stopping", "joining", "catching_up", "quarantined", "disk_limping", "cpu_limping")
_BUCKET = ("remote_failing", "remote_not_owner")

KINDS: Final[Mapping[str, Kind]] = {
    # Nodes
    "joining": Kind(_NOT_SERVED, "joining the cluster has not succeeded yet", "operations/node-does-not-join.md"),
    "catching_up": Kind(_NOT_SERVED, "the metadata is still being copied", _LAG),
    "stopping": Kind(_NOT_SERVED, "the process is stopping", "operations/node-down.md", ("failed",)),
    "failed": Kind(_NOT_SERVED, "an error has stopped the process", "operations/node-down.md"),
    "own_check_failed": Kind(
        "Load balancers are told to avoid {nodes}", "your own check fails", "operations/monitoring.md#a-health-check-of-your-own"
    ),
    "node_unreachable": Kind(GOES_ON, "there is no response from {nodes}", "operations/node-down.md", can_stop_partitions=True),
    "node_replaced": Kind("Replicas are being rebuilt on other nodes", "the wait for {nodes} is over", _STAYS_AWAY),
    "replacement_waits": Kind("Missing replicas are not rebuilt yet", "the replacement of a node has to wait", _STAYS_AWAY),
    "replacement_impossible": Kind("Missing replicas are not rebuilt", "no other node can take them", _STAYS_AWAY),
    "restart_would_fail": Kind("A restart of {nodes} would fail", "the configuration or a file has changed", INDEX),
    "reconnect_would_fail": Kind("A restart would cut a node off", "new connections from {nodes} fail", _RENEWAL),
    "settings_differ": Kind("Clients are treated differently by each node", "settings differ", "operations/differing-nodes.md#settings"),
    "clock_skew": Kind("Certificates and tokens may be refused", "the clock differs on {nodes}", "operations/differing-nodes.md#clocks"),
    "repeated_errors": Kind("Some work is not done on {nodes}", "an error keeps recurring", INDEX),
    # Replication
    "no_leader": Kind("Topics and settings cannot be changed", "the metadata has no leader", NO_LEADER, _AWAY, Where.SILENT_NODES, True),
    "quorum_at_risk": Kind("One more failure stops the cluster", "a node does not respond", NO_LEADER, _AWAY, Where.SILENT_NODES),
    "voters_missing": Kind("One failure can stop the cluster", "not all of its nodes have joined", NO_LEADER),
    "leaderless_partitions": Kind("Some partitions cannot be used", "no leader is elected", NO_LEADER, (*_AWAY, *FULL), Where.LEADERLESS, True),
    "lost_partitions": Kind("Some partitions are lost", "all their replicas were on removed nodes", "operations/majority-lost.md"),
    "under_replicated_partitions": Kind(GOES_ON, "replicas are missing or behind", _LAG, _HOLDS_REPLICAS_BACK, Where.MISSING_REPLICAS, True),
    "replica_lagging": Kind("Clients may see old topics and leaders on {nodes}", "the metadata is behind", _LAG, _HOLDS_REPLICAS_BACK),
    "learner": Kind("Clients may see old topics and leaders on {nodes}", "the metadata is still being copied", _LAG, _HOLDS_REPLICAS_BACK),
    "replicas_postponed": Kind("Topics lack replicas", "new replicas lack disk space", f"{_DISK_FULL}#a-task-needs-room", _SHORT, Where.ANY_NODE),
    "rebalance_postponed": Kind("The load stays uneven", "the rebalance lacks disk space", f"{_DISK_FULL}#a-task-needs-room", _SHORT, Where.ANY_NODE),
    # Disks
    "disk_full": Kind(GOES_ON, "{disks} full", _DISK_FULL, can_stop_partitions=True),
    "other_disk_full": Kind(GOES_ON, "a disk without segments is full on {nodes}", "operations/disks.md", can_stop_partitions=True),
    "disk_nearly_full": Kind("Little room is left for writes", "{disks} nearly full", _DISK_FULL),
    "other_disk_nearly_full": Kind("Little room is left for writes", "a disk without segments is nearly full on {nodes}", "operations/disks.md"),
    "disk_filling": Kind(_FULL_SOON, "{disks} filling up", _DISK_FULL, ("disk_full", "disk_nearly_full")),
    "inodes_short": Kind(_FULL_SOON, "{disks} short of inodes", _DISK_FULL, ("disk_full",)),
    "large_batch_refused": Kind("Very large batches are refused", "{disks} short of space", _DISK_FULL, _SHORT),
    "compaction_failing": Kind("Compacted topics keep growing", "compaction fails on {nodes}", INDEX, FULL),
    "disk_failed": Kind("Reads and writes may fail on {nodes}", "the data directory is not readable", _DAMAGE),
    "disk_slow": Kind(_SLOW, "{disks} slow", "operations/high-write-latency.md", ("disk_limping",)),
    "disk_limping": Kind("Other nodes do the work of {nodes}", "{disks} slow or hung", "operations/high-write-latency.md#one-slow-or-hung-disk"),
    # Damage
    "quarantined": Kind(_FEWER_COPIES, "files are damaged on {nodes}", _DAMAGE),
    "damaged_segment": Kind(_FEWER_COPIES, "old records are damaged on {nodes}", _DAMAGE),
    "segment_unchecked": Kind("Old records may be unreadable on {nodes}", "a file could not be checked", _DAMAGE),
    "replica_unknown": Kind("Some records on {nodes} are not served", "the metadata does not know their replica", _DAMAGE),
    "committed_entries_lost": Kind(
        "Acknowledged records are missing",
        "the cluster has lost them, and a copy is saved on {nodes}",
        "operations/damaged-or-stuck.md#committed-entries-are-lost",
    ),
    "group_record_skipped": Kind("A group may have a wrong offset", "a stored record is malformed", "operations/offset-commits.md"),
    "schema_record_skipped": Kind("A schema may be missing", "a stored record is malformed", "guides/schema-registry.md"),
    # CPU, memory and limits
    "cpu_limping": Kind("Other nodes do the work of {nodes}", "CPU time is short", "operations/high-write-latency.md#one-node-with-too-little-cpu"),
    "loop_stalled": Kind("Clients had to wait in the last minute", "{nodes} stood still", f"{_LIMITS}#event-loop", ("cpu_limping",)),
    "memory_short": Kind("Clients with large requests have to wait", "memory is short on {nodes}", "reference/limits.md#memory"),
    "limit_near": Kind("Requests will be refused if nothing changes", "a limit is near", _LIMITS),
    "state_full": Kind("New groups or transactional ids are refused", "their memory is full on {nodes}", _STATE_LIMITS),
    "members_refused": Kind("New consumers cannot join their groups", "the memory for members is full on {nodes}", _STATE_LIMITS),
    "connections_refused": Kind("New clients cannot connect to {nodes}", "a limit of connections is reached", f"{_LIMITS}#connections"),
    "http_refused": Kind("HTTP requests are refused on {nodes}", "a service is busy or has lost its process", _LIMITS),
    # Access
    "listener_closed": Kind("Some clients cannot connect to {nodes}", "a listener is closed", "reference/tls.md#closed-listeners"),
    "port_closed": Kind("Some clients cannot connect to {nodes}", "a port stays closed", "operations/differing-nodes.md#a-port-stays-closed"),
    "mechanism_unusable": Kind("Some clients cannot log in on {nodes}", "a login mechanism is not offered", "reference/tls.md#listeners"),
    "issuer_failing": Kind("Logins with tokens may fail on {nodes}", "the keys of their issuer cannot be used", "guides/security.md"),
    "certificate_expiring": Kind("Connections to {nodes} fail when a certificate ends", "it needs renewal", "guides/tls.md#certificates"),
    "certificate_unusable": Kind("A restart of {nodes} would fail", "a renewed certificate cannot be used", _RENEWAL),
    "acl_not_enforced": Kind("Some ACLs have no effect", "a node ignores their host", "reference/security.md#hosts"),
    "audit_failing": Kind("Audit events are lost on {nodes}", "the audit log cannot be written", "guides/audit-log.md"),
    # Transactions, queues and schemas
    "transaction_stuck": Kind("Transactions cannot end", "a partition does not take their markers", _TRANSACTIONS, _STOPS_WRITES, Where.UNWRITABLE),
    "transaction_late": Kind(
        "Consumers with read_committed wait", "a transaction outlasts its timeout", _TRANSACTIONS, _STOPS_WRITES, Where.UNWRITABLE
    ),
    "transaction_hanging": Kind("Consumers with read_committed wait", "a transaction hangs", _TRANSACTIONS),
    "queue_blocked": Kind("Jobs wait", "a queue cannot read records or write dead letters", _QUEUES, _STOPS_WRITES, Where.UNWRITABLE),
    "queue_records_lost": Kind("Jobs were lost", "they were dropped before they were finished", _QUEUES),
    "queue_retention_waits": Kind(
        "Expired records keep their disk space", "a coordinator does not respond", _QUEUES, _STOPS_WRITES, Where.UNWRITABLE
    ),
    "schema_violations": Kind("Consumers may get records that they cannot read", "a producer violates a schema", _SCHEMAS),
    "schemas_unavailable": Kind("Records cannot be checked", "the schemas are not available on {nodes}", _SCHEMAS, _AWAY, Where.UNWRITABLE),
    # The bucket and mirrors
    "remote_failing": Kind("Backups and uploads are delayed", "requests to the bucket fail on {nodes}", _TIERS),
    "remote_not_owner": Kind(
        "Nothing is backed up or uploaded", "this cluster does not own its prefix", "operations/backup.md#one-cluster-per-prefix"
    ),
    "remote_unreadable": Kind("Old records cannot be read", "the bucket does not return them", _TIERS),
    "remote_stuck": Kind("Records stay on the disks", "uploads are stuck on {nodes}", _TIERS, _BUCKET),
    "remote_behind": Kind("Records stay on the disks for longer", "uploads are behind on {nodes}", _TIERS, _BUCKET),
    "remote_disk_filling": Kind(_FULL_SOON, "without uploads, {disks} filling up", _TIERS),
    "remote_not_deleted": Kind("The bucket keeps growing", "expired objects cannot be deleted", _TIERS, _BUCKET),
    "remote_not_compacted": Kind("A compacted topic keeps old values", "they are in the bucket", _TIERS),
    "backup_behind": Kind("Recent records could not be restored", "the backup is behind", _BACKUP, _BUCKET, Where.ANY_NODE),
    "backup_not_collected": Kind("The bucket keeps growing", "old backups are not deleted", _BACKUP, _BUCKET, Where.ANY_NODE),
    "mirror_stopped": Kind("A copy gets no new records", "its mirror has stopped", _MIRRORS),
    "mirror_failing": Kind("A copy is not up to date", "its mirror fails", _MIRRORS),
    "mirror_gap": Kind("A copy lacks records", "its mirror has a gap", _MIRRORS),
    "mirror_lagging": Kind("A copy is not up to date", "its mirror is behind", _MIRRORS),
}
"""By code. `{disks}` stands for "the disk of node 2 is" or "all three disks are"."""
