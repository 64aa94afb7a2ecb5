"""The settings of a copy: those that make it behave like the topic in the source. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from broker.metadata.mirrors import LOCAL_SETTINGS
from broker.mirror.source import Settings
from broker.settings import MAX_MESSAGE_BYTES_LIMIT, TOPIC_SETTINGS, topic_default, validate_topic_config
from broker.settings.definition import format_value
from broker.settings.schemas import SCHEMA_SETTINGS
from chronik._kafka.errors import KafkaError
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsResourceResult

SET_FOR_TOPIC, NOT_SET = 1, 5
"""Sources of a value in DescribeConfigs. The others are settings of the broker."""


def settings_of_copy(described: Settings, defaults: Mapping[str, object], replicas: int) -> tuple[dict[str, str], list[str]]:
    """(settings, what behaves differently here). `defaults`: the settings of this broker.

    A default of the source becomes a setting of the topic if ours is another: otherwise our retention could delete what the source keeps.
    """
    settings, differences = {}, []
    for one in sorted(_with_current_names(described), key=lambda one: one.name):
        name, text = one.name, one.value
        definition = TOPIC_SETTINGS.get(name)
        if text is None or name in LOCAL_SETTINGS:
            continue
        if definition is None:
            if one.config_source != NOT_SET:
                differences.append(f"{name}={text} is left out: Chronik has no such setting")
            continue
        if name in SCHEMA_SETTINGS:
            if one.config_source != NOT_SET:
                differences.append(f"{name}={text} is left out: set it after the promotion, when the registry here has the schemas")
            continue
        text = _within_limits(name, text, replicas, differences)
        try:
            value = validate_topic_config(name, text)
        except KafkaError as error:
            differences.append(f"{name}={text} is left out: {error.message}")
            continue
        unusual = value != topic_default(definition, defaults)[0]
        if one.config_source == SET_FOR_TOPIC or (unusual and definition.acts):
            settings[name] = format_value(value) or ""
        if value != definition.default_value and not definition.acts and one.config_source != NOT_SET:
            differences.append(f"{name}={text} has no effect here")
    return settings, differences


def _with_current_names(described: Settings) -> Settings:
    """Before Kafka 4.0, one setting limits timestamps in both directions, unless its successors are set."""
    found = {one.name: one for one in described}
    if (old := found.pop("message.timestamp.difference.max.ms", None)) is not None:
        for name in ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms"):
            if name not in found or found[name].config_source == NOT_SET:
                found[name] = DescribeConfigsResourceResult(name=name, value=old.value, config_source=old.config_source)
    return list(found.values())


def _within_limits(name: str, text: str, replicas: int, differences: list[str]) -> str:
    if name == "max.message.bytes" and text.isdecimal() and int(text) > MAX_MESSAGE_BYTES_LIMIT:
        differences.append(f"{name}={text} becomes {MAX_MESSAGE_BYTES_LIMIT}, the limit here; a larger batch stops the copy of its partition")
        return str(MAX_MESSAGE_BYTES_LIMIT)
    if name == "min.insync.replicas" and text.isdecimal() and int(text) > replicas:
        differences.append(f"{name}={text} becomes {replicas}, the number of replicas here")
        return str(replicas)
    return text
