"""Definitions of the topic settings of Kafka 4.4, with the broker settings that determine their defaults.

Names, types, defaults and limits are Kafka's, except where `doc` says otherwise.
"""

from __future__ import annotations

from broker.settings.definition import INT_MAX, LONG_MAX, Ceiling, Choices, Form, Range, ReplicaPairs, SettingDefinition, SettingType, Valid
from broker.settings.schemas import SCHEMA_SETTINGS
from broker.settings.share_groups import TOPIC_GROUP
from chronik._jobs.dead_letters import LETTER_HOLD
from chronik._kafka.pause import PAUSE_FORM, RETENTION_PAUSE

MAX_MESSAGE_BYTES_LIMIT = 64 * 1024 * 1024
"""Size limit of a log entry. A record batch is never split."""
ORDINARY_MESSAGE_BYTES = 16 * 1024 * 1024
"""The limit while the cluster has nodes of version 0.1."""

ONE_ENTRY = Ceiling(MAX_MESSAGE_BYTES_LIMIT, "acts as 64 MiB: larger record batches are refused")
NEVER_UNCLEAN = Ceiling(
    False,
    "has no effect: a leader that lacks acknowledged records is never elected. "
    "If a majority is lost for good, continue with chronik admin force-membership",
)
_FSYNCED = "Not needed: every acknowledged record is fsynced."
_NO_LAG = "Not needed: a segment is uploaded as soon as it is sealed."

COMPRESSION_TYPES = ("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer")
TIMESTAMP_TYPES = ("CreateTime", "LogAppendTime")

_T = SettingType
_NOT_NEGATIVE = Range(0)


def _topic(
    name: str,
    kind: SettingType,
    default: str,
    doc: str,
    valid: Valid = None,
    synonyms: tuple[str, ...] = (),
    acts: bool = False,
    unneeded: bool = False,
    ceiling: Ceiling | None = None,
) -> SettingDefinition:
    return SettingDefinition(name, kind, default, doc, valid, False, synonyms, acts, unneeded, ceiling)


_DEFINITIONS = (
    _topic(
        "cleanup.policy",
        _T.LIST,
        "delete",
        "Cleanup of old records: 'delete' removes segments by age or size, 'compact' keeps the latest record of each key; or both.",
        Choices(("compact", "delete")),
        ("log.cleanup.policy",),
        acts=True,
    ),
    _topic(
        "compression.gzip.level",
        _T.INT,
        "-1",
        "Compression level for gzip, when the broker recompresses.",
        Range(-1, 9, but_not=0),
        ("compression.gzip.level",),
        acts=True,
    ),
    _topic(
        "compression.lz4.level",
        _T.INT,
        "9",
        "Compression level for lz4, when the broker recompresses.",
        Range(1, 17),
        ("compression.lz4.level",),
        acts=True,
    ),
    _topic(
        "compression.zstd.level",
        _T.INT,
        "3",
        "Compression level for zstd, when the broker recompresses.",
        Range(-131072, 22),
        ("compression.zstd.level",),
        acts=True,
    ),
    _topic(
        "compression.type",
        _T.STRING,
        "producer",
        "'producer' stores record batches as sent; with any other value the broker recompresses them with that codec.",
        Choices(COMPRESSION_TYPES),
        ("compression.type",),
        acts=True,
    ),
    _topic(
        "delete.retention.ms",
        _T.LONG,
        "86400000",
        "Retention of tombstones (deleted keys) in compacted topics.",
        _NOT_NEGATIVE,
        ("log.cleaner.delete.retention.ms",),
        acts=True,
    ),
    _topic("errors.deadletterqueue.group.enable", _T.BOOLEAN, "false", "Share groups may write dead letters to this topic.", acts=True),
    _topic(
        LETTER_HOLD,
        _T.STRING,
        "auto",
        "Not in Kafka: retention spares open dead letters. With auto it does, unless the topic has its own retention.ms or retention.bytes.",
        Choices(("auto", "true", "false")),
        acts=True,
    ),
    _topic(
        "file.delete.delay.ms",
        _T.LONG,
        "60000",
        "Delay before the files of a deleted segment are removed. Without free disk space they are removed at once.",
        _NOT_NEGATIVE,
        ("log.segment.delete.delay.ms",),
        acts=True,
    ),
    _topic(
        "flush.messages",
        _T.LONG,
        str(LONG_MAX),
        _FSYNCED,
        Range(1),
        ("log.flush.interval.messages",),
        unneeded=True,
    ),
    _topic(
        "flush.ms",
        _T.LONG,
        str(LONG_MAX),
        _FSYNCED,
        _NOT_NEGATIVE,
        ("log.flush.interval.ms", "log.flush.scheduler.interval.ms"),
        unneeded=True,
    ),
    _topic(
        "follower.replication.throttled.replicas",
        _T.LIST,
        "",
        "Replicas that obey their broker's follower.replication.throttled.rate while they catch up: partition:broker pairs, or '*' for all.",
        ReplicaPairs(),
        acts=True,
    ),
    _topic(
        "index.interval.bytes",
        _T.INT,
        "4096",
        "Not needed: the index has one entry for each piece that is written, usually at least 256 KiB.",
        _NOT_NEGATIVE,
        ("log.index.interval.bytes",),
        unneeded=True,
    ),
    SettingDefinition("internal.segment.bytes", _T.INT, None, "In Kafka, a segment size for its own tests.", internal=True),
    _topic(
        "leader.replication.throttled.replicas",
        _T.LIST,
        "",
        "Leaders that obey their broker's leader.replication.throttled.rate while a replica catches up: partition:broker pairs, or '*' for all.",
        ReplicaPairs(),
        acts=True,
    ),
    _topic(
        "local.retention.bytes",
        _T.LONG,
        "-2",
        "Bytes of a tiered partition that stay on the disks; negative: all.",
        Range(-2),
        ("log.local.retention.bytes",),
        acts=True,
    ),
    _topic(
        "local.retention.ms",
        _T.LONG,
        "-2",
        "Time for which uploaded records stay on the disks; negative: as long as they exist.",
        Range(-2),
        ("log.local.retention.ms",),
        acts=True,
    ),
    _topic(
        "max.compaction.lag.ms",
        _T.LONG,
        str(LONG_MAX),
        "Maximum time before a record is compacted.",
        Range(1),
        ("log.cleaner.max.compaction.lag.ms",),
        acts=True,
    ),
    _topic(
        "max.message.bytes",
        _T.INT,
        "1048588",
        "Size limit of a record batch, after compression. A value above 64 MiB acts as 64 MiB.",
        _NOT_NEGATIVE,
        ("message.max.bytes",),
        acts=True,
        ceiling=ONE_ENTRY,
    ),
    _topic(
        "max.decompressed.message.bytes",
        _T.INT,
        "2147483639",
        "Size limit of each record in a compressed batch. If it is set, batches are decompressed on arrival. Stored records are not affected.",
        Range(1, 2_147_483_639),
        ("max.decompressed.message.bytes",),
        acts=True,
    ),
    _topic(
        "message.timestamp.after.max.ms",
        _T.LONG,
        "3600000",
        "Maximum time by which a record's CreateTime may be in the future.",
        _NOT_NEGATIVE,
        ("log.message.timestamp.after.max.ms",),
        acts=True,
    ),
    _topic(
        "message.timestamp.before.max.ms",
        _T.LONG,
        str(LONG_MAX),
        "Maximum time by which a record's CreateTime may be in the past.",
        _NOT_NEGATIVE,
        ("log.message.timestamp.before.max.ms",),
        acts=True,
    ),
    _topic(
        "message.timestamp.type",
        _T.STRING,
        "CreateTime",
        "Timestamp of records: set by the producer (CreateTime) or by the leader at the append (LogAppendTime).",
        Choices(TIMESTAMP_TYPES),
        ("log.message.timestamp.type",),
        acts=True,
    ),
    _topic(
        "min.cleanable.dirty.ratio",
        _T.DOUBLE,
        "0.5",
        "Uncompacted share of a log at which its compaction starts.",
        Range(0, 1),
        ("log.cleaner.min.cleanable.ratio",),
        acts=True,
    ),
    _topic(
        "min.compaction.lag.ms",
        _T.LONG,
        "0",
        "Minimum time before a record is compacted.",
        _NOT_NEGATIVE,
        ("log.cleaner.min.compaction.lag.ms",),
        acts=True,
    ),
    _topic(
        "min.insync.replicas",
        _T.INT,
        "1",
        "Minimum number of in-sync replicas for acks=all, at most all replicas of the partition. "
        "A majority is always required, so only a higher value has an effect.",
        Range(1),
        ("min.insync.replicas",),
        acts=True,
    ),
    _topic(
        "preallocate",
        _T.BOOLEAN,
        "false",
        "Not needed: segments are written in large pieces, past the page cache.",
        None,
        ("log.preallocate",),
        unneeded=True,
    ),
    _topic("remote.copy.lag.bytes", _T.LONG, "-1", _NO_LAG, Range(-1), unneeded=True),
    _topic("remote.copy.lag.ms", _T.LONG, "0", _NO_LAG, Range(-1), unneeded=True),
    _topic("remote.log.copy.disable", _T.BOOLEAN, "false", "Pauses uploads and local retention.", acts=True),
    _topic("remote.log.delete.on.disable", _T.BOOLEAN, "false", "Deletes the records that are only in the bucket once tiering is off.", acts=True),
    _topic(
        "remote.storage.enable",
        _T.BOOLEAN,
        "false",
        "Uploads sealed segments, if the nodes have a remote.url and the topic is not compacted.",
        acts=True,
    ),
    _topic(
        "retention.bytes",
        _T.LONG,
        "-1",
        "Size of a partition above which its oldest segments are deleted; negative = unlimited.",
        None,
        ("log.retention.bytes",),
        acts=True,
    ),
    _topic(
        "retention.ms",
        _T.LONG,
        "604800000",
        "Age after which segments are deleted; -1 = never.",
        Range(-1),
        ("log.retention.ms", "log.retention.minutes", "log.retention.hours"),
        acts=True,
    ),
    _topic(
        "segment.bytes",
        _T.INT,
        "1073741824",
        "Size of a segment before a new one is started; at most `cluster.storage.wal_segment_size`.",
        Range(1024 * 1024, INT_MAX),
        ("log.segment.bytes",),
        acts=True,
    ),
    _topic(
        "segment.index.bytes",
        _T.INT,
        "10485760",
        "Not needed: the index has 44 bytes for each piece that is written, usually at least 256 KiB.",
        Range(4),
        ("log.index.size.max.bytes",),
        unneeded=True,
    ),
    _topic(
        "segment.jitter.ms",
        _T.LONG,
        "0",
        "Maximum random time subtracted from segment.ms, so that partitions do not roll segments at the same time.",
        _NOT_NEGATIVE,
        ("log.roll.jitter.ms", "log.roll.jitter.hours"),
        acts=True,
    ),
    _topic(
        "segment.ms",
        _T.LONG,
        "604800000",
        "Age of a segment before a new one is started, whatever its size.",
        Range(1),
        ("log.roll.ms", "log.roll.hours"),
        acts=True,
    ),
    _topic(
        TOPIC_GROUP,
        _T.STRING,
        "",
        "Not in Kafka: all records are jobs of this share group, and count as its lag, even before a member has read the topic.",
        Form(".{0,255}", "empty, or the id of a group with up to 255 characters"),
        acts=True,
    ),
    _topic(
        "unclean.leader.election.enable",
        _T.BOOLEAN,
        "false",
        "True has no effect: a leader that lacks acknowledged records is never elected.",
        None,
        ("unclean.leader.election.enable",),
        ceiling=NEVER_UNCLEAN,
    ),
    SettingDefinition(
        RETENTION_PAUSE,
        _T.STRING,
        "",
        "Not in Kafka: a span of time that does not count towards the age of records. The restore of a topic sets it.",
        Form(f"|{PAUSE_FORM}", "empty, or FROM-UNTIL in milliseconds since 1970"),
        synonyms=(RETENTION_PAUSE,),
        acts=True,
        internal=True,
    ),
)

TOPIC_SETTINGS: dict[str, SettingDefinition] = {definition.name: definition for definition in _DEFINITIONS} | SCHEMA_SETTINGS
