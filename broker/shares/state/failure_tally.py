"""Counts the failures of one queue by their exception, and those of each task since its last success. It keeps no job. Pure.

Both tables are replicated with the ledger, in the command that stores the verdict. Times are those of the wall clock.
"""

from __future__ import annotations

from msgspec.structs import replace

from broker.partition.share_failures import FailureChange, FailureCount, Failures, Streak
from chronik._jobs.queries import EXCEPTION_CHARACTERS_MAX, FailedJobs, exception_of, headline_of

KINDS_MAX = 100
OTHERS = "other exceptions"
"""The failures of further kinds are counted under this name."""
KEPT_MS = 86_400_000
"""A kind is forgotten when it has not occurred for so long."""
STREAKS_MAX = 100
"""A further streak replaces the shortest."""
STREAK_KEPT_MS = 8 * 86_400_000
"""A streak is forgotten when its task has not failed for so long. That is enough for a weekly task."""
SUCCESSES_MAX = 200
LATE_OFFSETS_MAX = 4_000


class FailureTally:
    """Has a count for each recent exception, and a streak for each task whose last call has failed."""

    def __init__(self, stored: Failures) -> None:
        self._counts = dict(stored.counts)
        self.streaks = dict(stored.streaks)
        self.successes: dict[str, int] = {}
        """Time of the last success of each task that has recently had one, the oldest first. It is not replicated."""
        self._inherited = {name: count.attempts for name, count in stored.counts.items()}
        """Attempts that earlier leaders have counted."""
        self._change = FailureChange({}, {})
        """Entries that are in no command yet."""
        self._is_replicated = True
        """False after a command has had to leave entries out."""
        self._late_offsets: dict[int, None] = {}

    def take_change(self, whole: bool, may_store: bool) -> FailureChange | None:
        """Return the entries for the next command: all of them, or the changed ones. `may_store`: every node can read them."""
        change = self._change
        has_changed = bool(change.counts or change.streaks)
        if has_changed:
            self._change = FailureChange({}, {})
        lacks_earlier = not self._is_replicated
        self._is_replicated = may_store
        if not may_store:
            return None
        if whole or lacks_earlier:
            return Failures(self._counts, self.streaks).as_change()
        return change if has_changed else None

    def forget_old(self, wall_ms: int) -> None:
        """Remove the entries whose time is over. The next command tells the replicas."""
        for name in [name for name, count in self._counts.items() if wall_ms - count.last_ms >= KEPT_MS]:
            del self._counts[name]
            self._inherited.pop(name, None)
            self._change.counts[name] = None
        for task in [task for task, streak in self.streaks.items() if wall_ms - streak.last_ms >= STREAK_KEPT_MS]:
            self._end_streak(task)

    # Counts by exception

    def add_attempts(self, reason: str, count: int, wall_ms: int) -> str:
        """Count failed attempts, and return the name under which they are counted."""
        name = exception_of(headline_of(reason))
        known = self._counts.get(name)
        if known is None or wall_ms - known.last_ms >= KEPT_MS:
            self.forget_old(wall_ms)
            name = name if len(self._counts) < KINDS_MAX else OTHERS
        before = self._counts.get(name) or FailureCount()
        self._store(name, replace(before, last_ms=wall_ms, attempts=before.attempts + count))
        return name

    def add_ended(self, reason: str, offsets: range, wall_ms: int) -> None:
        """Count jobs that have ended with this failure."""
        name = self.add_attempts(reason, len(offsets), wall_ms)
        before = self._counts[name]
        earlier_jobs = 0 if wall_ms - before.ended_ms >= KEPT_MS else before.ended_jobs
        jobs = earlier_jobs + len(offsets)
        self._store(name, replace(before, ended_jobs=jobs, ended_ms=wall_ms, offset=offsets[-1], headline=headline_of(reason)))

    def _store(self, name: str, count: FailureCount) -> None:
        self._counts[name] = count
        self._change.counts[name] = count

    def note_late(self, offset: int) -> bool:
        """Return whether a late report on this job is the first. A member repeats one whose response is lost."""
        if offset in self._late_offsets:
            return False
        self._late_offsets[offset] = None
        if len(self._late_offsets) > LATE_OFFSETS_MAX:
            del self._late_offsets[next(iter(self._late_offsets))]
        return True

    def attempts(self, wall_ms: int) -> dict[str, int]:
        """Return the failed attempts that this leader has seen. With the inherited ones, a rate of the metric would jump at each election."""
        recent = {name: count for name, count in self._counts.items() if wall_ms - count.last_ms < KEPT_MS}
        return {name: count.attempts - self._inherited.get(name, 0) for name, count in recent.items()}

    def ended(self, wall_ms: int) -> list[FailedJobs]:
        return [count.ended(name) for name, count in self._counts.items() if count.ended_jobs and wall_ms - count.ended_ms < KEPT_MS]

    # Streaks by task

    def extend_streak(self, task: str, reason: str, count: int, is_final: bool, wall_ms: int) -> None:
        """Count failed calls of a task. `is_final`: their jobs get no further attempt."""
        task = task[:EXCEPTION_CHARACTERS_MAX]
        before = self.streaks.get(task)
        if before is None or wall_ms - before.last_ms >= STREAK_KEPT_MS:
            self._make_room_for_streak(wall_ms)
            before = Streak(wall_ms, wall_ms, 0, 0, "")
        jobs = before.jobs + (count if is_final else 0)
        streak = Streak(before.first_ms, wall_ms, before.attempts + count, jobs, exception_of(headline_of(reason)))
        self.streaks[task] = streak
        self._change.streaks[task] = streak

    def _make_room_for_streak(self, wall_ms: int) -> None:
        self.forget_old(wall_ms)
        if len(self.streaks) >= STREAKS_MAX:
            shortest = min(self.streaks, key=lambda task: (self.streaks[task].attempts, self.streaks[task].last_ms))
            self._end_streak(shortest)

    def note_success(self, task: str, wall_ms: int) -> None:
        task = task[:EXCEPTION_CHARACTERS_MAX]
        if task in self.streaks:
            self._end_streak(task)
        self.successes.pop(task, None)
        self.successes[task] = wall_ms
        if len(self.successes) > SUCCESSES_MAX:
            del self.successes[next(iter(self.successes))]

    def _end_streak(self, task: str) -> None:
        del self.streaks[task]
        self._change.streaks[task] = None
