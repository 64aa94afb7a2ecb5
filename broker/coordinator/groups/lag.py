"""Tells from its last commits whether a consumer keeps up, without thresholds. The rules are those of Burrow (consumer lag evaluation).

Pure; times are those of the caller's clock.
"""

from __future__ import annotations

from collections import deque
from enum import IntEnum
from itertools import pairwise
from typing import NamedTuple

WINDOW = 10
"""Number of commits that are judged together."""
SILENCE_MS = 60_000
"""A consumer has not stopped before it has been silent for this long, however often it committed before."""


class LagStatus(IntEnum):
    """The larger, the worse. A group has the worst status of its partitions."""

    OK = 0
    FAILING = 1
    """A share group has open dead letters, jobs that only fail, or another problem of its application."""
    PAUSED = 2
    """An operator has paused a share group."""
    WARNING = 3
    """It commits newer offsets, but its lag never shrinks."""
    REWOUND = 4
    """It has committed an older offset than before, and has not caught up since."""
    STALLED = 5
    """It commits the same offset again and again, although there are newer records."""
    STOPPED = 6
    """There are unread records, and it commits nothing."""

    @property
    def metric(self) -> int:
        """The value of `chronik_consumer_status`. Failing and paused are negative, because alerts take 3 and more for a standstill."""
        return -self if self <= LagStatus.PAUSED else self - LagStatus.PAUSED


class Commit(NamedTuple):
    at_ms: int
    offset: int
    lag: int


class History:
    """The last commits of one group for one partition. `number` identifies the newest one. `behind_since_ms`: since when there are unread records, -1
    if there are none."""

    __slots__ = ("behind_since_ms", "commits", "number")

    def __init__(self) -> None:
        self.commits: deque[Commit] = deque(maxlen=WINDOW)
        self.number = -1
        self.behind_since_ms = -1

    def observe(self, number: int, commit: Commit, now_ms: int) -> None:
        """Note the newest commit and the present lag. `commit.at_ms` is used only the first time: later commits are as old as their observation."""
        if number != self.number:
            self.commits.append(commit if self.number == -1 else commit._replace(at_ms=now_ms))
            self.number = number
        if not commit.lag:
            self.behind_since_ms = -1
        elif self.behind_since_ms < 0:
            self.behind_since_ms = now_ms

    def status(self, now_ms: int) -> LagStatus:
        commits = self.commits
        if not commits or self.behind_since_ms < 0:
            return LagStatus.OK
        first, last = commits[0], commits[-1]
        if now_ms - max(last.at_ms, self.behind_since_ms) > max(last.at_ms - first.at_ms, SILENCE_MS):
            return LagStatus.STOPPED
        return _judge(list(commits))


def _judge(commits: list[Commit]) -> LagStatus:
    """The status of a consumer that commits and has unread records."""
    caught_up = max((place for place, commit in enumerate(commits) if not commit.lag), default=-1)
    pairs = list(pairwise(commits))
    if any(later.offset < earlier.offset for earlier, later in pairs[max(caught_up, 0) :]):
        return LagStatus.REWOUND
    if caught_up >= 0 or len(commits) < WINDOW or any(later.lag < earlier.lag for earlier, later in pairs):
        return LagStatus.OK
    return LagStatus.STALLED if commits[0].offset == commits[-1].offset else LagStatus.WARNING
