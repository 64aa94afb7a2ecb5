"""Declares for each key and each broker setting whether it must be the same on all nodes, and which value counts while it is not (docs/adr/0121).

A test fails for a key or an implemented setting that is in none of `KEEPING`, `SAME` and `OWN`. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from chronik._kafka.pause import Pause, parse_pause

BACKUP_INTERVAL, BACKUP_KEEP = "remote.backup_interval", "remote.backup_keep"
LISTENER_SECURITY = "security of listeners"
"""Stands for all keys and settings that determine the names and protocols of the listeners."""


class Rule(NamedTuple):
    """Chooses the value that counts. `choose` gets the values of all machines, that of this node first. `text` names its result for people."""

    text: str
    choose: Callable[[Sequence[Any]], Any]


def _longest(limits: Sequence[int]) -> int:
    """A negative value is no limit."""
    unlimited = [limit for limit in limits if limit < 0]
    return max(unlimited or limits)


def _most_often(intervals_ms: Sequence[int]) -> int:
    """0 is never."""
    return min(filter(None, intervals_ms), default=0)


def _common(policies: Sequence[tuple[str, ...]]) -> tuple[str, ...]:
    return tuple(item for item in policies[0] if all(item in policy for policy in policies))


def _widest(texts: Sequence[str]) -> str:
    pauses = [parse_pause(text) for text in texts if text]
    return Pause(min(one.from_ms for one in pauses), max(one.until_ms for one in pauses)).text() if pauses else ""


def _at_least_the_majority(counts: Sequence[int | None]) -> int | None:
    """A higher count can refuse writes or new topics, so one node must not impose it on the others."""
    of_majority = sorted(counts, key=_rank)[(len(counts) - 1) // 2]
    return max(counts[0], of_majority, key=_rank)


def _rank(count: int | None) -> float:
    """An unset replication factor is three where that is possible, so it lies between two and three."""
    return 2.5 if count is None else count


_HIGHEST = Rule("the highest", max)
_LONGEST = Rule("the highest; a negative one is unlimited", _longest)
_OFF = Rule("false", all)
_MAJORITY = Rule("the node's own, or that of a majority if it is higher", _at_least_the_majority)

KEEPING: Final[Mapping[str, Rule]] = {
    "log.retention.ms": _LONGEST,
    "log.retention.bytes": _LONGEST,
    "log.local.retention.ms": _LONGEST,
    "log.local.retention.bytes": _LONGEST,
    "log.segment.delete.delay.ms": _HIGHEST,
    "chronik.retention.pause": Rule("one span that covers all", _widest),
    "log.cleanup.policy": Rule("only the policies that all nodes have", _common),
    "log.cleaner.enable": _OFF,
    "log.cleaner.delete.retention.ms": _HIGHEST,
    "log.cleaner.min.cleanable.ratio": _HIGHEST,
    "log.cleaner.min.compaction.lag.ms": _HIGHEST,
    "log.cleaner.max.compaction.lag.ms": _HIGHEST,
    "offsets.retention.minutes": _HIGHEST,
    "producer.id.expiration.ms": _HIGHEST,
    "transactional.id.expiration.ms": _HIGHEST,
    "transaction.partition.verification.enable": Rule("true", any),
    "group.share.delivery.count.limit": _HIGHEST,
    "group.share.max.delivery.count.limit": _HIGHEST,
    "delete.topic.enable": _OFF,
    "chronik.topic.undelete.ms": _HIGHEST,
    BACKUP_KEEP: _HIGHEST,
    BACKUP_INTERVAL: Rule("the lowest above 0", _most_often),
    "min.insync.replicas": _MAJORITY,
    "default.replication.factor": _MAJORITY,
    "offsets.topic.replication.factor": _MAJORITY,
    "transaction.state.log.replication.factor": _MAJORITY,
    "transaction.state.log.min.isr": _MAJORITY,
}
"""These delete or protect data. They must be the same, and their rule decides while they are not."""

OTHER_UNITS: Final[Mapping[str, tuple[str, ...]]] = {
    "log.retention.ms": ("log.retention.minutes", "log.retention.hours"),
    "log.roll.ms": ("log.roll.hours",),
    "log.roll.jitter.ms": ("log.roll.jitter.hours",),
}
"""Nodes are compared by the first of a setting and its other units that is set."""

_SAME_SETTINGS = """
    log.retention.minutes log.retention.hours log.retention.check.interval.ms offsets.retention.check.interval.ms
    log.segment.bytes log.roll.ms log.roll.hours log.roll.jitter.ms log.roll.jitter.hours

    auto.create.topics.enable num.partitions auto.leader.rebalance.enable replica.lag.time.max.ms replica.selector.class
    chronik.replace.node.after.ms chronik.rebalance.after.ms chronik.move.bytes.per.second broker.session.timeout.ms

    message.max.bytes max.decompressed.message.bytes socket.request.max.bytes fetch.max.bytes max.request.partition.size.limit telemetry.max.bytes
    compression.type compression.gzip.level compression.lz4.level compression.zstd.level quota.window.num quota.window.size.seconds
    log.message.timestamp.type log.message.timestamp.before.max.ms log.message.timestamp.after.max.ms

    offsets.topic.num.partitions offsets.topic.segment.bytes offset.metadata.max.bytes
    transaction.state.log.num.partitions transaction.state.log.segment.bytes transaction.max.timeout.ms

    group.min.session.timeout.ms group.max.session.timeout.ms group.initial.rebalance.delay.ms group.max.size group.coordinator.rebalance.protocols

    group.consumer.session.timeout.ms group.consumer.min.session.timeout.ms group.consumer.max.session.timeout.ms
    group.consumer.heartbeat.interval.ms group.consumer.min.heartbeat.interval.ms group.consumer.max.heartbeat.interval.ms
    group.consumer.assignment.interval.ms group.consumer.min.assignment.interval.ms group.consumer.max.assignment.interval.ms
    group.consumer.max.size group.consumer.assignors group.consumer.migration.policy

    group.share.session.timeout.ms group.share.min.session.timeout.ms group.share.max.session.timeout.ms
    group.share.heartbeat.interval.ms group.share.min.heartbeat.interval.ms group.share.max.heartbeat.interval.ms
    group.share.record.lock.duration.ms group.share.min.record.lock.duration.ms group.share.max.record.lock.duration.ms
    group.share.partition.max.record.locks group.share.min.partition.max.record.locks group.share.max.partition.max.record.locks
    group.share.min.delivery.count.limit group.share.max.size
    errors.deadletterqueue.topic.name.prefix errors.deadletterqueue.auto.create.topics.enable

    group.streams.session.timeout.ms group.streams.min.session.timeout.ms group.streams.max.session.timeout.ms
    group.streams.heartbeat.interval.ms group.streams.min.heartbeat.interval.ms group.streams.max.heartbeat.interval.ms
    group.streams.assignment.interval.ms group.streams.min.assignment.interval.ms group.streams.max.assignment.interval.ms
    group.streams.task.offset.interval.ms group.streams.min.task.offset.interval.ms group.streams.initial.rebalance.delay.ms
    group.streams.num.standby.replicas group.streams.max.standby.replicas group.streams.rack.aware.assignment.tags group.streams.max.size

    sasl.enabled.mechanisms connections.max.reauth.ms authorizer.class.name super.users allow.everyone.if.no.acl.found
    delegation.token.secret.key delegation.token.max.lifetime.ms delegation.token.expiry.time.ms
"""
_SAME_KEYS = """
    remote.url rest_proxy_forms
    oauth.issuer oauth.audience oauth.user_claim
    admin.token admin.authentication admin.protect_reading admin.principal_rules
    cluster.raft.election_timeout_ms cluster.raft.heartbeat_interval_ms cluster.network.tls_mode
"""
SAME: Final = frozenset(f"{_SAME_SETTINGS} {_SAME_KEYS}".split()) | {LISTENER_SECURITY}
"""What clients see must not depend on the node that they ask. While these differ, each node uses its own value."""

_OWN_SETTINGS = """
    broker.rack queued.max.request.bytes max.incremental.fetch.session.cache.slots group.share.max.share.sessions
    max.connections max.connections.per.ip max.connections.per.ip.overrides connections.max.idle.ms connection.failed.authentication.delay.ms
    log.cleaner.backoff.ms log.cleaner.dedupe.buffer.size log.cleaner.io.max.bytes.per.second
    leader.replication.throttled.rate follower.replication.throttled.rate producer.id.expiration.check.interval.ms
    transaction.abort.timed.out.transaction.cleanup.interval.ms transaction.remove.expired.transaction.cleanup.interval.ms
"""
_OWN_KEYS = """
    kafka_host kafka_port shared_port advertised_host advertised_port admin_host admin_port services_host
    schema_registry_port rest_proxy_port rest_proxy_url data_dir kafka_setup allow_open_ports log log_format log_timestamps cpu_profile
    accept_differences low_memory_mode

    kafka_tls.cert_file kafka_tls.key_file kafka_tls.client_ca_file kafka_tls.live_ca_file oauth.jwks_url oauth.ca_file
    admin.socket admin.tls_cert_file admin.tls_key_file admin.tls_client_ca_file admin.tls_ca_file
    admin.trust_loopback admin.console admin.sql admin.logins admin.kafka_exporter_metrics audit.file audit.file_size audit.files

    cluster.enabled cluster.node_id cluster.worker cluster.node_addr cluster.advertised_node_addr cluster.seed_nodes

    cluster.raft.election_timeout_max_ms cluster.raft.pre_vote cluster.raft.peer_wait_ms cluster.raft.install_snapshot_timeout_secs
    cluster.raft.commit_batch_timeout_ms cluster.raft.commit_batch_size cluster.raft.max_pending_entries cluster.raft.max_pending_bytes
    cluster.raft.max_payload_entries cluster.raft.enable_pipeline cluster.raft.max_in_flight
    cluster.raft.snapshot_log_size_threshold cluster.raft.log_compaction_threshold cluster.raft.max_snapshot_chunk_size

    cluster.network.tls_cert_file cluster.network.tls_key_file cluster.network.tls_ca_file cluster.network.compression
    cluster.network.max_message_size cluster.network.connect_timeout_ms cluster.network.request_timeout_ms cluster.network.report_interval_ms
    cluster.network.install_snapshot_timeout_secs cluster.network.keepalive_interval_ms cluster.network.keepalive_timeout_ms cluster.network.stream

    cluster.storage.wal_dir cluster.storage.journal_dir cluster.storage.snapshot_dir cluster.storage.wal_sync_mode cluster.storage.wal_profile
    cluster.storage.wal_segment_size cluster.storage.snapshot_compression cluster.storage.snapshot_retention cluster.storage.log_cache_size
    cluster.storage.write_once_size cluster.storage.scrub_bytes_per_second cluster.storage.scrub_interval_secs

    health_check.command health_check.url health_check.interval_ms health_check.timeout_ms health_check.failures
    remote.endpoint remote.region remote.access_key remote.secret_key

    workers.count workers.min workers.max workers.first_port workers.listeners workers.node_tls workers.api_host workers.api_port workers.log_stats
    workers.memory_limit workers.memory_limit_total workers.memory_warning_percent workers.memory_critical_percent
    workers.memory_reservation workers.load_balancing.strategy workers.load_balancing.healthy_only
    workers.max_crashes workers.restart_delay_ms workers.grace_period_ms workers.shutdown_timeout_ms workers.heartbeat_interval_ms
    workers.health_check_interval_ms workers.health_check_timeout_ms workers.health_check_max_failures
    workers.ipc_timeout_ms workers.ipc_max_message_size workers.ipc_compression
    workers.scale_up_percent workers.scale_down_percent workers.scale_up_response_ms workers.scale_up_queue_length
    workers.scale_checks workers.scale_down_checks workers.scale_pause_ms workers.scale_timeout_ms
"""
OWN: Final = frozenset(f"{_OWN_SETTINGS} {_OWN_KEYS}".split())
"""Addresses, files, capacity and tuning of one machine."""


def must_be_same(name: str) -> bool:
    return name in SAME or name in KEEPING
