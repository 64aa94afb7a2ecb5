"""Parsing of a topic's settings."""

from __future__ import annotations

import pytest

from broker.partition.config import MAX_ENTRY_BYTES, TopicConfig
from broker.settings import BROKER_SETTINGS, TOPIC_SETTINGS
from broker.settings.definition import parse
from chronik._kafka.errors import KafkaError


def test_defaults_are_kafkas() -> None:
    assert TopicConfig.parse({}) == TopicConfig()


def test_topic_setting_overrides_broker_setting() -> None:
    defaults = {"message.max.bytes": 5000, "min.insync.replicas": 2, "compression.type": None, "log.message.timestamp.type": "LogAppendTime"}
    config = TopicConfig.parse({"min.insync.replicas": "3"}, defaults)
    assert config == TopicConfig(max_message_bytes=5000, min_insync_replicas=3, log_append_time=True)


@pytest.mark.parametrize(("name", "codec"), [("producer", -1), ("uncompressed", 0), ("gzip", 1), ("snappy", 2), ("lz4", 3), ("zstd", 4)])
def test_compression_type(name: str, codec: int) -> None:
    assert TopicConfig.parse({"compression.type": name}).compression_codec == codec


@pytest.mark.parametrize(
    ("configs", "level"),
    [
        ({"compression.type": "gzip"}, -1),
        ({"compression.type": "lz4"}, 9),
        ({"compression.type": "zstd", "compression.zstd.level": "19", "compression.gzip.level": "1"}, 19),
        ({"compression.type": "zstd", "compression.zstd.level": "99"}, None),
        ({"compression.type": "snappy", "compression.zstd.level": "19"}, None),
        ({"compression.zstd.level": "19"}, None),
    ],
)
def test_compression_level(configs: dict[str, str], level: int | None) -> None:
    assert TopicConfig.parse(configs).compression_level == level


@pytest.mark.parametrize(("policy", "compacted"), [("delete", False), ("compact", True), ("compact,delete", True)])
def test_compaction(policy: str, compacted: bool) -> None:
    assert TopicConfig.parse({"cleanup.policy": policy}).compacted is compacted
    assert TopicConfig.parse({}, {"log.cleanup.policy": tuple(policy.split(","))}).compacted is compacted
    assert not TopicConfig.parse({"cleanup.policy": "delete"}, {"log.cleanup.policy": ("compact",)}).compacted


@pytest.mark.parametrize(
    ("configs", "expected"),
    [
        ({"compression.type": "brotli"}, TopicConfig()),
        ({"message.timestamp.type": "now"}, TopicConfig()),
        ({"message.timestamp.type": " LogAppendTime "}, TopicConfig(log_append_time=True)),
        ({"max.message.bytes": str(MAX_ENTRY_BYTES + 1)}, TopicConfig(max_message_bytes=MAX_ENTRY_BYTES)),
        ({"max.message.bytes": "-1"}, TopicConfig(max_message_bytes=0)),
        ({"min.insync.replicas": "2147483647"}, TopicConfig(min_insync_replicas=32_767)),
        ({"min.insync.replicas": "two"}, TopicConfig()),
    ],
)
def test_invalid_settings_do_not_stop_a_node(configs: dict[str, str], expected: TopicConfig) -> None:
    assert TopicConfig.parse(configs) == expected


@pytest.mark.parametrize("text", ["0", "-1", "1", "+7", " 5 ", str(2**31 - 1), str(2**63 - 1), "compact , delete", "", " gzip", "producer "])
def test_every_accepted_value_can_be_parsed(text: str) -> None:
    for definition in (*TOPIC_SETTINGS.values(), *BROKER_SETTINGS.values()):
        try:
            value = parse(definition, text)
        except KafkaError:
            continue
        TopicConfig.parse({definition.name: text})
        TopicConfig.parse({}, {definition.name: value})


def test_retention_and_roll_times_prefer_the_smallest_unit() -> None:
    """Kafka: log.retention.ms before .minutes before .hours, and the same for log.roll."""
    hours = {"log.retention.ms": None, "log.retention.minutes": None, "log.retention.hours": 2, "log.roll.ms": None, "log.roll.hours": 3}
    assert (TopicConfig.parse({}, hours).retention_ms, TopicConfig.parse({}, hours).segment_ms) == (7_200_000, 10_800_000)
    assert TopicConfig.parse({}, hours | {"log.retention.minutes": 5}).retention_ms == 300_000
    assert TopicConfig.parse({}, hours | {"log.retention.minutes": 5, "log.retention.ms": 7}).retention_ms == 7
    assert TopicConfig.parse({}, {"log.retention.hours": -1}).retention_ms == -1
    assert TopicConfig.parse({"retention.ms": "9"}, hours | {"log.retention.ms": 7}).retention_ms == 9


def test_broker_settings_of_the_log_are_defaults_of_topics() -> None:
    defaults = {
        "log.segment.bytes": 2 << 20,
        "log.retention.bytes": 5 << 20,
        "log.roll.jitter.ms": 6,
        "log.segment.delete.delay.ms": 7,
        "log.cleanup.policy": ("compact", "delete"),
    }
    expected = TopicConfig(segment_bytes=2 << 20, retention_bytes=5 << 20, segment_jitter_ms=6, file_delete_delay_ms=7, compacted=True, deletes=True)
    assert TopicConfig.parse({}, defaults) == expected


def test_segments_fit_into_the_files_of_the_node() -> None:
    assert TopicConfig.parse({}, None, 256 << 20).segment_bytes == 240 << 20
    assert TopicConfig.parse({"segment.bytes": str(1 << 20)}, None, 256 << 20).segment_bytes == 1 << 20
    assert TopicConfig.parse({}).segment_bytes == 1 << 30
