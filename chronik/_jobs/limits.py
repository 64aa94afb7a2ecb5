"""Reads the limits of a share group, as brokers and clients spell them in its settings (docs/adr/0144).

Each limit has two settings: the operator's, and one with the suffix `DECLARED`, which workers write. So a restart undoes nothing that an
operator has chosen. Both are lists of entries, `VALUE` for all topics or `TOPIC:VALUE` for one.
"""

from __future__ import annotations

import re
from typing import NamedTuple

RATE = "share.rate.limit"
KEY_CONCURRENCY = "share.key.concurrency"
KEY_LATEST = "share.key.latest.enable"
DECLARED = ".declared"
LIMIT_SETTINGS = tuple(name + suffix for name in (RATE, KEY_CONCURRENCY, KEY_LATEST) for suffix in ("", DECLARED))
UNLIMITED = "none"
KEY_CONCURRENCY_MAX = 10_000
RATE_PATTERN = r"([1-9][0-9]{0,8})/([1-9][0-9]{0,3})?([smhd])"
BURST_SIGN = "/burst"
"""In a setting, a rate can end with this and a number. Nodes before 0.7.0 would take that for no limit."""
RATE_SETTING_PATTERN = rf"{RATE_PATTERN}(?:{BURST_SIGN}([1-9][0-9]{{0,8}}))?"
RATE_EXAMPLES = "such as 10/s, 100/m, 5000/h, 1000/d or 5/10s"
_UNIT_MS = {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


class Rate(NamedTuple):
    """A rate lets at most `jobs` begin in any period."""

    jobs: int
    period_ms: int
    burst: int = 1
    """So many of them may begin at once after a quiet time."""

    @property
    def interval_ms(self) -> int:
        """The mean time between two jobs."""
        return self.period_ms // self.jobs

    def check_burst(self) -> None:
        """Raise ValueError if the burst leaves too little of the rate. A new coordinator grants only that rest in its first period."""
        burst_max = (self.jobs + 1) // 2
        if self.burst > burst_max:
            raise ValueError(f"burst is {self.burst}, but can be at most half of the rate's jobs, which is {burst_max}")


class Entry(NamedTuple):
    """An entry is one element of a setting."""

    topic: str
    """It is "" for all topics that have no entry of their own."""
    value: str

    def __str__(self) -> str:
        return f"{self.topic}:{self.value}" if self.topic else self.value


def read_rate(text: str) -> Rate | None:
    """Return None for a text that is no rate."""
    found = re.fullmatch(RATE_SETTING_PATTERN, text)
    if found is None:
        return None
    jobs, units, unit, burst = found.groups()
    return Rate(int(jobs), int(units or 1) * _UNIT_MS[unit], int(burst or 1))


def read_entries(setting: str) -> list[Entry]:
    parts = (item.strip().rpartition(":") for item in setting.split(","))
    return [Entry(topic, value) for topic, _, value in parts if value]


def entry_for(topic: str, *settings: str) -> Entry | None:
    """Return the entry that holds for a topic. The first setting that has one decides, and in it the last entry."""
    for setting in settings:
        by_topic = {entry.topic: entry for entry in read_entries(setting)}
        entry = by_topic.get(topic) or by_topic.get("")
        if entry is not None:
            return entry
    return None
