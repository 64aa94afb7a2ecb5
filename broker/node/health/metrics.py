"""All metrics of a node. Their names are documented and must not change."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from itertools import groupby

from broker.coordinator.groups.lag import LagStatus
from broker.io.machine import memory_bytes, swapped_bytes
from broker.metadata.levels import FEATURE_LEVEL, is_finalized
from broker.metrics import COUNTER, GAUGE, HISTOGRAM, Family, Sample, counter, gauge, histogram
from broker.network.phases import Sampler
from broker.network.stats import ApiStats, NetworkStats
from broker.node.health.health import Health
from broker.node.health.mirrors import mirror_families
from broker.node.health.neighbours import Follower
from broker.node.health.problems import DEGRADED, UNHEALTHY, status_of
from broker.node.health.share_metrics import runnable_metric, schedule_metrics, share_metrics, waiting_metrics
from broker.node.parts.base import NodeBase
from broker.node.parts.consumer_lag import ConsumerLag
from broker.node.parts.progress import Progress
from broker.replicas.cleaning import Compacted
from broker.replicas.copying import Copy
from broker.replicas.retention import Retention
from broker.replicas.scrubbing import Scrubbing
from broker.shares.retention.held import Held
from broker.tiering.inspection import tier_families
from chronik._kafka.protocol.api_keys import ApiKey
from raft.core.core import Role
from raft.group import RaftGroup
from wal.entry import META_TOPIC
from wal.metrics import Histogram
from wal.system import resident_bytes

_STATES = {Role.FOLLOWER: 0, Role.LEADER: 1, Role.CANDIDATE: 2, Role.PRE_CANDIDATE: 2}
_MS_TO_SECONDS = 0.001
_US_TO_SECONDS = 0.000_001


def families(base: NodeBase, progress: Progress, health: Health) -> Iterator[Family]:
    """Metrics of all parts that exist already."""
    member, leader_id = progress.member, health.leader_id()
    yield from _health(health)
    troubles = tuple(Sample({"code": code}, count) for code, count in sorted(base.troubles.counts().items()))
    yield Family("chronik_troubles_total", COUNTER, "Work that this node has skipped, dropped or refused, by its code in /health.", troubles)
    finalized = is_finalized(base.image(), FEATURE_LEVEL)
    yield gauge("chronik_upgrade_finalized", "0 from an upgrade until chronik upgrade finalize, otherwise 1.", finalized)
    yield gauge("chronik_cluster_nodes", "Nodes registered in the cluster.", len(base.image().brokers))
    yield gauge("chronik_metadata_leader_id", "Node id of the leader of the metadata, -1 when none is known.", leader_id)
    yield gauge("kraft_leader_id", "As chronik_metadata_leader_id, but 0 both for node 0 and when no leader is known.", max(0, leader_id))
    if member is not None:
        yield from _meta(base.node_id, member.meta_group, health.followers() if leader_id == base.node_id else {})
    snapshot_size = member.meta.snapshot_size if member is not None else 0
    yield gauge("chronik_raft_snapshot_size_bytes", "Size of the newest metadata snapshot.", snapshot_size)
    yield counter("chronik_raft_compression_saved_bytes_total", "Bytes that compression between nodes has saved.", base.links.saved_bytes())
    yield histogram("chronik_raft_append_latency_ms", "Time from handing a flush to the disk until it is durable.", base.flush_ms)
    yield histogram(
        "chronik_wal_fsync_latency_seconds", "Time from handing a flush to the disk until it is durable, in seconds.", base.flush_ms, _MS_TO_SECONDS
    )
    yield from _node(base, progress, health)
    if member is not None:
        yield from _logs(member.retention)
        yield from _held(member.shares.holds.held)
        yield from _compactions(member.cleaning.topics)
        yield from _copies(list(member.copying.copies()))
        yield from mirror_families(member.mirrors.running)
        yield from _scrubbing(member.scrubbing)
        yield from _consumers(member.consumer_lag)
        yield from share_metrics(member.shares)
        yield from _memory_parts(member.memory_parts())
    yield from _limits(base)
    yield from _network(base.stats)
    yield from _produced(base.stats.apis.get(ApiKey.PRODUCE) or ApiStats("Produce"))
    yield from base.stats.pushed_by_clients()
    yield _phases(base.sampler)


def _health(health: Health) -> Iterator[Family]:
    problems = health.problems()
    status = status_of(problems)
    yield gauge("chronik_node_ready", "1 when the node serves, as /health/ready.", status != UNHEALTHY)
    yield gauge("chronik_health_status", "As /health: 0 healthy, 1 degraded, 2 unhealthy.", ("healthy", DEGRADED, UNHEALTHY).index(status))
    counted = sorted(Counter(problem.code for problem in problems).items())
    yield Family("chronik_problems", GAUGE, "Problems in /health, by code.", tuple(Sample({"code": code}, count) for code, count in counted))
    yield gauge("chronik_cluster_nodes_alive", "Nodes that respond, this one included.", len(health.alive()))


def _meta(own: int, meta: RaftGroup, followers: Mapping[int, Follower]) -> Iterator[Family]:
    yield gauge("chronik_raft_state", "Role in the metadata's group: 0 follower, 1 leader, 2 candidate.", _STATES[meta.core.role])
    yield gauge("chronik_raft_term", "Current term.", meta.term, partition=META_TOPIC)
    yield gauge("chronik_raft_log_index", "Last index of the metadata's log.", meta.log.last_index)
    yield gauge("chronik_raft_commit_index", "Last committed index of the metadata's log.", meta.commit_index)
    yield gauge("chronik_raft_applied_index", "Last applied index of the metadata's log.", meta.applied_index)
    others = [follower for node, follower in followers.items() if node != own]
    entries = tuple(Sample({"node": str(one.node_id)}, one.lag_entries) for one in others)
    times = tuple(Sample({"node": str(one.node_id)}, one.lag_ms) for one in others)
    yield Family("chronik_raft_replication_lag_entries", GAUGE, "Entries that a follower lacks (reported by the leader).", entries)
    yield Family("chronik_raft_replication_lag_ms", GAUGE, "Time since a follower last had everything (reported by the leader).", times)


def _node(base: NodeBase, progress: Progress, health: Health) -> Iterator[Family]:
    store = base.store
    yield gauge("chronik_node_uptime_seconds", "Time since the start.", (base.clock.now_ms() - base.started_ms) / 1000)
    yield gauge("chronik_wal_memory_bytes", "Bytes of entries that are not in segments yet.", store.memory_bytes)
    yield gauge("chronik_wal_memory_limit_bytes", "Above this chronik_wal_memory_bytes, producers are slowed down.", store.memory_limit_bytes)
    yield gauge("chronik_wal_disk_full", "1 while records are refused for lack of space.", store.disk_full)
    yield gauge("chronik_disk_free_bytes", "Free space on the disk with the segments.", health.disk.free_bytes)
    yield gauge("chronik_quarantined_replicas", "Replicas with damaged files.", sum(bool(log.quarantined) for log in store.groups.values()))
    if progress.member is not None:
        if base.config.remote.url:
            yield from tier_families(progress.member.tiering)
            if progress.member.backups is not None:
                yield from progress.member.backups.families()
        groups = progress.member.driver.groups.values()
        led = sum(group.core.role == Role.LEADER for group in groups)
        help_text = "Raft groups of this node by role, metadata included."
        yield Family("chronik_raft_groups", GAUGE, help_text, (Sample({"role": "leader"}, led), Sample({"role": "follower"}, len(groups) - led)))
        yield gauge("chronik_raft_timeout_slack_ms", "Extension of the election timeout by overload.", progress.member.driver.context.slack_ms())
    yield counter("chronik_producers_paused_total", "How often producers were slowed down.", base.pressure.times_paused)


def _logs(retention: Retention) -> Iterator[Family]:
    """Sizes are those of the last complete round over all replicas, usually a few seconds old."""
    topics, deleted = retention.topics, retention.deleted
    yield _by_topic("chronik_topic_log_bytes", GAUGE, "Size of the replicas on this node.", {t: logs.size_bytes for t, logs in topics.items()})
    yield _by_topic("chronik_topic_segments", GAUGE, "Segments of the replicas on this node.", {t: logs.segments for t, logs in topics.items()})
    oldest = {topic: logs.oldest_ms / 1000 for topic, logs in topics.items() if logs.oldest_ms >= 0}
    yield _by_topic("chronik_topic_oldest_segment_timestamp_seconds", GAUGE, "When the segment with the oldest records began.", oldest)
    records = {topic: total.records for topic, total in deleted.items()}
    yield _by_topic("chronik_retention_deleted_records_total", COUNTER, "Records deleted by retention (counted by the leader).", records)
    sizes = {topic: total.size_bytes for topic, total in deleted.items()}
    yield _by_topic("chronik_retention_deleted_bytes_total", COUNTER, "Bytes deleted by retention (counted by the leader).", sizes)
    times = {topic: total.last_ms / 1000 for topic, total in deleted.items()}
    yield _by_topic("chronik_retention_last_deletion_timestamp_seconds", GAUGE, "When retention last deleted records.", times)
    dirty = {topic: logs.dirty_ratio for topic, logs in topics.items() if logs.dirty_ratio >= 0}
    yield _by_topic("chronik_compaction_dirty_ratio", GAUGE, "Largest share of one log's sealed segments that was never compacted.", dirty)


def _held(topics: Mapping[str, Held]) -> Iterator[Family]:
    text = "Bytes on the disk that are kept beyond their retention, for jobs or dead letters (reported by leaders)."
    yield _by_topic("chronik_retention_held_bytes", GAUGE, text, {topic: held.disk_bytes for topic, held in topics.items()})


def _compactions(topics: Mapping[str, Compacted]) -> Iterator[Family]:
    def each(value: Callable[[Compacted], float]) -> dict[str, float]:
        return {topic: value(total) for topic, total in topics.items()}

    yield _by_topic("chronik_compaction_passes_total", COUNTER, "Completed compactions of one log.", each(lambda total: total.passes))
    failures = "Compactions that were interrupted, or skipped an unreadable batch."
    yield _by_topic("chronik_compaction_failures_total", COUNTER, failures, each(lambda total: total.failures))
    yield _by_topic("chronik_compaction_removed_bytes_total", COUNTER, "Bytes removed by compaction.", each(lambda total: total.removed_bytes))
    yield _by_topic("chronik_compaction_seconds_total", COUNTER, "Duration of compactions.", each(lambda total: total.seconds))
    last = "When the last compaction was completed, 0 never."
    yield _by_topic("chronik_compaction_last_timestamp_seconds", GAUGE, last, each(lambda total: total.last_ms / 1000))


def _copies(copies: list[Copy]) -> Iterator[Family]:
    """Replicas that catch up from this node."""

    def samples(value: Callable[[Copy], float]) -> tuple[Sample, ...]:
        return tuple(Sample({"topic": copy.topic, "partition": str(copy.partition), "node": str(copy.node)}, value(copy)) for copy in copies)

    missing = "Bytes that a replica still has to get from this node, estimated. Only while it catches up."
    yield Family("chronik_replica_missing_bytes", GAUGE, missing, samples(lambda copy: copy.missing_bytes))
    copied = "Bytes that a replica has got from this node since it began to catch up."
    yield Family("chronik_replica_copied_bytes_total", COUNTER, copied, samples(lambda copy: copy.copied_bytes))
    throttled = "1 while the replica is throttled by leader.replication.throttled.* or follower.replication.throttled.*"
    yield Family("chronik_replica_throttled", GAUGE, throttled, samples(lambda copy: copy.throttled))


def _scrubbing(scrubbing: Scrubbing) -> Iterator[Family]:
    yield counter("chronik_scrub_checked_bytes_total", "Bytes of old segments that were checked for damage.", scrubbing.checked_bytes)
    yield counter("chronik_scrub_damaged_segments_total", "Damaged segments found by background checks.", scrubbing.damaged_segments)
    yield gauge("chronik_scrub_damaged_segments_waiting", "Damaged segments whose replica is not rebuilt yet.", len(scrubbing.waiting))
    completed = max(0, scrubbing.completed_ms) / 1000
    yield gauge("chronik_scrub_completed_timestamp_seconds", "When all old segments had been checked the last time, 0 never.", completed)


def _consumers(watch: ConsumerLag) -> Iterator[Family]:
    """Each group is reported by the node that coordinates it."""
    records: list[Sample] = []
    seconds: list[Sample] = []
    status: list[Sample] = []
    for group in watch.groups.values():
        status.append(Sample({"group": group.group}, LagStatus[group.status.upper()].metric))
        for topic, partitions in groupby(group.partitions, key=lambda one: one.topic):
            lags = list(partitions)
            labels = {"group": group.group, "topic": topic}
            records.append(Sample(labels, sum(one.lag for one in lags)))
            seconds.append(Sample(labels, max(one.lag_ms or 0 for one in lags) / 1000))
    yield Family("chronik_consumer_lag_records", GAUGE, "Records that a group has not read yet.", tuple(records))
    yield Family("chronik_consumer_lag_seconds", GAUGE, "Age of the oldest record that a group has not read yet.", tuple(seconds))
    help_text = "Whether a group keeps up: 0 ok, 1 warning, 2 rewound, 3 stalled, 4 stopped, -1 failing, -2 paused."
    yield Family("chronik_consumer_status", GAUGE, help_text, tuple(status))
    yield from waiting_metrics(watch.groups.values())
    yield runnable_metric(watch.runnable)
    yield from schedule_metrics(watch.schedules)
    yield _by_type_and_state("chronik_groups", "Groups that this node coordinates.", watch.group_counts)
    yield _by_type_and_state("chronik_group_members", "Members of the groups that this node coordinates.", watch.member_counts)


def _by_type_and_state(name: str, help_text: str, counts: Mapping[tuple[str, str], int]) -> Family:
    return Family(name, GAUGE, help_text, tuple(Sample({"type": kind, "state": state}, count) for (kind, state), count in sorted(counts.items())))


def _phases(sampler: Sampler) -> Family:
    samples = tuple(Sample({"api": api, "phase": phase}, 0, data, _US_TO_SECONDS) for (api, phase), data in sampler.histograms.items())
    return Family("chronik_request_phase_seconds", HISTOGRAM, "Time of each phase of a request, from a sample of the requests.", samples)


def _by_topic(name: str, kind: str, help_text: str, values: Mapping[str, float]) -> Family:
    return Family(name, kind, help_text, tuple(Sample({"topic": topic}, value) for topic, value in sorted(values.items())))


def _memory_parts(parts: Mapping[str, tuple[int, int]]) -> Iterator[Family]:
    for name, (used, limit) in parts.items():
        yield gauge("chronik_memory_part_bytes", "Memory of a part that has a limit of its own.", used, part=name)
        yield gauge("chronik_memory_part_limit_bytes", "The limit of that part.", limit, part=name)


def _limits(base: NodeBase) -> Iterator[Family]:
    memory, watchdog = base.memory, base.watchdog
    yield gauge("chronik_memory_budget_bytes", "Memory that clients, the log and reads may take together.", memory.limit_bytes)
    used = tuple(Sample({"for": name}, account.used_bytes) for name, account in memory.accounts.items())
    yield Family("chronik_memory_used_bytes", GAUGE, "Memory counted in the budget, by account.", used)
    yield gauge("chronik_memory_resident_bytes", "Resident memory of this process.", resident_bytes())
    yield gauge("chronik_memory_swap_bytes", "Memory of this process that is in swap. Linux only.", swapped_bytes())
    yield gauge("chronik_memory_machine_bytes", "Memory of the machine, or the limit of the container.", memory_bytes())
    yield counter("chronik_memory_short_total", "How often more than three quarters of the memory budget were used.", memory.times_short)
    yield histogram("chronik_loop_pause_seconds", "How late a timer of the event loop was.", watchdog.pauses_ms, _MS_TO_SECONDS)
    yield counter("chronik_callback_errors_total", "Unexpected errors in callbacks of the event loop.", watchdog.callback_errors)


def _network(stats: NetworkStats) -> Iterator[Family]:
    yield gauge("chronik_connections", "Open client connections.", stats.connections)
    yield gauge("chronik_requests_in_flight", "Requests that wait for their answer.", stats.requests_in_flight)
    yield counter("chronik_connections_opened_total", "Client connections accepted.", stats.connections_opened)
    yield counter("chronik_connections_refused_total", "Client connections refused by a limit.", stats.connections_refused)
    reasons = (("idle", stats.connections_closed_idle), ("slow", stats.connections_closed_slow), ("malformed", stats.connections_closed_malformed))
    closed = tuple(Sample({"reason": reason}, value) for reason, value in reasons)
    yield Family("chronik_connections_closed_total", COUNTER, "Client connections closed by this node.", closed)
    logins = (Sample({"result": "success"}, stats.logins), Sample({"result": "failure"}, stats.logins_failed))
    yield Family("chronik_logins_total", COUNTER, "Logins of clients.", logins)
    yield counter("chronik_acl_denials_total", "Requests, or elements of them, that ACLs did not allow.", stats.denied)
    yield gauge("chronik_quota_throttled_connections", "Connections that wait because of a quota.", stats.connections_throttled)
    delays = tuple(Sample({"quota": name}, delay_ms / 1000) for name, delay_ms in stats.throttled_ms.items())
    yield Family("chronik_quota_throttle_seconds_total", COUNTER, "Delays that quotas have imposed on connections.", delays)
    yield counter("chronik_network_received_bytes_total", "Bytes received from clients, also in requests that are refused.", stats.bytes_in)
    yield counter("chronik_network_sent_bytes_total", "Bytes sent to clients.", stats.bytes_out)
    apis = sorted(stats.apis.values(), key=lambda api: api.name)
    yield Family("chronik_requests_total", COUNTER, "Requests by API.", tuple(Sample({"api": api.name}, api.requests) for api in apis))
    yield Family(
        "chronik_request_errors_total", COUNTER, "Requests that failed unexpectedly.", tuple(Sample({"api": api.name}, api.errors) for api in apis)
    )
    help_text = "Time that requests of an API have held the event loop."
    yield Family("chronik_request_loop_seconds_total", COUNTER, help_text, tuple(Sample({"api": api.name}, api.loop_ns * 1e-9) for api in apis))
    help_text = "Longest time that a request of an API has held the event loop at a time, since the start."
    yield Family("chronik_request_loop_seconds_max", GAUGE, help_text, tuple(Sample({"api": api.name}, api.loop_ns_max * 1e-9) for api in apis))
    help_text = "Time from a request's last byte to its answer, also if that is an error."
    latencies = tuple(Sample({"api": api.name}, 0, _latency_us(api.latency_buckets, api.latency_total_us), _US_TO_SECONDS) for api in apis)
    yield Family("chronik_request_latency_seconds", HISTOGRAM, help_text, latencies)


def _produced(api: ApiStats) -> Iterator[Family]:
    """Report accepted and refused writes apart. Refusals are fast and are repeated, so together they would look like a good day."""
    sizes = (Sample({"outcome": "accepted"}, api.accepted_bytes()), Sample({"outcome": "refused"}, api.refused_bytes))
    yield Family("chronik_produce_bytes_total", COUNTER, "Bytes of Produce requests that were accepted, or refused with any error or timeout.", sizes)
    by_outcome = {
        "accepted": _latency_us(api.accepted_buckets(), api.latency_total_us - api.refused_total_us),
        "refused": _latency_us(api.refused_buckets, api.refused_total_us),
    }
    latencies = tuple(Sample({"outcome": outcome}, 0, data, _US_TO_SECONDS) for outcome, data in by_outcome.items())
    help_text = "Time until a Produce request is answered. It counts as refused if one of its partitions has an error."
    yield Family("chronik_produce_latency_seconds", HISTOGRAM, help_text, latencies)


def _latency_us(buckets: list[int], total_us: int) -> Histogram:
    """The network layer counts by powers of two of microseconds; its last bucket is open."""
    found = Histogram([2**exponent - 1 for exponent in range(len(buckets) - 1)])
    found.counts = list(buckets)
    found.total = total_us
    return found
