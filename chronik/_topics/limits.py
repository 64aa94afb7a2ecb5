"""The limits that a handler declares for its topic, and how they become settings of its group (docs/adr/0144)."""

from __future__ import annotations

import logging
from typing import NamedTuple

from chronik._kafka.client.errors import UnsupportedApiError
from chronik._kafka.client.queues.group_setup import GroupSetup
from chronik._kafka.limits import (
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

log = logging.getLogger("chronik")


class Limits(NamedTuple):
    """The arguments of `Topic.handler` that the brokers enforce."""

    rate: str | None = None
    per_key: int | None = None
    latest: bool = False

    def check(self, is_ordered: bool) -> None:
        """Raises ValueError."""
        if self.rate is not None and not (isinstance(self.rate, str) and read_rate(self.rate)):
            raise ValueError(f"rate is {self.rate!r}, but must be a text with whole numbers, {RATE_EXAMPLES}")
        if self.per_key is None:
            return
        if type(self.per_key) is not int or not 1 <= self.per_key <= KEY_CONCURRENCY_MAX:
            raise ValueError(f"per_key is {self.per_key!r}, but must be a whole number from 1 to {KEY_CONCURRENCY_MAX}")
        if self.per_key > 1 and (is_ordered or self.latest):
            other = "ordered" if is_ordered else "latest"
            raise ValueError(f"per_key is {self.per_key}, but {other}=True runs one value of a key at a time; leave one of them out")

    def values(self) -> dict[str, str | None]:
        """By the operator's setting of each limit."""
        return {RATE: self.rate, KEY_CONCURRENCY: None if self.per_key is None else str(self.per_key), KEY_LATEST: "true" if self.latest else None}


def declare_limits(group: GroupSetup, topic: str, limits: Limits) -> None:
    """Replace what an earlier version of the handler has declared, and warn where an operator has decided otherwise. Raises ClientError."""
    if not group.knows(RATE):
        if any(limits):
            raise UnsupportedApiError("rate, per_key and latest need brokers of Chronik 0.6.0 or later")
        return
    for name, value in limits.values().items():
        wanted = [] if value is None else [Entry(topic, value)]
        present = [entry for entry in read_entries(group.value(name + DECLARED)) if entry.topic == topic]
        if present != wanted:
            group.replace_items(name + DECLARED, list(map(str, present)), list(map(str, wanted)))
        chosen = entry_for(topic, group.value(name))
        if value is not None and chosen is not None and chosen.value != value:
            text = "Group %s has %s=%s from an operator, which holds for topic %s in place of the handler's %s. To end that, run: %s"
            log.warning(text, group.name, name, chosen, topic, value, f"kraft-ctl config unset group {group.name} {name}")
