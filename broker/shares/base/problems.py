"""Collects the troubles that an application causes. They count against its share group, and not against the health of a node. Pure."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from wal.troubles import SUBJECTS_MAX, Trouble


class GroupProblem(msgspec.Struct, frozen=True):
    """One problem of a group, as operators see it."""

    code: str
    reason: str
    action: str


class _Case(NamedTuple):
    reason: str
    first_ms: int
    last_ms: int


class GroupProblems:
    """Remembers the problems that the leaders on one node have found, until they expire."""

    def __init__(self) -> None:
        self._cases: dict[str, dict[Trouble, _Case]] = {}
        """This is ordered by each group's latest report, the oldest first."""

    def report(self, group: str, kind: Trouble, reason: str, now_ms: int) -> None:
        cases = self._current(group, now_ms)
        cases[kind] = _Case(reason, cases[kind].first_ms if kind in cases else now_ms, now_ms)
        self._cases.pop(group, None)
        self._cases[group] = cases
        if len(self._cases) > SUBJECTS_MAX:
            del self._cases[next(iter(self._cases))]

    def forget(self, group: str) -> None:
        self._cases.pop(group, None)

    def of(self, group: str, now_ms: int) -> tuple[GroupProblem, ...]:
        cases = self._current(group, now_ms).items()
        return tuple(GroupProblem(kind.code, case.reason, kind.action) for kind, case in cases if case.last_ms - case.first_ms >= kind.after_ms)

    def _current(self, group: str, now_ms: int) -> dict[Trouble, _Case]:
        return {kind: case for kind, case in self._cases.get(group, {}).items() if now_ms - case.last_ms < kind.expires_ms}
