"""Keeps the recent past of a share group in its coordinator's memory: points for a chart, and the topics whose jobs only fail. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping
from typing import NamedTuple

from broker.shares.reports.position import Position

RECENT_POINTS = 60
OLD_POINTS = 180
OLD_STEP_MS = 60_000
FAILING_MS = 15_000
"""A topic is failing when its jobs have failed for so long, and none has succeeded."""


class Point(NamedTuple):
    """One point of the chart. `done` jobs and `failed` attempts are totals, which never fall within a trend."""

    wall_ms: int
    done: int
    failed: int
    waiting: int
    """So many jobs are due or behind their key."""


class Trend:
    """Follows the positions of one group.

    Celery finishes a failed job and sends it again. So each repetition takes one success back. An observation can fall between the two,
    and either can come first.
    """

    def __init__(self) -> None:
        self._seen: dict[tuple[str, int], Position] = {}
        """This has the last position of each partition."""
        self._streaks: dict[str, tuple[int, int]] = {}
        """For each topic that only fails, this has the time since when, and its balance of successes."""
        self._false_successes = 0
        """Number of held jobs that have been repeated already. They will finish, but not succeed."""
        self._old: deque[Point] = deque(maxlen=OLD_POINTS)
        self._recent: deque[Point] = deque(maxlen=RECENT_POINTS)

    def points(self) -> tuple[Point, ...]:
        """Return a point for each of the last observations, and one a minute before them."""
        return (*self._old, *self._recent)

    def is_failing(self, topic: str, now_ms: int) -> bool:
        return topic in self._streaks and now_ms - self._streaks[topic][0] >= FAILING_MS

    def observe(self, positions: Mapping[tuple[str, int], Position], now_ms: int, wall_ms: int) -> None:
        """Add an observation. A partition without a leader counts as unchanged."""
        before = self._seen
        self._seen = {tp: before.get(tp, one) if one.error else one for tp, one in positions.items()}
        by_topic: dict[str, list[_Step]] = {}
        for tp, position in self._seen.items():
            by_topic.setdefault(tp[0], []).append(_step(before.get(tp, position), position))
        steps = {topic: _total(own) for topic, own in by_topic.items()}
        self._follow_streaks(steps, now_ms)
        self._add_point(_total(steps.values()), wall_ms)

    def _follow_streaks(self, steps: Mapping[str, _Step], now_ms: int) -> None:
        streaks = {}
        for topic, step in steps.items():
            since_ms, successes = self._streaks.get(topic, (now_ms, 0))
            successes += step.done - step.repeated
            may_be_retrying = step.locked and topic in self._streaks
            if successes <= 0 and (step.retrying or step.failed or may_be_retrying):
                streaks[topic] = since_ms, max(successes, -step.locked)  # only a held job can be repeated and not yet finished
        self._streaks = streaks

    def _add_point(self, step: _Step, wall_ms: int) -> None:
        recent = self._recent
        if len(recent) == RECENT_POINTS and (not self._old or abs(recent[0].wall_ms - self._old[-1].wall_ms) >= OLD_STEP_MS):
            self._old.append(recent[0])
        successes = step.done - step.repeated - self._false_successes
        missing = max(-successes, 0)
        self._false_successes = min(missing, step.locked)
        self._take_back(missing - self._false_successes)
        last = recent[-1] if recent else Point(0, 0, 0, 0)
        recent.append(Point(wall_ms, last.done + max(successes, 0), last.failed + step.failed + step.repeated, step.waiting))

    def _take_back(self, successes: int) -> None:
        """Remove the newest successes from the recent points, because those jobs have turned out to be repeated."""
        if not (successes and self._recent):
            return
        done = max(self._recent[-1].done - successes, self._recent[0].done)
        for index in range(len(self._recent)):
            if self._recent[index].done > done:
                self._recent[index] = self._recent[index]._replace(done=done)


class _Step(NamedTuple):
    """The change between two observations in `done`, `failed` and `repeated`. The other fields are current numbers."""

    done: int = 0
    failed: int = 0
    repeated: int = 0
    retrying: int = 0
    locked: int = 0
    waiting: int = 0


def _step(before: Position, after: Position) -> _Step:
    """Counters fall when the group is reset, and jump when it is restored. So only the work under the present leader counts."""
    jobs = after.jobs
    if before.jobs is None or jobs is None or after.lag < 0:
        return _Step()
    done = max(jobs.done - max(before.jobs.done, after.inherited_done), 0)
    failed = max(jobs.failed - max(before.jobs.failed, after.inherited_failed), 0)
    repeated = max(after.repeated - before.repeated, 0)
    return _Step(done, failed, repeated, jobs.retrying, jobs.locked, jobs.due + jobs.behind_key)


def _total(steps: Collection[_Step]) -> _Step:
    return _Step(*map(sum, zip(*steps, strict=True)))
