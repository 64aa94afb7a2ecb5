"""Topic settings for schema validation, by Confluent's and Redpanda's names. Kafka lacks them, so they are described only where they are set."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgspec

from broker.settings.definition import Choices, SettingDefinition, SettingType

BY_TOPIC, BY_RECORD, BY_TOPIC_AND_RECORD = STRATEGIES = ("TopicNameStrategy", "RecordNameStrategy", "TopicRecordNameStrategy")
PARTS = ("key", "value")
LEVEL, ACTION = "schema.validation.level", "schema.validation.action"
_PACKAGE = "io.confluent.kafka.serializers.subject."
_SWITCHES = ("confluent.{}.schema.validation", "redpanda.{}.schema.id.validation")
_STRATEGY_SETTINGS = ("confluent.{}.subject.name.strategy", "redpanda.{}.subject.name.strategy")


class SchemaRules(msgspec.Struct, frozen=True):
    """`strategies`: for keys and for values; "" if they are not checked."""

    strategies: tuple[str, str]
    content: bool = False
    warn_only: bool = False


def schema_rules(configs: Mapping[str, str]) -> SchemaRules | None:
    """None if a topic with these settings checks nothing."""
    strategies = _strategy(configs, "key"), _strategy(configs, "value")
    return SchemaRules(strategies, configs.get(LEVEL) == "content", configs.get(ACTION) == "warn") if any(strategies) else None


def _strategy(configs: Mapping[str, str], part: str) -> str:
    if not any(configs.get(name.format(part)) == "true" for name in _SWITCHES):
        return ""
    confluent, redpanda = (configs.get(name.format(part)) for name in _STRATEGY_SETTINGS)
    return (confluent or redpanda or BY_TOPIC).removeprefix(_PACKAGE)


def _choice(name: str, doc: str, *choices: str) -> SettingDefinition:
    return SettingDefinition(name, SettingType.STRING, choices[0], doc, Choices(choices), acts=True, internal=True)


def _definitions() -> Iterator[SettingDefinition]:
    for part in PARTS:
        for name in _SWITCHES:
            doc = f"Each {part} must name a schema of its subject."
            yield SettingDefinition(name.format(part), SettingType.BOOLEAN, "false", doc, acts=True, internal=True)
        for name in _STRATEGY_SETTINGS:
            yield _choice(name.format(part), f"How the subject of {part}s is named.", *STRATEGIES, *(_PACKAGE + one for one in STRATEGIES))
    yield _choice(LEVEL, "Where schema validation is on: 'id' checks the schema id, 'content' also the data.", "id", "content")
    yield _choice(ACTION, "Where schema validation is on: 'reject' refuses invalid records, 'warn' stores and counts them.", "reject", "warn")


SCHEMA_SETTINGS = {definition.name: definition for definition in _definitions()}
