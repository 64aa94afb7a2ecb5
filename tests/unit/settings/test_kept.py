"""Values that Kafka or an earlier release accepts, and that do not act as written here."""

from types import SimpleNamespace

import pytest

from broker.metadata.image import MetadataImage
from broker.node.health.setting_warnings import SettingWarnings
from broker.partition.config import TopicConfig
from broker.serving.topic_settings import SettingsView
from broker.settings import broker_settings, validate_topic_configs
from broker.settings.live import LiveSettings

KAFKA_4_4 = {
    "cleanup.policy": ["compact", "delete", "", "compact,delete"],
    "compression.gzip.level": ["1", "9", "-1"],
    "compression.lz4.level": ["1", "17"],
    "compression.type": ["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"],
    "compression.zstd.level": ["-131072", "22"],
    "delete.retention.ms": ["0", "9223372036854775807"],
    "errors.deadletterqueue.group.enable": ["true", "false"],
    "file.delete.delay.ms": ["0", "9223372036854775807"],
    "flush.messages": ["1", "9223372036854775807"],
    "flush.ms": ["0", "9223372036854775807"],
    "follower.replication.throttled.replicas": ["", "*", "0:1,1:2"],
    "index.interval.bytes": ["0", "2147483647"],
    "internal.segment.bytes": ["-2147483648", "2147483647"],
    "leader.replication.throttled.replicas": ["", "*", "0:1,1:2"],
    "local.retention.bytes": ["-2", "9223372036854775807"],
    "local.retention.ms": ["-2", "9223372036854775807"],
    "max.compaction.lag.ms": ["1", "9223372036854775807"],
    "max.decompressed.message.bytes": ["1", "2147483639"],
    "max.message.bytes": ["0", "2147483647"],
    "message.timestamp.after.max.ms": ["0", "9223372036854775807"],
    "message.timestamp.before.max.ms": ["0", "9223372036854775807"],
    "message.timestamp.type": ["CreateTime", "LogAppendTime"],
    "min.cleanable.dirty.ratio": ["0", "1"],
    "min.compaction.lag.ms": ["0", "9223372036854775807"],
    "min.insync.replicas": ["1", "2147483647"],
    "preallocate": ["true", "false"],
    "remote.copy.lag.bytes": ["-1", "9223372036854775807"],
    "remote.copy.lag.ms": ["-1", "9223372036854775807"],
    "remote.log.copy.disable": ["true", "false"],
    "remote.log.delete.on.disable": ["true", "false"],
    "remote.storage.enable": ["true", "false"],
    "retention.bytes": ["-9223372036854775808", "9223372036854775807"],
    "retention.ms": ["-1", "9223372036854775807"],
    "segment.bytes": ["1048576", "2147483647"],
    "segment.index.bytes": ["4", "2147483647"],
    "segment.jitter.ms": ["0", "9223372036854775807"],
    "segment.ms": ["1", "9223372036854775807"],
    "unclean.leader.election.enable": ["true", "false"],
}
"""Every topic setting of Apache Kafka 4.4.0, with its choices or the ends of its range."""


@pytest.mark.parametrize("name", KAFKA_4_4)
def test_every_topic_setting_of_kafka_is_accepted_and_described(name):
    for text in KAFKA_4_4[name]:
        stored = validate_topic_configs({name: text})
        (described,) = SettingsView(broker_settings({}), {}, 1).topic(stored, [name])
        assert described.value in (text, f"{text}.0")


def test_values_beyond_what_is_implemented_act_safely():
    given = {"max.message.bytes": "104857600", "retention.bytes": "-5"}
    assert TopicConfig.parse(validate_topic_configs(given)) == TopicConfig(max_message_bytes=64 << 20)


def test_a_stored_retention_of_zero_keeps_records_and_can_be_described():
    dynamic = {-1: {"log.retention.ms": "0"}}
    live = LiveSettings(broker_settings({}), 1)
    live.update(dynamic)
    assert TopicConfig.parse({}, live).retention_ms == -1
    assert SettingsView(live.static, dynamic, 1).topic({}, ["retention.ms"])[0].value == "-1"


@pytest.mark.parametrize("configured", ["", "PLAIN"])
def test_invalid_stored_values_neither_admit_clients_nor_lock_them_out(configured):
    live = LiveSettings(broker_settings({"sasl.enabled.mechanisms": configured}), 1)
    assert live.update({-1: {"sasl.enabled.mechanisms": "GSSAPI", "max.connections": "0"}}) == set()


def test_each_stored_value_without_effect_is_logged_once(caplog):
    configs = {"max.message.bytes": "104857600", "unclean.leader.election.enable": "true"}
    topic = SimpleNamespace(configs=configs | {"remote.storage.enable": "false", "retention.ms": "5"})
    image = MetadataImage(topics={"a": topic, "b": topic}, broker_configs={-1: {"sasl.enabled.mechanisms": "GSSAPI", "plugin": "x"}})
    with caplog.at_level("WARNING", "chronik_server"):
        SettingWarnings().on_image(MetadataImage(), image)
    assert [line.split()[1].partition("=")[0] for line in caplog.messages] == [*configs, "sasl.enabled.mechanisms"]
