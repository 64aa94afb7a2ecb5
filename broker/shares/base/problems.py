"""Collects the troubles that an application causes. They count against its share group, and not against the health of a node. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from broker.metadata.image import TopicImage
from wal.troubles import SUBJECTS_MAX, Trouble


class GroupProblem(msgspec.Struct, frozen=True):
    """One problem of a group, as operators see it."""

    code: str
    reason: str
    action: str
    topic: str = ""
    """It is the topic that `reason` names. Nodes before 0.7.0 leave it empty."""


class _Case(NamedTuple):
    reason: str
    first_ms: int
    last_ms: int


class GroupProblems:
    """Remembers the problems that the leaders on one node have found, until they expire."""

    def __init__(self) -> None:
        self._cases: dict[str, dict[tuple[Trouble, bytes], _Case]] = {}
        """A case has a kind and the id of a topic. Groups and cases are ordered by their latest report, the oldest first."""

    def report(self, group: str, kind: Trouble, topic_id: bytes, reason: str, now_ms: int) -> None:
        """`topic_id` is that of the topic that the reason names."""
        cases = self._current(group, now_ms)
        earlier = cases.pop((kind, topic_id), None)
        cases[kind, topic_id] = _Case(reason, now_ms if earlier is None else earlier.first_ms, now_ms)
        self._cases.pop(group, None)
        self._cases[group] = cases
        if len(self._cases) > SUBJECTS_MAX:
            del self._cases[next(iter(self._cases))]

    def forget(self, group: str) -> None:
        self._cases.pop(group, None)

    def of(self, group: str, topics: Mapping[bytes, TopicImage], now_ms: int) -> tuple[GroupProblem, ...]:
        """Return the latest problem of each kind in the topics that exist."""
        latest = {}
        for (kind, topic_id), case in self._current(group, now_ms).items():
            has_lasted = case.last_ms - case.first_ms >= kind.after_ms
            if has_lasted and topic_id in topics:
                latest[kind] = GroupProblem(kind.code, case.reason, kind.action, topics[topic_id].name)
        return tuple(latest.values())

    def _current(self, group: str, now_ms: int) -> dict[tuple[Trouble, bytes], _Case]:
        cases = self._cases.get(group, {}).items()
        return {(kind, topic_id): case for (kind, topic_id), case in cases if now_ms - case.last_ms < kind.expires_ms}
