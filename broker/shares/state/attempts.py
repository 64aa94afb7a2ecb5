"""Decides what the end of a lock costs an unfinished job: whether it counts as a failed attempt, and when the job is due again. Pure.

For Kafka's clients each delivery counts, and the group's limit gives a job up. A member that counts calls applies its own limit, and only the calls
that have failed count, and those that have crashed after BEGIN (docs/adr/0136).
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from msgspec.structs import replace

from broker.partition.runs import Run
from broker.shares.base.settings import ShareSettings
from broker.shares.state.acknowledgements import Acknowledgement
from chronik._kafka.sharing import FAILURES_MAX, NO_DELAY, NO_TIMEOUT, Ending, Verdict

UNTIMED_MS = 600_000
"""A call without a timeout keeps a lock that counts for so long without a renewal."""
ORPHAN_MS = 15_000
"""A started job whose lock is lost waits so long for its member, and is then given up."""


class Cause(IntEnum):
    """Says why a job is given up. The numbers are stored."""

    REJECTED = 1
    EXHAUSTED = 2


class Lock(NamedTuple):
    """A member's exclusive right to the run that begins at `first`. It exists only on the leader."""

    first: int
    until_ms: int
    counts: bool
    """The loss of this lock counts as a failed attempt."""
    counts_calls: bool
    """Its member counts calls, not deliveries."""
    since_ms: int
    """The member has got the jobs at this time."""
    is_done: bool = False
    """An earlier holder has accepted the jobs too late. They are finished when this lock ends, so that no successor overlaps its call."""
    has_begun: bool | None = None
    """Whether the calls have begun, or None if the member does not report that."""


class LockOutcome(NamedTuple):
    """The fields of a run after its lock has ended, with a delay in place of the due time."""

    deliveries: int
    delay_ms: int = 0
    cause: int = 0
    ending: int = 0


def new_lock(run: Run, until_ms: int, prefetches: bool, counts_calls: bool, now_ms: int, reports_calls: bool = False) -> Lock:
    """Return the lock of a delivery. If the member prefetches, its loss counts only after BEGIN.

    The exception is a first delivery to a member that does not count calls: only a higher delivery count can tell it to send BEGIN next time.
    """
    counts = not counts_calls and (not prefetches or run.deliveries == 0)
    return Lock(run.first, until_ms, counts, counts_calls, now_ms, has_begun=False if reports_calls else None)


def renewed(lock: Lock, begins: bool, now_ms: int, lock_ms: int, call_timeout_ms: int) -> Lock:
    """Return the lock after a renewal. If its loss would cost an attempt, it outlasts the timeout: a call that holds the GIL cannot renew.

    Other locks do not, because a stopped process is just as silent, and its jobs must move on. A lost machine ends all locks with its connection.
    """
    counts = lock.counts or begins
    from_ms = now_ms
    if counts and lock.counts_calls:
        call_ms = UNTIMED_MS if call_timeout_ms == NO_TIMEOUT else call_timeout_ms
        from_ms = max(now_ms, lock.since_ms + call_ms)
    return Lock(lock.first, from_ms + lock_ms, counts, lock.counts_calls, lock.since_ms, lock.is_done, lock.has_begun)


def started(run: Run) -> Run:
    """Return the stored form of jobs that must never be delivered again."""
    return replace(run, cause=Cause.EXHAUSTED.value, ending=Ending.CRASHED.value)


def after_orphanhood(run: Run) -> LockOutcome:
    """Return the outcome for started jobs whose member has not come back."""
    return LockOutcome(_one_more(run), cause=Cause.REJECTED.value)


def after_verdict(run: Run, lock: Lock, answer: Acknowledgement, settings: ShareSettings) -> LockOutcome:
    """Return the outcome for jobs that their member has released or rejected."""
    if answer.verdict == Verdict.REJECT:
        return LockOutcome(_one_more(run), cause=Cause.REJECTED.value)
    can_keep_turn = settings.stores_endings or run.deliveries > 0  # otherwise it would pass for a delayed record
    if answer.is_postponed and can_keep_turn:
        return LockOutcome(run.deliveries, max(answer.delay_ms, 0), ending=_postponed_ending(run, lock, settings))
    if lock.counts or lock.counts_calls:
        return _failed(run, lock, answer.delay_ms, settings)
    return LockOutcome(run.deliveries, max(answer.delay_ms, 0), ending=run.ending)


def after_loss(run: Run, lock: Lock, settings: ShareSettings) -> LockOutcome:
    """Return the outcome for jobs whose lock has expired, or whose member is gone."""
    if lock.counts:
        outcome = _failed(run, lock, NO_DELAY, settings)
        return outcome._replace(ending=Ending.CRASHED.value) if lock.counts_calls else outcome
    ending = max(run.ending, Ending.INTERRUPTED.value) if lock.counts_calls else run.ending
    return LockOutcome(run.deliveries, ending=ending)


def _failed(run: Run, lock: Lock, delay_ms: int, settings: ShareSettings) -> LockOutcome:
    deliveries = _one_more(run)
    if deliveries >= settings.deliveries_max and not lock.counts_calls:
        return LockOutcome(deliveries, cause=Cause.EXHAUSTED.value)
    return LockOutcome(deliveries, settings.delay_ms(deliveries) if delay_ms == NO_DELAY else delay_ms)


def _postponed_ending(run: Run, lock: Lock, settings: ShareSettings) -> int:
    """Only a call that has begun and returned clears a record of the suspicion that it crashes its process."""
    if not settings.stores_endings:
        return run.ending
    return Ending.POSTPONED.value if lock.counts else max(run.ending, Ending.POSTPONED.value)


def _one_more(run: Run) -> int:
    return min(run.deliveries + 1, FAILURES_MAX)
