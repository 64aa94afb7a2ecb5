"""Settings of a topic that its partitions use, parsed once. A changed setting creates a new object."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from broker.settings import TOPIC_SETTINGS, in_unit_of_topics
from broker.settings.definition import SettingValue, parse
from broker.settings.schemas import SchemaRules, schema_rules
from chronik._kafka.errors import KafkaError
from chronik._kafka.pause import NO_PAUSE, RETENTION_PAUSE, Pause, parse_pause
from chronik._kafka.records.compression import CODEC_NAMES

MAX_ENTRY_BYTES: Final = 64 * 1024 * 1024
"""Limit of one Raft entry, and so of one produce request's records for a partition."""
ANY_RECORD_BYTES: Final = 2_147_483_639

_INT_MAX: Final = (1 << 31) - 1
_LONG_MAX: Final = (1 << 63) - 1
_WEEK_MS: Final = 604_800_000


@dataclass(frozen=True, slots=True)
class TopicConfig:
    """Settings by Kafka's names, times in ms.

    `min_insync_replicas`: each partition gets it capped at its replicas.
    `compression_codec` -1 = producer (stored as sent), otherwise every batch is stored with that codec. `compression_level`: for the broker's own
    compression, None if the codec has no levels. `compacted` and `deletes`: cleanup.policy contains "compact" or "delete". `retention_ms`,
    `retention_bytes`: -1 = unlimited. `throttled_*`: "partition:broker" or "*". `mirror`: name of the mirror that fills the topic, or "".
    """

    max_message_bytes: int = 1_048_588
    min_insync_replicas: int = 1
    compression_codec: int = -1
    compression_level: int | None = None
    compacted: bool = False
    deletes: bool = True
    retention_ms: int = _WEEK_MS
    retention_bytes: int = -1
    segment_bytes: int = 1 << 30
    segment_ms: int = _WEEK_MS
    segment_jitter_ms: int = 0
    file_delete_delay_ms: int = 60_000
    delete_retention_ms: int = 86_400_000
    min_cleanable_ratio: float = 0.5
    min_compaction_lag_ms: int = 0
    max_compaction_lag_ms: int = _LONG_MAX
    log_append_time: bool = False
    timestamp_before_max_ms: int = _LONG_MAX
    timestamp_after_max_ms: int = 3_600_000
    replica_lag_time_max_ms: int = 30_000
    producer_id_expiration_ms: int = 86_400_000
    producer_id_check_interval_ms: int = 600_000
    throttled_leaders: frozenset[str] = frozenset()
    throttled_followers: frozenset[str] = frozenset()
    max_record_bytes: int = ANY_RECORD_BYTES  # decompressed, in a compressed batch
    mirror: str = ""
    schemas: SchemaRules | None = None
    closed: bool = False  # by the revert of a mirror
    restoring: bool = False  # from a backup; clients can neither read nor write
    replaced: bool = False  # by a restore; clients can only read
    tiered: bool = False
    uploads_paused: bool = False
    delete_on_disable: bool = False
    local_retention_ms: int = -2  # negative: as long as the records exist
    local_retention_bytes: int = -2
    pause: Pause = NO_PAUSE

    @property
    def is_copy(self) -> bool:
        """Whether a mirror or a restore fills the topic."""
        return bool(self.mirror) or self.restoring

    @staticmethod
    def parse(configs: Mapping[str, str], defaults: Mapping[str, object] | None = None, file_bytes_max: int = _INT_MAX) -> TopicConfig:
        """Parse the topic's own settings, with the broker's settings as `defaults`. `file_bytes_max`: largest segment file of this node.

        Never raises: an exception here would stop every node that has the topic, again at each start. Settings are checked when they are set.
        A number outside the limits is replaced by the nearest limit, an invalid text by the default.
        """
        source = _Source(configs, defaults or {})
        codec = source.text("compression.type", "producer")
        policy = [item.strip() for item in source.text("cleanup.policy", "delete").split(",")]
        return TopicConfig(
            schemas=schema_rules(configs),
            max_message_bytes=source.number("max.message.bytes", 1_048_588, 0, MAX_ENTRY_BYTES),
            max_record_bytes=source.number("max.decompressed.message.bytes", ANY_RECORD_BYTES, 1, ANY_RECORD_BYTES),
            min_insync_replicas=source.number("min.insync.replicas", 1, 1, 32_767),
            compression_codec=int(CODEC_NAMES.get(codec, -1)),
            compression_level=source.level(codec),
            compacted="compact" in policy,
            deletes="delete" in policy,
            retention_ms=source.number("retention.ms", _WEEK_MS, -1, _LONG_MAX),
            retention_bytes=source.number("retention.bytes", -1, -1, _LONG_MAX),
            # Leaves room for headers, so that the partition begins the next segment, and checks retention, before the log has to.
            segment_bytes=min(source.number("segment.bytes", 1 << 30, 1 << 20, _INT_MAX), file_bytes_max - file_bytes_max // 16),
            segment_ms=source.number("segment.ms", _WEEK_MS, 1, _LONG_MAX),
            segment_jitter_ms=source.number("segment.jitter.ms", 0, 0, _LONG_MAX),
            file_delete_delay_ms=source.number("file.delete.delay.ms", 60_000, 0, _LONG_MAX),
            delete_retention_ms=source.number("delete.retention.ms", 86_400_000, 0, _LONG_MAX),
            min_cleanable_ratio=source.ratio("min.cleanable.dirty.ratio", 0.5),
            min_compaction_lag_ms=source.number("min.compaction.lag.ms", 0, 0, _LONG_MAX),
            max_compaction_lag_ms=source.number("max.compaction.lag.ms", _LONG_MAX, 1, _LONG_MAX),
            log_append_time=source.text("message.timestamp.type", "CreateTime") == "LogAppendTime",
            timestamp_before_max_ms=source.number("message.timestamp.before.max.ms", _LONG_MAX, 0, _LONG_MAX),
            timestamp_after_max_ms=source.number("message.timestamp.after.max.ms", 3_600_000, 0, _LONG_MAX),
            replica_lag_time_max_ms=source.number("replica.lag.time.max.ms", 30_000, 1, _LONG_MAX),
            producer_id_expiration_ms=source.number("producer.id.expiration.ms", 86_400_000, 1, _LONG_MAX),
            producer_id_check_interval_ms=source.number("producer.id.expiration.check.interval.ms", 600_000, 1, _LONG_MAX),
            tiered=source.text("remote.storage.enable", "").lower() == "true",
            uploads_paused=source.text("remote.log.copy.disable", "").lower() == "true",
            delete_on_disable=source.text("remote.log.delete.on.disable", "").lower() == "true",
            local_retention_ms=source.number("local.retention.ms", -2, -2, _LONG_MAX),
            local_retention_bytes=source.number("local.retention.bytes", -2, -2, _LONG_MAX),
            pause=parse_pause(source.text(RETENTION_PAUSE, "")),
            throttled_leaders=source.items("leader.replication.throttled.replicas"),
            throttled_followers=source.items("follower.replication.throttled.replicas"),
        )


class _Source:
    """Looks up a setting of the topic, then the broker's settings that determine its default, in Kafka's order of precedence."""

    __slots__ = ("_configs", "_defaults")

    def __init__(self, configs: Mapping[str, str], defaults: Mapping[str, object]) -> None:
        self._configs = configs
        self._defaults = defaults

    def text(self, name: str, fallback: str) -> str:
        if name in self._configs:
            return self._configs[name].strip()
        definition = TOPIC_SETTINGS.get(name)
        for synonym in definition.synonyms if definition is not None else (name,):
            default: SettingValue = self._defaults.get(synonym)  # type: ignore[assignment]
            if default is not None:
                default = in_unit_of_topics(synonym, default)
                return ",".join(default) if isinstance(default, tuple) else str(default)
        return fallback

    def items(self, name: str) -> frozenset[str]:
        return frozenset(item.strip() for item in self.text(name, "").split(",") if item.strip())

    def number(self, name: str, fallback: int, low: int, high: int) -> int:
        try:
            value = int(self.text(name, str(fallback)))
        except ValueError:
            value = fallback
        return min(max(value, low), high)

    def level(self, codec: str) -> int | None:
        """The setting compression.<codec>.level, None if the codec has no levels or the value is not valid."""
        definition = TOPIC_SETTINGS.get(f"compression.{codec}.level")
        if definition is None:
            return None
        try:
            found = parse(definition, self.text(definition.name, definition.default or ""))
        except KafkaError:
            return None
        return found if isinstance(found, int) else None

    def ratio(self, name: str, fallback: float) -> float:
        try:
            value = float(self.text(name, str(fallback)))
        except ValueError:
            value = fallback
        return min(max(value, 0.0), 1.0)
