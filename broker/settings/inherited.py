"""Broker settings that a restored cluster inherits from the configuration of the old nodes (docs/adr/0103).

They are stored in `__meta` under the broker id `INHERITED`, so that nodes which join later have them too. They act wherever a node's own
configuration is silent.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from typing import Final

from broker.settings.broker import ACL_SETTINGS, BROKER_SETTINGS, KEEP_DELETED
from broker.settings.definition import SettingValue
from broker.settings.groups import GROUP_BROKER_SETTINGS
from broker.settings.kept import stored_value
from broker.settings.topic import TOPIC_SETTINGS
from chronik._kafka.pause import RETENTION_PAUSE

INHERITED: Final = -2

_FAMILIES: Final = {name: frozenset(one.synonyms) for one in TOPIC_SETTINGS.values() for name in one.synonyms}
"""Settings that say the same in other units, such as log.retention.ms and log.retention.hours."""

_READ_AT_EACH_USE: Final = {
    "auto.create.topics.enable",
    "auto.leader.rebalance.enable",
    "default.replication.factor",
    "delete.topic.enable",
    "group.coordinator.rebalance.protocols",
    "log.cleaner.enable",
    "num.partitions",
    "offsets.retention.minutes",
    "transaction.max.timeout.ms",
    "transactional.id.expiration.ms",
    *(one.name for one in GROUP_BROKER_SETTINGS),
    *_FAMILIES,
}
"""Of the read-only settings, only these can act: a node reads the others before it has its metadata."""

_NEVER: Final = {*ACL_SETTINGS, "sasl.enabled.mechanisms", KEEP_DELETED, RETENTION_PAUSE}
"""Logins and ACLs depend on files that no backup has, so they could lock everybody out. The others act only if they are stored for the cluster."""


def can_be_inherited(name: str) -> bool:
    definition = BROKER_SETTINGS.get(name)
    if definition is None or not definition.acts or name in _NEVER:
        return False
    return not definition.read_only or name in _READ_AT_EACH_USE


def is_configured(name: str, configured: Set[str]) -> bool:
    """Whether a node's configuration has this setting, in any of its units."""
    return not configured.isdisjoint(_FAMILIES.get(name, (name,)))


def inherited_settings(stored: Mapping[int, Mapping[str, str]], configured: Set[str]) -> dict[str, SettingValue]:
    """Those that act on a node whose configuration has the settings `configured`. `stored`: the broker settings in `__meta`."""
    found: dict[str, SettingValue] = {}
    for name, text in stored.get(INHERITED, {}).items():
        if can_be_inherited(name) and not is_configured(name, configured):
            value, _ = stored_value(BROKER_SETTINGS[name], text)
            if value is not None:
                found[name] = value
    return found
