"""The limits that hold for a share group in one topic, from the settings of its operator and of its workers. Pure."""

from __future__ import annotations

from typing import NamedTuple

from broker.settings.groups import GroupSettings
from broker.settings.share_groups import KEY_ORDER
from chronik._jobs.limits import DECLARED, KEY_CONCURRENCY, KEY_LATEST, RATE, Entry, Rate, entry_for, read_rate
from chronik._jobs.obstacles import Obstacle


class KeyRule(NamedTuple):
    """How the records of a key are delivered. `places`: how many may be out at once.

    `keeps_order`: a failed record keeps its place during its backoff. `keeps_latest`: a due record replaces the older ones that wait.
    """

    places: int
    keeps_order: bool = False
    keeps_latest: bool = False

    @property
    def obstacle(self) -> Obstacle:
        """Why a record waits for its key."""
        if self.keeps_latest:
            return Obstacle.KEY_LATEST
        return Obstacle.KEY_ORDER if self.keeps_order else Obstacle.KEY_CONCURRENCY


class Limits(NamedTuple):
    """`rate_topic`: the topic that the rate names; "" if all topics without a rate of their own share it."""

    keys: KeyRule | None = None
    rate: Rate | None = None
    rate_topic: str = ""


class GroupLimits:
    """The limits of one group by topic, each parsed when it is first needed."""

    def __init__(self, settings: GroupSettings) -> None:
        self._settings = settings
        self._by_topic: dict[str, Limits] = {}

    def of(self, topic: str) -> Limits:
        if topic not in self._by_topic:
            rate = self._entry(RATE, topic)
            self._by_topic[topic] = Limits(self._key_rule(topic), read_rate(rate.value), rate.topic)
        return self._by_topic[topic]

    def _entry(self, name: str, topic: str) -> Entry:
        return entry_for(topic, self._settings.text(name), self._settings.text(name + DECLARED)) or Entry("", "")

    def _key_rule(self, topic: str) -> KeyRule | None:
        """Of several rules, the strictest holds. It keeps the limits of the others."""
        if self._entry(KEY_LATEST, topic).value == "true":
            return KeyRule(1, keeps_latest=True)
        if self._settings.flag(KEY_ORDER):
            return KeyRule(1, keeps_order=True)
        places = self._entry(KEY_CONCURRENCY, topic).value
        return KeyRule(int(places)) if places.isdigit() else None
