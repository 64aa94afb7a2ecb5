"""Chooses the idle transactional ids that make room when a coordinator is nearly full. Pure.

Some applications, such as Flink, take a new id all the time. Their ids differ only in numbers, and so form a family. Large families give up
their oldest ids, so an application with a few fixed ids keeps them however long it is idle. Without a large family, the oldest of all ids go.
Removing an id is the same as its expiry: an id with an open transaction stays, and a producer of a removed id is refused.

Flink commits the transactions of a checkpoint again when it continues from it, and cannot start if their ids are gone. So the newest ids of each
series go last: a job that is stopped keeps them, however many ids the running jobs take.
"""

from __future__ import annotations

import string
from collections import Counter
from collections.abc import Collection
from operator import attrgetter
from typing import Final

from broker.coordinator.transactions.state import IDLE, Transaction

CROWDED_SHARE: Final = 0.9
"""Of a coordinator's limit. The rest is for the ids that arrive while room is made."""
RELIEVED_SHARE: Final = 0.85
LARGE_SHARE: Final = 0.1
"""A family is large if it has this share of a coordinator's ids."""
IDLE_MS_MIN: Final = 30_000
"""A producer may still repeat its last request for so long."""
NEWEST_KEPT: Final = 5
"""Of each series, on each coordinator. A job may have taken a few more ids after its last complete checkpoint."""

_WITHOUT_NUMBERS: Final = str.maketrans("", "", string.hexdigits)


def family_of(transactional_id: str) -> str:
    """The id without its numbers, which may be hexadecimal."""
    return transactional_id.translate(_WITHOUT_NUMBERS)


def series_of(transactional_id: str) -> str:
    """The id without the counter at its end. Each subtask of a Flink job has a series of its own."""
    return transactional_id.rstrip(string.digits)


def making_room(transactions: Collection[Transaction], fullness: float, idle_since_ms: int) -> list[str]:
    """The ids to remove. `fullness`: the share of its limit that the coordinator uses. Ids that were used since `idle_since_ms` stay."""
    wanted = len(transactions) - int(len(transactions) * RELIEVED_SHARE / fullness)
    families = {one.transactional_id: family_of(one.transactional_id) for one in transactions}
    large = {family for family, size in Counter(families.values()).items() if size >= len(transactions) * LARGE_SHARE}
    newer: Counter[str] = Counter()
    candidates = []
    for one in sorted(transactions, key=attrgetter("updated_ms"), reverse=True):
        series = series_of(one.transactional_id)
        goes_last = newer[series] < NEWEST_KEPT
        newer[series] += 1
        must_give_way = not large or families[one.transactional_id] in large
        if must_give_way and one.state in IDLE:
            candidates.append((goes_last, one.updated_ms, one.transactional_id))
    # An id that is still too young is waited for. If the next took its turn, a quick job would use up the last ids of a stopped one.
    return [name for _, updated_ms, name in sorted(candidates)[:wanted] if updated_ms < idle_since_ms]
