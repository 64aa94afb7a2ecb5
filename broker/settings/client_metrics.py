"""Settings of the resource type CLIENT_METRICS (KIP-714). Each resource is a subscription: which clients push which metrics, and how often."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple, cast

from broker.settings.definition import Range, SettingDefinition, SettingType, parse
from broker.settings.patterns import matcher
from chronik._kafka.errors import ErrorCode, KafkaError

DEFAULT_INTERVAL_MS = 300_000
PROGRAM_BYTES_MAX = 64 * 1024


class ClientTraits(NamedTuple):
    """The properties of a client that `match` can name."""

    client_instance_id: str
    client_id: str
    client_software_name: str
    client_software_version: str
    client_source_address: str
    client_source_port: str


_DEFINITIONS = (
    SettingDefinition("metrics", SettingType.LIST, "", "Prefixes of the names of the wanted metrics; * = all.", acts=True),
    SettingDefinition("interval.ms", SettingType.INT, str(DEFAULT_INTERVAL_MS), "Time between pushes.", Range(100, 3_600_000), acts=True),
    SettingDefinition("match", SettingType.LIST, "", "Conditions that a client must meet, such as client_id=billing-.*; empty = all.", acts=True),
)
CLIENT_METRICS_SETTINGS = {one.name: one for one in _DEFINITIONS}


class Subscription(NamedTuple):
    prefixes: tuple[str, ...]
    interval_ms: int
    conditions: Mapping[str, Callable[[str], object]]

    def matches(self, client: ClientTraits) -> bool:
        return all(matches(getattr(client, trait)) for trait, matches in self.conditions.items())


def subscription_of(configs: Mapping[str, str]) -> Subscription:
    """Raises KafkaError(INVALID_CONFIG)."""
    for name in configs:
        if name not in CLIENT_METRICS_SETTINGS:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown client metrics configuration: {name}")
    metrics, interval_ms, match = (parse(one, configs.get(one.name, one.default or "")) for one in _DEFINITIONS)
    return Subscription(cast(tuple[str, ...], metrics), cast(int, interval_ms), dict(map(_condition, cast(tuple[str, ...], match))))


def _condition(text: str) -> tuple[str, Callable[[str], object]]:
    trait, equals, expression = (part.strip() for part in text.partition("="))
    if not equals or trait not in ClientTraits._fields:
        advice = f"Write NAME=EXPRESSION, with one of {', '.join(ClientTraits._fields)}."
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Illegal client matching pattern: {text}. {advice}")
    try:
        return trait, matcher(expression, PROGRAM_BYTES_MAX)[0]
    except KafkaError as error:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Illegal client matching pattern: {text}. {error.message}") from None
