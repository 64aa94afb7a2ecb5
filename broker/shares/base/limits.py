"""Reads the limits of a share group in one topic, from the settings of its operator and of its workers. Pure."""

from __future__ import annotations

from typing import NamedTuple

from broker.settings.groups import GroupSettings
from broker.settings.share_groups import KEY_ORDER
from chronik._jobs.limits import DECLARED, KEY_CONCURRENCY, KEY_LATEST, RATE, Entry, Rate, entry_for, read_rate
from chronik._jobs.obstacles import Obstacle


class KeyRule(NamedTuple):
    """Says how the jobs of one key are delivered."""

    slots: int
    """Members may hold so many jobs of a key at once."""
    keeps_order: bool = False
    """A failed job keeps its slot during its backoff."""
    keeps_latest: bool = False
    """A due job replaces the older ones of its key that wait."""

    @property
    def obstacle(self) -> Obstacle:
        """Operators see this reason for a job that waits for its key."""
        if self.keeps_latest:
            return Obstacle.KEY_LATEST
        return Obstacle.KEY_ORDER if self.keeps_order else Obstacle.KEY_CONCURRENCY


class TopicLimits(NamedTuple):
    """The limits of one group in one topic."""

    keys: KeyRule | None = None
    rate: Rate | None = None
    rate_topic: str = ""
    """The rate names this topic. It is "" if all topics without a rate of their own share the rate."""


class GroupLimits:
    """Parses the limits of one group for each topic when they are first needed."""

    def __init__(self, settings: GroupSettings) -> None:
        self._settings = settings
        self._by_topic: dict[str, TopicLimits] = {}

    def of(self, topic: str) -> TopicLimits:
        if topic not in self._by_topic:
            rate = self._entry(RATE, topic)
            self._by_topic[topic] = TopicLimits(self._key_rule(topic), read_rate(rate.value), rate.topic)
        return self._by_topic[topic]

    def _entry(self, name: str, topic: str) -> Entry:
        return entry_for(topic, self._settings.text(name), self._settings.text(name + DECLARED)) or Entry("", "")

    def _key_rule(self, topic: str) -> KeyRule | None:
        """Return the strictest of the rules that are set. It also keeps the limits of the others."""
        if self._entry(KEY_LATEST, topic).value == "true":
            return KeyRule(1, keeps_latest=True)
        if self._settings.flag(KEY_ORDER):
            return KeyRule(1, keeps_order=True)
        slots = self._entry(KEY_CONCURRENCY, topic).value
        return KeyRule(int(slots)) if slots.isdigit() else None
