"""Definitions, validation and defaults of Kafka's topic and broker settings."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.settings import (
    BROKER_SETTINGS,
    TOPIC_SETTINGS,
    Range,
    SettingType,
    broker_settings,
    format_value,
    int_setting,
    parse,
    topic_default,
    validate_broker_config,
    validate_topic_config,
    validate_topic_configs,
    without_effect,
)
from chronik._kafka.errors import ErrorCode, KafkaError

ALL = [*TOPIC_SETTINGS.values(), *BROKER_SETTINGS.values()]


@pytest.mark.parametrize("definition", ALL, ids=lambda definition: definition.name)
def test_every_default_is_valid_and_documented(definition):
    assert definition.doc.endswith(".")
    if definition.default is not None:
        value = parse(definition, definition.default)
        assert parse(definition, format_value(value)) == value


def test_integer_settings_have_the_default_of_their_definition():
    assert int_setting({"num.partitions": 3}, "num.partitions") == 3
    assert int_setting({}, "replica.lag.time.max.ms") == 30_000
    with pytest.raises(TypeError, match="is 'x', not an integer"):
        int_setting({"delete.topic.enable": "x"}, "delete.topic.enable")


def test_topic_settings_agree_with_their_broker_settings():
    settings = broker_settings({})
    for name, definition in TOPIC_SETTINGS.items():
        assert topic_default(definition, settings)[0] == definition.default_value, name
        for synonym in definition.synonyms:
            assert BROKER_SETTINGS[synonym].acts == definition.acts, synonym


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("x", "1", "Unknown topic config name: x"),
        ("retention.ms", "abc", "Invalid value abc for configuration retention.ms: Not a number of type LONG"),
        ("retention.ms", "1_000", "Invalid value 1_000 for configuration retention.ms: Not a number of type LONG"),
        ("retention.ms", "9223372036854775808", "Invalid value 9223372036854775808 for configuration retention.ms: Not a number of type LONG"),
        ("max.message.bytes", "2147483648", "Invalid value 2147483648 for configuration max.message.bytes: Not a number of type INT"),
        ("min.insync.replicas", "0", "Invalid value 0 for configuration min.insync.replicas: Value must be at least 1"),
        ("min.cleanable.dirty.ratio", "nan", "Invalid value nan for configuration min.cleanable.dirty.ratio: Not a number of type DOUBLE"),
        ("cleanup.policy", "delete,never", "Invalid value delete,never for configuration cleanup.policy: String must be one of: compact, delete"),
        (
            "message.timestamp.type",
            "Now",
            "Invalid value Now for configuration message.timestamp.type: String must be one of: CreateTime, LogAppendTime",
        ),
        ("preallocate", "yes", "Invalid value yes for configuration preallocate: Expected value to be either true or false"),
        ("retention.ms", None, "Null value not supported for topic configs: retention.ms"),
    ],
)
def test_invalid_topic_settings_are_refused_with_the_text_of_kafka(name, value, text):
    with pytest.raises(KafkaError) as caught:
        validate_topic_config(name, value)
    assert caught.value.code is ErrorCode.INVALID_CONFIG
    assert caught.value.message == text


def test_related_settings_of_a_topic_are_checked_together():
    assert validate_topic_configs({"cleanup.policy": " compact , delete ", "retention.ms": " 5 "}) == {
        "cleanup.policy": "compact,delete",
        "retention.ms": "5",
    }
    with pytest.raises(KafkaError, match=r"min\.compaction\.lag\.ms \(9\) > max\.compaction\.lag\.ms \(5\)"):
        validate_topic_configs({"min.compaction.lag.ms": "9", "max.compaction.lag.ms": "5"})


def test_zero_is_refused_for_max_connections_and_retention():
    for name in ("max.connections", "log.retention.ms", "log.retention.hours"):
        with pytest.raises(KafkaError, match=r"Value must"):
            validate_broker_config(name, "0")
    assert validate_broker_config("log.retention.ms", "-1") == -1


def test_every_topic_setting_acts_or_says_why_not():
    for definition in TOPIC_SETTINGS.values():
        assert definition.acts or definition.ceiling or definition.doc.startswith("Not needed" if definition.unneeded else "In Kafka"), (
            definition.name
        )


@pytest.mark.parametrize(("text", "valid"), [("*", True), ("0:1, 12:3", True), ("", True), ("0:1,*", False), ("0", False), ("a:b", False)])
def test_lists_of_throttled_replicas(text, valid):
    configs = {"leader.replication.throttled.replicas": text}
    if valid:
        assert validate_topic_configs(configs) == {name: value.replace(" ", "") for name, value in configs.items()}
    else:
        with pytest.raises(KafkaError, match=r"Must be the literal '\*' or a list of replicas in the following format"):
            validate_topic_configs(configs)


def test_topic_default_comes_from_the_first_broker_setting_that_is_set():
    retention = TOPIC_SETTINGS["retention.ms"]
    assert topic_default(retention, broker_settings({"log.retention.hours": "1"})) == (3_600_000, "log.retention.hours")
    assert topic_default(retention, broker_settings({"log.retention.hours": "1", "log.retention.minutes": "5"})) == (300_000, "log.retention.minutes")
    assert topic_default(retention, broker_settings({"log.retention.minutes": "5", "log.retention.ms": "7"})) == (7, "log.retention.ms")
    assert topic_default(retention, broker_settings({"log.retention.hours": "-1"})) == (-1, "log.retention.hours")
    assert topic_default(retention, {}) == (604_800_000, "")
    settings = broker_settings({"message.max.bytes": "2000"})
    assert topic_default(TOPIC_SETTINGS["max.message.bytes"], settings) == (2000, "message.max.bytes")


def test_broker_settings_are_typed_and_unknown_ones_refused():
    settings = broker_settings({"num.partitions": "12", "auto.create.topics.enable": "FALSE"})
    assert settings["num.partitions"] == 12
    assert settings["auto.create.topics.enable"] is False
    assert settings["replica.lag.time.max.ms"] == 30_000
    with pytest.raises(KafkaError, match=r"Unknown broker config name: num\.partition"):
        validate_broker_config("num.partition", "1")


def test_passwords_are_sensitive():
    definition = BROKER_SETTINGS["ssl.keystore.password"]
    assert definition.type is SettingType.PASSWORD
    assert definition.sensitive


def test_without_effect_returns_settings_that_are_not_implemented():
    assert without_effect({"num.partitions": "1", "max.connection.creation.rate": "5", "log.preallocate": "true", "x": "y"}, BROKER_SETTINGS) == [
        "max.connection.creation.rate"
    ]
    assert without_effect({"cleanup.policy": "delete,compact"}, TOPIC_SETTINGS) == []


def test_range_description():
    assert [Range(0).describe(), Range(0, 3).describe(), Range(None, 3).describe()] == ["[0,...]", "[0,3]", "[...,3]"]


@given(st.integers(-(2**63), 2**63 - 1))
def test_every_valid_long_is_parsed(number):
    definition = TOPIC_SETTINGS["flush.ms"]
    if number < 0:
        with pytest.raises(KafkaError):
            parse(definition, str(number))
    else:
        assert parse(definition, str(number)) == number


@given(st.sampled_from(ALL), st.text(max_size=30))
def test_any_text_is_parsed_or_refused_as_invalid_config(definition, text):
    try:
        value = parse(definition, text)
    except KafkaError as error:
        assert error.code is ErrorCode.INVALID_CONFIG
    else:
        assert parse(definition, format_value(value)) == value
