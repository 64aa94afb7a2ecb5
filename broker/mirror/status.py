"""The status of a mirror, put together from what each node reports about the partitions that it leads. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import StrEnum
from itertools import groupby
from typing import Any

import msgspec

from broker.metadata.image import TopicImage
from broker.metadata.mirrors import Mirror

TEXTS_MAX = 20


class State(StrEnum):
    """A topic or mirror has the first of these that one of its partitions has."""

    STOPPED = "stopped"
    WAITING = "waiting"
    PROMOTING = "promoting"
    PAUSED = "paused"
    COPYING = "copying"
    PROMOTED = "promoted"


class PartitionStatus(msgspec.Struct, frozen=True):
    """`lag`: offsets that are missing. `lag_ms`: time since nothing was missing, or since its leader took over. None: unknown.

    `open_offset` is where the first open transaction begins, if there is one.
    """

    topic: str
    partition: int
    state: State
    end_offset: int | None = None
    source_end_offset: int | None = None
    lag: int | None = None
    lag_ms: int | None = None
    open_transactions: int = 0
    reason: str = ""
    warning: str = ""
    open_offset: int | None = None
    newest_ms: int = -1
    """The highest timestamp of the copy."""


class NodeReport(msgspec.Struct, frozen=True):
    """`problems`: of following topics, ACLs and groups."""

    partitions: list[PartitionStatus]
    problems: list[str]


def partitions_of(topics: Iterable[TopicImage], reports: Iterable[NodeReport]) -> list[PartitionStatus]:
    """The status of every partition of `topics`, in order."""
    known = {(one.topic, one.partition): one for report in reports for one in report.partitions}
    places = sorted((topic.name, one.partition) for topic in topics for one in topic.partitions)
    return [known.get(place) or PartitionStatus(*place, State.WAITING, reason="the partition has no leader here") for place in places]


def texts_of(found: Iterable[tuple[PartitionStatus, str]]) -> list[str]:
    """Each text that is not empty once, with the partitions that it concerns."""
    names: dict[str, list[str]] = {}
    for one, text in found:
        if text:
            names.setdefault(text, []).append(f"{one.topic}-{one.partition}")
    texts = [f"{first} and {len(more)} more: {text}" if more else f"{first}: {text}" for text, (first, *more) in names.items()]
    return texts if len(texts) <= TEXTS_MAX else [*texts[:TEXTS_MAX], f"and {len(texts) - TEXTS_MAX} more; see chronik mirror status --partitions"]


def by_topic(partitions: Iterable[PartitionStatus]) -> dict[str, list[PartitionStatus]]:
    ordered = sorted(partitions, key=lambda one: one.topic)
    return {topic: list(found) for topic, found in groupby(ordered, key=lambda one: one.topic)}


def _total(partitions: Sequence[PartitionStatus], default: State) -> dict[str, Any]:
    states = {one.state for one in partitions}
    return {
        "state": next((state for state in State if state in states), default).value,
        "lag": None if any(one.lag is None for one in partitions) else sum(one.lag or 0 for one in partitions),
        "lag_ms": max((one.lag_ms for one in partitions if one.lag_ms is not None), default=None if partitions else 0),
    }


def summary(mirror: Mirror, partitions: Sequence[PartitionStatus], reports: Iterable[NodeReport]) -> dict[str, Any]:
    """For the admin API. It has nothing of `mirror.access`."""
    default = State.PROMOTED if mirror.ended else State.PAUSED if mirror.paused else State.COPYING
    problems = dict.fromkeys(problem for report in reports for problem in report.problems)
    return {
        "name": mirror.name,
        "source": list(mirror.servers),
        "pattern": mirror.topics,
        "bytes_per_second": mirror.bytes_per_second,
        **_total(partitions, default),
        "problems": [*texts_of((one, one.reason) for one in partitions), *problems],
        "warnings": texts_of((one, one.warning) for one in partitions),
        "promoted_topics": list(mirror.promoted),
        "topics": [{"topic": topic, "partitions": len(found), **_total(found, default)} for topic, found in by_topic(partitions).items()],
    }
