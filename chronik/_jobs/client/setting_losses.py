"""Counts the jobs and open letters that a change of settings exposes to deletion.

Retention acts later, and workers may finish jobs before it does. So the count is an upper bound: it has all jobs whose protection gets weaker.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import inf
from typing import NamedTuple

from chronik._jobs.client.losses import LossCount
from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC
from chronik._jobs.dead_letters import LETTER_HOLD
from chronik._jobs.limits import KEY_LATEST
from chronik._jobs.reports import JobLosses
from chronik._jobs.settings import RETENTION_HOLD, TAKES_LETTERS, TOPIC_GROUP
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsResourceResult

Changes = Mapping[str, str | None]
"""They map the names of settings to their new values. None unsets one."""

_OF_TOPICS = frozenset(("retention.ms", "retention.bytes", "cleanup.policy", TOPIC_GROUP, TAKES_LETTERS, LETTER_HOLD))
_OF_BROKERS = {"log.retention.ms": "retention.ms", "log.retention.bytes": "retention.bytes", "log.cleanup.policy": "cleanup.policy"}
_UNIT_MS = {"log.retention.minutes": 60_000, "log.retention.hours": 3_600_000}
_SET_ON_TOPIC = 1


class _Topic(NamedTuple):
    """It has the settings of a topic that decide what is deleted."""

    values: Mapping[str, str]
    own: Collection[str]
    """The topic itself has these."""

    def limit(self, name: str) -> float:
        text = self.values.get(name, "")
        deletes = "delete" in self.values.get("cleanup.policy", "delete")
        return int(text) if deletes and text.isdigit() else inf

    def expires_sooner_than(self, other: _Topic) -> bool:
        return any(self.limit(name) < other.limit(name) for name in ("retention.ms", "retention.bytes"))

    @property
    def compacts(self) -> bool:
        return "compact" in self.values.get("cleanup.policy", "")

    @property
    def takes_letters(self) -> bool:
        return self.values.get(TAKES_LETTERS, "").lower() == "true"

    @property
    def holds_letters(self) -> bool:
        """It follows `broker.shares.base.topics.holds_letters`."""
        choice = self.values.get(LETTER_HOLD, "auto").lower()
        has_own_limit = any(name in self.own and self.values[name].isdigit() for name in ("retention.ms", "retention.bytes"))
        return choice == "true" or (choice == "auto" and self.takes_letters and not has_own_limit)


def setting_losses(client: Client, kind: str, name: str, changes: Changes) -> JobLosses:
    """Return what the change of a topic, group or broker may drop. Other settings cost no request."""
    count = LossCount(client, is_certain=False)
    changes = {key: None if value is None else value.strip() for key, value in changes.items()}
    with count.noting_errors():
        if kind == "group":
            _add_group(client, count, name, changes)
        elif kind == "topic" and _OF_TOPICS & changes.keys():
            _add_topic(client, count, name, changes)
        elif kind == "broker" and _OF_BROKERS.keys() & changes:
            _add_defaults(client, count, changes)
    return count.result()


def has_hold(client: Client, topic: str) -> bool:
    """Return whether retention spares the new records of a topic, as unfinished jobs or as open letters. Raises ClientError."""
    described = {one.name: one for one in topics.describe_settings(client, "topic", topic) if one.name in _OF_TOPICS}
    if TOPIC_GROUP not in described:
        return False  # Apache Kafka has no holds
    if _topic_of(described).holds_letters:
        return True
    return any(_holds(topics.setting_values(client, "group", group)) for group in LossCount(client).readers_of(topic))


def _add_group(client: Client, count: LossCount, group: str, changes: Changes) -> None:
    if not changes.keys() & {RETENTION_HOLD, KEY_LATEST, DEAD_LETTER_TOPIC}:
        return
    before = topics.setting_values(client, "group", group)
    after = before | {key: value or "" for key, value in changes.items()}
    ends_hold = _holds(before) and not _holds(after)
    begins_to_replace = after.get(KEY_LATEST) != before.get(KEY_LATEST) and "true" in after.get(KEY_LATEST, "")
    if ends_hold or begins_to_replace:
        count.add_queues(group)
    elif before.get(DEAD_LETTER_TOPIC) and not after[DEAD_LETTER_TOPIC]:
        count.add_queues(group, only_dying=True)


def _add_topic(client: Client, count: LossCount, topic: str, changes: Changes) -> None:
    described = {one.name: one for one in topics.describe_settings(client, "topic", topic, with_synonyms=True) if one.name in _OF_TOPICS}
    before = _topic_of(described)
    new = {key: _default_of(described[key]) if value is None else value for key, value in changes.items() if key in described}
    own = {key for key in (*before.own, *new) if changes.get(key, "") is not None}
    _add_exposed(client, count, topic, before, _Topic({**before.values, **new}, own))


def _add_defaults(client: Client, count: LossCount, changes: Changes) -> None:
    """What applies after a setting of the brokers is unset depends on each node's file, so the worst is assumed."""
    worst = {"retention.ms": "0", "retention.bytes": "0", "cleanup.policy": "delete"}
    defaults = {key: changes[name] or worst[key] for name, key in _OF_BROKERS.items() if name in changes}
    for row in topics.list_topics(client, False):
        before = _topic_of({one.name: one for one in topics.describe_settings(client, "topic", row["topic"]) if one.name in _OF_TOPICS})
        inherited = {key: value for key, value in defaults.items() if key not in before.own}
        _add_exposed(client, count, row["topic"], before, before._replace(values={**before.values, **inherited}))


def _add_exposed(client: Client, count: LossCount, topic: str, before: _Topic, after: _Topic) -> None:
    begins_compaction = after.compacts and not before.compacts
    expires_sooner = after.expires_sooner_than(before)
    named = before.values.get(TOPIC_GROUP, "")
    if begins_compaction or expires_sooner:
        for group in count.readers_of(topic):
            if begins_compaction or not _holds(topics.setting_values(client, "group", group)):
                count.add_queues(group, topic)
    if named and named != after.values[TOPIC_GROUP] and named not in count.share_groups:
        count.add_queues(named, topic)  # only the setting has made its records jobs
    letters_may_expire = not after.holds_letters and (before.holds_letters or expires_sooner)
    if before.takes_letters and (begins_compaction or letters_may_expire):
        count.add_all_letters(topic)


def _topic_of(described: Mapping[str, DescribeConfigsResourceResult]) -> _Topic:
    own = {name for name, one in described.items() if one.config_source == _SET_ON_TOPIC}
    return _Topic({name: (one.value or "").strip() for name, one in described.items()}, own)


def _default_of(setting: DescribeConfigsResourceResult) -> str:
    for synonym in setting.synonyms:
        if synonym.source != _SET_ON_TOPIC and synonym.value is not None:
            return str(int(synonym.value) * _UNIT_MS[synonym.name]) if synonym.name in _UNIT_MS else synonym.value
    return {LETTER_HOLD: "auto", "cleanup.policy": "delete"}.get(setting.name, "")


def _holds(settings: Mapping[str, str]) -> bool:
    return settings.get(RETENTION_HOLD, "").lower() == "true"
