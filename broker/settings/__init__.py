"""Kafka's topic and broker settings: definitions, validation, and typed values.

Texts are validated and converted here, once. Reads neither files nor environment.
"""

from __future__ import annotations

from collections.abc import Mapping

from broker.settings.broker import BROKER_SETTINGS
from broker.settings.definition import Choices, Range, SettingDefinition, SettingType, SettingValue, format_value, parse
from broker.settings.kept import configured_value
from broker.settings.names import is_for_listeners
from broker.settings.topic import MAX_MESSAGE_BYTES_LIMIT, ORDINARY_MESSAGE_BYTES, TOPIC_SETTINGS
from broker.settings.unused import UNUSED_SETTINGS
from chronik._kafka.errors import ErrorCode, KafkaError


class StaticSettings(dict[str, SettingValue]):
    """Typed values of all broker settings at the start of a node. `configured`: names that were set explicitly, even to their default."""

    def __init__(self, defaults: Mapping[str, SettingValue]) -> None:
        super().__init__(defaults)
        self.configured: set[str] = set()

    def configure(self, name: str, value: SettingValue) -> None:
        self[name] = value
        self.configured.add(name)


_UNIT_MS = {".minutes": 60_000, ".hours": 3_600_000}


def validate_topic_config(name: str, value: str | None) -> SettingValue:
    """Validate one setting of a topic and return its typed value. Raises KafkaError(INVALID_CONFIG) with Kafka's text."""
    definition = TOPIC_SETTINGS.get(name)
    if definition is None:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown topic config name: {name}")
    if value is None:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Null value not supported for topic configs: {name}")
    return parse(definition, value)


def validate_topic_configs(configs: Mapping[str, str | None]) -> dict[str, str]:
    """Validate all settings of a topic, also in combination, and return them normalized for storage. Raises KafkaError(INVALID_CONFIG)."""
    typed = {name: validate_topic_config(name, value) for name, value in configs.items()}
    low, high = typed.get("min.compaction.lag.ms"), typed.get("max.compaction.lag.ms")
    if isinstance(low, int) and isinstance(high, int) and low > high:
        text = f"conflict topic config setting min.compaction.lag.ms ({low}) > max.compaction.lag.ms ({high})"
        raise KafkaError(ErrorCode.INVALID_CONFIG, text)
    return {name: format_value(value) or "" for name, value in typed.items()}


def validate_broker_config(name: str, value: str) -> SettingValue:
    """Validate one broker setting and return its typed value. Raises KafkaError(INVALID_CONFIG)."""
    return parse(_broker_definition(name), value)


def _broker_definition(name: str) -> SettingDefinition:
    if name not in BROKER_SETTINGS:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown broker config name: {name}")
    return BROKER_SETTINGS[name]


def unknown_setting(name: str) -> SettingDefinition:
    """Definition of an unknown broker setting, as Kafka describes it: without type, read-only, sensitive. Not so if Kafka knows it."""
    if name in UNUSED_SETTINGS:
        return SettingDefinition(name, UNUSED_SETTINGS[name], None, "Stored, but has no effect.")
    return SettingDefinition(name, SettingType.UNKNOWN, None, "", read_only=True)


def check_dynamic(name: str) -> None:
    """Raise KafkaError(INVALID_REQUEST) for a read-only broker setting, which is changed in the configuration file."""
    definition = BROKER_SETTINGS.get(name)
    if definition is not None and definition.read_only:
        text = f"Cannot update these configs dynamically: {name}. Change it in the configuration file and restart the broker."
        raise KafkaError(ErrorCode.INVALID_REQUEST, text)


def broker_settings(overrides: Mapping[str, str]) -> StaticSettings:
    """Typed values of all broker settings: the defaults with `overrides`. Raises KafkaError(INVALID_CONFIG)."""
    values = StaticSettings(_BROKER_DEFAULTS)
    for name, text in overrides.items():
        if name in BROKER_SETTINGS or not is_for_listeners(name):
            values.configure(name, configured_value(_broker_definition(name), text)[0])
    return values


def int_setting(settings: Mapping[str, object], name: str) -> int:
    """Value of an integer broker setting; Kafka's default if `settings` does not contain it."""
    value = settings.get(name, _BROKER_DEFAULTS[name])
    if not isinstance(value, int):
        raise TypeError(f"setting {name} is {value!r}, not an integer")
    return value


def topic_default(definition: SettingDefinition, settings: Mapping[str, object]) -> tuple[SettingValue, str]:
    """Default of a topic's setting, and the name of the broker setting that it comes from ("" = built-in default)."""
    for synonym in definition.synonyms:
        value = settings.get(synonym)
        if value is not None:
            return in_unit_of_topics(synonym, value), synonym  # type: ignore[arg-type]
    return definition.default_value, ""


def in_unit_of_topics(name: str, value: SettingValue) -> SettingValue:
    """Convert the value of broker setting `name` to the unit of the topic setting: hours and minutes to ms."""
    for suffix, factor in _UNIT_MS.items():
        if name.endswith(suffix) and isinstance(value, int):
            return value * factor if value >= 0 else value
    return value


def without_effect(configs: Mapping[str, str], definitions: Mapping[str, SettingDefinition]) -> list[str]:
    """The settings in `configs` that are known but not implemented."""
    found = []
    for name in sorted(configs):
        definition = definitions.get(name)
        if definition is not None and not (definition.acts or definition.unneeded or definition.ceiling):
            found.append(name)
    return found


_BROKER_DEFAULTS: dict[str, SettingValue] = {name: definition.default_value for name, definition in BROKER_SETTINGS.items()}

__all__ = [
    "BROKER_SETTINGS",
    "MAX_MESSAGE_BYTES_LIMIT",
    "ORDINARY_MESSAGE_BYTES",
    "TOPIC_SETTINGS",
    "Choices",
    "Range",
    "SettingDefinition",
    "SettingType",
    "SettingValue",
    "StaticSettings",
    "broker_settings",
    "check_dynamic",
    "format_value",
    "in_unit_of_topics",
    "int_setting",
    "parse",
    "topic_default",
    "unknown_setting",
    "validate_broker_config",
    "validate_topic_config",
    "validate_topic_configs",
    "without_effect",
]
