"""The limits that a handler declares for its topic, and how they become settings of its group (docs/adr/0144).

`rollouts.py` says whose limits hold when versions of a service differ in them.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import NamedTuple

from chronik._jobs.client.group_setup import GroupSetup
from chronik._jobs.limits import (
    BURST_SIGN,
    DECLARED,
    KEY_CONCURRENCY,
    KEY_CONCURRENCY_MAX,
    KEY_LATEST,
    RATE,
    RATE_EXAMPLES,
    Entry,
    entry_for,
    read_entries,
    read_rate,
)
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, RefusedError, UnsupportedApiError
from chronik._kafka.client.retries import WarnOnce
from chronik._kafka.errors import ErrorCode
from chronik._topics.rollouts import is_claimed, limits_mark, members_of

log = logging.getLogger("chronik")


class Limits(NamedTuple):
    """The arguments of `Topic.handler` that the brokers enforce."""

    rate: str | None = None
    per_key: int | None = None
    latest: bool = False
    burst: int | None = None

    def check(self, is_ordered: bool) -> None:
        """Raises ValueError."""
        self._check_rate()
        if not isinstance(self.latest, bool):
            raise TypeError(f"latest is {self.latest!r}, but must be True or False")
        if self.per_key is None:
            return
        if type(self.per_key) is not int or not 1 <= self.per_key <= KEY_CONCURRENCY_MAX:
            raise ValueError(f"per_key is {self.per_key!r}, but must be a whole number from 1 to {KEY_CONCURRENCY_MAX}")
        if self.per_key > 1 and (is_ordered or self.latest):
            other = "ordered" if is_ordered else "latest"
            raise ValueError(f"per_key is {self.per_key}, but {other}=True runs one value of a key at a time; leave one of them out")

    def _check_rate(self) -> None:
        rate = read_rate(self.rate) if isinstance(self.rate, str) and BURST_SIGN not in self.rate else None
        if self.rate is not None and rate is None:
            raise ValueError(f"rate is {self.rate!r}, but must be a text with whole numbers, {RATE_EXAMPLES}")
        if self.burst is None:
            return
        if rate is None:
            raise ValueError(f'burst is {self.burst!r}, but there is no rate; add one, such as rate="1000/d"')
        if type(self.burst) is not int or self.burst < 1:
            raise ValueError(f"burst is {self.burst!r}, but must be a whole number of at least 1")
        rate._replace(burst=self.burst).check_burst()

    def values(self) -> dict[str, str | None]:
        """By the operator's setting of each limit."""
        rate = f"{self.rate}{BURST_SIGN}{self.burst}" if self.burst not in (None, 1) else self.rate
        return {RATE: rate, KEY_CONCURRENCY: None if self.per_key is None else str(self.per_key), KEY_LATEST: "true" if self.latest else None}


def declare_limits(group: GroupSetup, topic: str, limits: Limits) -> None:
    """Replace what an earlier version of the handler has declared, and warn where an operator has decided otherwise. Raises ClientError."""
    if not group.knows(RATE):
        if any(limits):
            raise UnsupportedApiError("rate, per_key and latest need brokers of Chronik 0.6.0 or later")
        return
    for name, value in limits.values().items():
        wanted = [] if value is None else [Entry(topic, value)]
        present = [entry for entry in read_entries(group.value(name + DECLARED)) if entry.topic == topic]
        if present and not wanted:
            log.warning("Group %s loses %s=%s, because the handler does not declare it", group.name, name + DECLARED, present[-1])
        if present != wanted:
            _replace_entries(group, name + DECLARED, present, wanted)
        chosen = entry_for(topic, group.value(name))
        if value is not None and chosen is not None and chosen.value != value:
            text = "Group %s has %s=%s from an operator, which holds for topic %s in place of the handler's %s. To end that, run: %s"
            log.warning(text, group.name, name, chosen, topic, value, f"chronik config unset group {group.name} {name}")


def _replace_entries(group: GroupSetup, setting: str, old: list[Entry], new: list[Entry]) -> None:
    try:
        group.replace_items(setting, list(map(str, old)), list(map(str, new)))
    except RefusedError as error:
        has_burst = any(BURST_SIGN in entry.value for entry in new)
        if error.code != ErrorCode.INVALID_CONFIG or not has_burst:
            raise
        advice = "burst needs brokers of Chronik 0.7.0 or later. Upgrade all nodes, then run: chronik upgrade finalize"
        raise RefusedError(error.what, error.code, advice) from error


class LimitsWatch:
    """Declares a handler's limits again when the processes that have declared others are gone, as after a canary or a rollback.

    `member` is the name of the handler in its group.
    """

    def __init__(self, group: str, topic: str, limits: Limits, member: str) -> None:
        self._group = group
        self._topic = topic
        self._limits = limits
        self._member = member
        self._warnings = WarnOnce()

    def __call__(self, client: Client, settings: Mapping[str, str]) -> bool:
        """Return whether the group has the handler's limits. `settings`: those that the group has. Raises ClientError."""
        declared = {name: self._declared(settings.get(name + DECLARED, "")) for name in self._limits.values()}
        if declared == self._limits.values():
            self._warnings.report()
            return True
        try:
            self._maybe_declare(client, limits_mark(declared))
        except RefusedError as error:
            if error.code not in DENIED:
                raise
            self._warn(str(error))
        return False

    def _declared(self, setting: str) -> str | None:
        values = [entry.value for entry in read_entries(setting) if entry.topic == self._topic]
        return values[-1] if values else None

    def _maybe_declare(self, client: Client, mark: str) -> None:
        members = members_of(client, self._group, self._topic)
        if self._member not in members:
            return  # it has yet to join, or is stopping
        if is_claimed(mark, members):
            self._warn("they hold while the process that has declared them runs")
        else:
            declare_limits(GroupSetup(client, self._group), self._topic, self._limits)

    def _warn(self, reason: str) -> None:
        self._warnings.report(f"Group {self._group} has other limits for topic {self._topic} than this handler declares: {reason}")
