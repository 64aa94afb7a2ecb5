"""Decides what the end of a lock costs a record that is not finished: whether it counts as a failure, and when the record is due again. Pure.

For Kafka's clients each delivery counts, and the group's limit gives a record up. A member that counts calls applies its own limit, and only
the calls that have failed or crashed count (docs/adr/0136).
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from broker.partition.runs import Run
from broker.shares.acknowledgements import Acknowledgement
from broker.shares.settings import ShareSettings
from chronik._kafka.sharing import FAILURES_MAX, NO_DELAY, Ending, Verdict


class Cause(IntEnum):
    """Why a record is given up. The numbers are stored."""

    REJECTED = 1
    EXHAUSTED = 2


class Lock(NamedTuple):
    """On the run that begins at `first`. `counts`: its loss is a failure of the records. `counts_calls`: its member does.

    `since_ms`: when the member has got it.
    """

    first: int
    until_ms: int
    counts: bool
    counts_calls: bool
    since_ms: int


class Outcome(NamedTuple):
    """The fields of a run after its lock, with a delay in place of the time."""

    deliveries: int
    delay_ms: int = 0
    cause: int = 0
    ending: int = 0


def new_lock(run: Run, until_ms: int, prefetches: bool, counts_calls: bool, now_ms: int) -> Lock:
    """A member that prefetches must learn when to send BEGIN. Unless it counts calls, only a first delivery that counts can show that."""
    counts = not counts_calls and (not prefetches or run.deliveries == 0)
    return Lock(run.first, until_ms, counts, counts_calls, now_ms)


def after_verdict(run: Run, lock: Lock, answer: Acknowledgement, settings: ShareSettings) -> Outcome:
    """The member has released or rejected the records."""
    if answer.verdict == Verdict.REJECT:
        return Outcome(_one_more(run), cause=Cause.REJECTED.value)
    can_keep_turn = settings.stores_endings or run.deliveries > 0  # otherwise it would pass for a delayed record
    if answer.is_postponed and can_keep_turn:
        return Outcome(run.deliveries, max(answer.delay_ms, 0), ending=_postponed_ending(run, lock, settings))
    if lock.counts or lock.counts_calls:
        return _failed(run, lock, answer.delay_ms, settings)
    return Outcome(run.deliveries, max(answer.delay_ms, 0), ending=run.ending)


def after_loss(run: Run, lock: Lock, settings: ShareSettings) -> Outcome:
    """The lock has expired, or its member is gone."""
    if lock.counts:
        outcome = _failed(run, lock, NO_DELAY, settings)
        return outcome._replace(ending=Ending.CRASHED.value) if lock.counts_calls else outcome
    ending = max(run.ending, Ending.INTERRUPTED.value) if lock.counts_calls else run.ending
    return Outcome(run.deliveries, ending=ending)


def _failed(run: Run, lock: Lock, delay_ms: int, settings: ShareSettings) -> Outcome:
    deliveries = _one_more(run)
    if deliveries >= settings.deliveries_max and not lock.counts_calls:
        return Outcome(deliveries, cause=Cause.EXHAUSTED.value)
    return Outcome(deliveries, settings.delay_ms(deliveries) if delay_ms == NO_DELAY else delay_ms)


def _postponed_ending(run: Run, lock: Lock, settings: ShareSettings) -> int:
    """Only a call that has begun and returned clears a record of the suspicion that it crashes its process."""
    if not settings.stores_endings:
        return run.ending
    return Ending.POSTPONED.value if lock.counts else max(run.ending, Ending.POSTPONED.value)


def _one_more(run: Run) -> int:
    return min(run.deliveries + 1, FAILURES_MAX)
