"""The replicated part of what the leader of a queue knows about failures. `broker.shares.state` counts them, and keeps both tables small."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

import msgspec

from chronik._jobs.queries import FailedJobs

Entry = TypeVar("Entry")


class FailureCount(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The failures with one exception. For Celery and Taskiq, its name includes that of the task."""

    last_ms: int = 0
    attempts: int = 0
    ended_jobs: int = 0
    """Number of jobs that have ended with the failure: they have neither another attempt nor a dead letter."""
    ended_ms: int = 0
    """Time of the last of those jobs. `offset` and `headline` describe it, too."""
    offset: int = 0
    headline: str = ""

    def ended(self, exception: str) -> FailedJobs:
        return FailedJobs(exception, self.ended_jobs, self.ended_ms, self.offset, self.headline)


class Streak(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The failures of one task since its last success."""

    first_ms: int
    last_ms: int
    attempts: int
    jobs: int
    """Number of jobs whose last attempt is among them."""
    exception: str
    """Exception of the last failure."""


class FailureChange(msgspec.Struct, frozen=True, array_like=True):
    """The entries that a command stores. None removes one."""

    counts: dict[str, FailureCount | None]
    streaks: dict[str, Streak | None]


class Failures(msgspec.Struct):
    """The counts of one queue by exception, and its streaks by task."""

    counts: dict[str, FailureCount] = {}
    streaks: dict[str, Streak] = {}

    def apply(self, change: FailureChange) -> None:
        _update(self.counts, change.counts)
        _update(self.streaks, change.streaks)

    def as_change(self) -> FailureChange | None:
        """Return the change that makes these tables from empty ones."""
        return FailureChange({**self.counts}, {**self.streaks}) if self.counts or self.streaks else None


def _update(table: dict[str, Entry], changes: Mapping[str, Entry | None]) -> None:
    for name, entry in changes.items():
        if entry is None:
            table.pop(name, None)
        else:
            table[name] = entry
