"""Counts the failures of one queue by their exception. It exists only in the leader's memory, and keeps no job. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from chronik._jobs.queries import FailedJobs, exception_of, headline_of

KINDS_MAX = 100
OTHERS = "other exceptions"
"""The failures of further kinds are counted under this name."""
KEPT_MS = 86_400_000
"""A kind is forgotten when it has not occurred for so long."""
LATE_OFFSETS_MAX = 4_000


@dataclass(slots=True)
class _Kind:
    """The failures with one exception."""

    last_ms: int = 0
    attempts: int = 0
    ended: FailedJobs | None = None
    """These jobs have ended with the failure: they have neither another attempt nor a dead letter."""


class FailureTally:
    """Has a counter for each recent exception. Times are those of the wall clock."""

    def __init__(self) -> None:
        self._kinds: dict[str, _Kind] = {}
        self._late_offsets: dict[int, None] = {}

    def add_attempts(self, reason: str, count: int, wall_ms: int) -> str:
        """Count failed attempts, and return the name under which they are counted."""
        name = exception_of(headline_of(reason))
        known = self._kinds.get(name)
        if known is None or wall_ms - known.last_ms >= KEPT_MS:
            self._kinds = self._recent(wall_ms)
            name = name if len(self._kinds) < KINDS_MAX else OTHERS
        kind = self._kinds.setdefault(name, _Kind())
        kind.attempts += count
        kind.last_ms = wall_ms
        return name

    def add_ended(self, reason: str, offsets: range, wall_ms: int) -> None:
        """Count jobs that have ended with this failure."""
        name = self.add_attempts(reason, len(offsets), wall_ms)
        kind = self._kinds[name]
        before = kind.ended
        earlier_jobs = 0 if before is None or wall_ms - before.last_ms >= KEPT_MS else before.jobs
        kind.ended = FailedJobs(name, earlier_jobs + len(offsets), wall_ms, offsets[-1], headline_of(reason))

    def note_late(self, offset: int) -> bool:
        """Return whether a late report on this job is the first. A member repeats one whose response is lost."""
        if offset in self._late_offsets:
            return False
        self._late_offsets[offset] = None
        if len(self._late_offsets) > LATE_OFFSETS_MAX:
            del self._late_offsets[next(iter(self._late_offsets))]
        return True

    def attempts(self, wall_ms: int) -> dict[str, int]:
        return {name: kind.attempts for name, kind in self._recent(wall_ms).items()}

    def ended(self, wall_ms: int) -> list[FailedJobs]:
        return [kind.ended for kind in self._kinds.values() if kind.ended is not None and wall_ms - kind.ended.last_ms < KEPT_MS]

    def _recent(self, wall_ms: int) -> dict[str, _Kind]:
        return {name: kind for name, kind in self._kinds.items() if wall_ms - kind.last_ms < KEPT_MS}
