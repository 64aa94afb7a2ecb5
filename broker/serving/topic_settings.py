"""Settings of topics and brokers as Kafka's tools show them: value, source, and the values that it overrides."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import NamedTuple

from broker.settings import (
    BROKER_SETTINGS,
    TOPIC_SETTINGS,
    SettingDefinition,
    StaticSettings,
    format_value,
    in_unit_of_topics,
    topic_default,
    unknown_setting,
)
from broker.settings.broker import DEFAULT_FACTOR
from broker.settings.inherited import INHERITED, is_configured
from broker.settings.kept import stored_value


class ConfigSource(IntEnum):
    """Source of a value, with the numbers of DescribeConfigs."""

    TOPIC = 1
    DYNAMIC_BROKER = 2
    DYNAMIC_DEFAULT_BROKER = 3
    STATIC_BROKER = 4
    DEFAULT = 5
    BROKER_LOGGER = 6
    CLIENT_METRICS = 7
    GROUP = 8


class Origin(NamedTuple):
    """One place where a setting is defined: its name there, its value, and the kind of place."""

    name: str
    value: str | None
    source: ConfigSource


class DescribedSetting(NamedTuple):
    """`origins`: all places that define the setting, the effective one first, each in its own unit. `value` has the unit of `definition`."""

    definition: SettingDefinition
    origins: list[Origin]

    @property
    def value(self) -> str | None:
        if self.definition.sensitive:
            return None
        first = self.origins[0]
        if first.value is None or first.name == self.definition.name or first.name not in BROKER_SETTINGS:
            return first.value
        return format_value(in_unit_of_topics(first.name, stored_value(BROKER_SETTINGS[first.name], first.value)[0]))

    @property
    def source(self) -> ConfigSource:
        return self.origins[0].source


class SettingsView(NamedTuple):
    """Static settings of a broker and dynamic ones from `__meta` (by broker id, -1 = all brokers).

    `default_factor` is shown for an unset `default.replication.factor`, because tools read it and name it for their own topics.
    """

    settings: StaticSettings
    dynamic: Mapping[int, Mapping[str, str]]
    node_id: int
    default_factor: int = 1

    def topic(self, overrides: Mapping[str, str], names: Iterable[str] | None = None) -> list[DescribedSetting]:
        """Settings of a topic with `overrides`: all, or those in `names` that exist."""
        return self.resource(TOPIC_SETTINGS, ConfigSource.TOPIC, overrides, names)

    def resource(
        self, definitions: Mapping[str, SettingDefinition], source: ConfigSource, overrides: Mapping[str, str], names: Iterable[str] | None
    ) -> list[DescribedSetting]:
        """The same for any resource whose defaults come from the broker."""
        described = []
        for definition in _select(definitions, names):
            origins = []
            if definition.name in overrides:
                origins.append(Origin(definition.name, overrides[definition.name], source))
            elif definition.internal:
                continue
            for synonym in definition.synonyms:
                if synonym in BROKER_SETTINGS:
                    origins += [origin for origin in self._broker_origins(BROKER_SETTINGS[synonym]) if origin.source != ConfigSource.DEFAULT]
            value, synonym = topic_default(definition, self.settings)
            if synonym:  # shown with the broker's name and unit
                value = self.settings[synonym]
            origins.append(Origin(synonym or definition.name, format_value(value), ConfigSource.DEFAULT))
            described.append(DescribedSetting(definition, _without_repeated_default(origins)))
        return described

    def broker(self, names: Iterable[str] | None = None) -> list[DescribedSetting]:
        """Settings of this broker, including stored ones with unknown names."""
        unknown = self._unknown(self.dynamic.get(self.node_id, {}), self.dynamic.get(-1, {}))
        return [DescribedSetting(definition, self._broker_origins(definition)) for definition in _select(BROKER_SETTINGS | unknown, names)]

    def cluster_default(self, names: Iterable[str] | None = None) -> list[DescribedSetting]:
        """Dynamic settings for all brokers."""
        given = self.dynamic.get(-1, {})
        return [
            DescribedSetting(definition, [Origin(definition.name, given[definition.name], ConfigSource.DYNAMIC_DEFAULT_BROKER)])
            for definition in _select(BROKER_SETTINGS | self._unknown(given), names)
            if definition.name in given
        ]

    def _unknown(self, *given: Mapping[str, str]) -> dict[str, SettingDefinition]:
        return {name: unknown_setting(name) for stored in given for name in stored if name not in BROKER_SETTINGS}

    def _broker_origins(self, definition: SettingDefinition) -> list[Origin]:
        name = definition.name
        origins = []
        for broker_id, source in ((self.node_id, ConfigSource.DYNAMIC_BROKER), (-1, ConfigSource.DYNAMIC_DEFAULT_BROKER)):
            given = self.dynamic.get(broker_id, {})
            if name in given:
                origins.append(Origin(name, given[name], source))
        if name in self.settings.configured:
            origins.append(Origin(name, format_value(self.settings[name]), ConfigSource.STATIC_BROKER))
        elif name in self.dynamic.get(INHERITED, {}) and not is_configured(name, self.settings.configured):
            origins.append(Origin(name, self.dynamic[INHERITED][name], ConfigSource.STATIC_BROKER))
        if name in BROKER_SETTINGS:
            default = self.default_factor if name == DEFAULT_FACTOR else definition.default_value
            origins.append(Origin(name, format_value(default), ConfigSource.DEFAULT))
        return origins


def _select(definitions: Mapping[str, SettingDefinition], names: Iterable[str] | None) -> list[SettingDefinition]:
    if names is None:
        return list(definitions.values())
    return [definitions[name] for name in dict.fromkeys(names) if name in definitions]


def _without_repeated_default(origins: list[Origin]) -> list[Origin]:
    """Drop the last origin if it repeats the broker's static setting, from which the topic's default comes."""
    if len(origins) > 1 and origins[-2].source == ConfigSource.STATIC_BROKER:
        return origins[:-1]
    return origins
