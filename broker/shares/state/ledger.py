"""The leader's view of the unfinished jobs of one queue. It is ahead of the committed state by the changes that are being replicated. Pure.

Each run of offsets is in exactly one of five conditions: ready, locked, delayed, parked or dying. A parked run is due, but the scheduler has not
made it ready yet. Locks are not replicated: for the next leader a locked run is due, and its current delivery does not count, as in Kafka.

Only a started run is stored as such. It stays locked until it is finished or dying; without a member, it is an orphan (docs/adr/0158).

`now_ms` is the monotonic clock, for locks. `wall_ms` is the wall clock, for delays.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Iterator, Sequence
from copy import copy
from heapq import heapify, heappop, heappush
from itertools import chain, islice
from operator import attrgetter, itemgetter

import msgspec

from broker.partition.runs import NEVER, Run
from broker.partition.shares import Change, Progress
from broker.shares.base.settings import ShareSettings
from broker.shares.state.acknowledgements import EVENTS, Acknowledgement
from broker.shares.state.attempts import (
    ORPHAN_MS,
    UNTIMED_MS,
    Cause,
    Lock,
    LockOutcome,
    after_loss,
    after_orphanhood,
    after_verdict,
    new_lock,
    renewed,
    started,
)
from broker.shares.state.failure_tally import FailureTally
from broker.shares.state.letter_history import LetterHistory
from chronik._jobs.queries import exception_of, headline_of
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.sharing import WORKER_LOST, CallRules, Verdict

RUNS_PER_STEP = 500
"""So many waiting runs become ready, or are forgotten, in one turn of the event loop."""
HEADLINES_MAX = 500
"""While so many jobs of a queue have failed, further ones store their exception without its message."""
_LOSSES = {
    "expired": "LockExpired: its worker has neither finished it nor renewed its lock in time",
    "abandoned": f"{WORKER_LOST}: its worker has ended or lost its connection",
}
_ORPHANED = f"{WORKER_LOST}: its worker died or was cut off while it ran"
_NOBODY = ""
"""The holder of the orphans' locks. No member has this id."""
_FIRST = itemgetter(0)


class Ledger:
    """Owns the state of each job of one queue, and collects the changes for the next command."""

    def __init__(self, stored: Progress, counts: Counter[str]) -> None:
        self.end_offset = stored.end_offset
        """The ledger has admitted all records below this offset. Those of them that are in no run are finished."""
        self.totals = copy(stored.totals)
        self.inherited = copy(stored.totals)
        """These totals come from an earlier leader or from a restore."""
        self.history = LetterHistory(stored.history)
        self.failures = FailureTally(stored.failures)
        self.waiting = stored.runs.copy()
        """These runs are delayed, parked or dying. It is not `JobState.WAITING`: ready runs are in `runs`."""
        self.runs: dict[int, Run] = {}
        """These runs are ready or locked. The key is the first offset."""
        self.locks: dict[str, list[Lock]] = {}
        """The locks of each member are sorted by offset."""
        self.locked_records = self.moves = 0
        """This grows with each sign of progress."""
        self.unlocks = 0
        """This grows with each lock that ends."""
        self.repeated = 0
        """So many admitted records have repeated a failed job, as Celery's retries do."""
        self._ready: list[int] = []
        """This heap has the first offsets of the ready runs."""
        self._hidden: list[int] = []
        """One fetch passes over these ready runs."""
        self._changed: dict[int, Run | None] = {}
        """The next command stores these runs. None stands for a finished run."""
        self._counts = counts
        """The node's metrics count records here, by what has happened to them."""
        self.is_by_key = False
        """Only the key scheduler makes runs ready, and the ledger records each lock that ends for it."""
        self._ended: list[range] = []
        """These jobs were started, finished, given up or deleted since the last `take_ended`."""
        self._returned: list[range] = []
        """These jobs have come back from their members since the last `take_returned`."""
        self.unpark()

    def _place(self, run: Run, parks: bool = False) -> None:
        self._changed[run.first] = run
        if run.cause or run.due_ms or self.is_by_key or parks:
            self.waiting.put(run)
        else:
            self.runs[run.first] = run
            heappush(self._ready, run.first)

    def _store(self, run: Run) -> None:
        self.runs[run.first] = self._changed[run.first] = run

    def _finish(self, first: int) -> None:
        run = self.runs.pop(first)
        self._changed[first] = None
        if self.is_by_key:
            self._ended.append(range(first, run.stop))

    def _split(self, first: int, offset: int) -> bool:
        """Divide a run if `offset` is inside it. The caller places the second part."""
        run = self.runs[first]
        if not first < offset < run.stop:
            return False
        self._store(run.part(first, offset))
        self._store(run.part(offset, run.stop))
        return True

    def take_change(self, whole: bool, paged: bool, stores_failure_counts: bool = True) -> Change:
        """Return the changes since the last call for a command, or the `whole` state."""
        changed, self._changed, totals = self._changed, {}, copy(self.totals)
        history = self.history.take(whole)
        failures = self.failures.take_change(whole, stores_failure_counts)
        if whole and paged:
            return Change(self.end_offset, list(self.runs.values()), [], totals, self.waiting.pack(), history, failures)
        if whole:
            return Change(self.end_offset, [*self.waiting, *self.runs.values()], [], totals, [], history, failures)
        finished = [first for first, run in changed.items() if not run]
        return Change(self.end_offset, [run for run in changed.values() if run], finished, totals, [], history, failures)

    def progress(self) -> Progress:
        """Return a copy of the queue's position, with the changes that are not committed yet."""
        runs = self.waiting.copy()
        for run in self.runs.values():
            runs.put(run)
        return Progress(self.end_offset, runs, copy(self.totals), self.history.events())

    def ready(self) -> list[Run]:
        return [self.runs[first] for first in self._ready]

    @property
    def ready_count(self) -> int:
        return len(self._ready)

    def ready_records(self) -> int:
        return sum(run.stop - run.first for run in self.ready())

    @property
    def change_count(self) -> int:
        return len(self._changed)

    # Delivery

    def admit(self, run: Run, parks: bool = False, stores_failures: bool = True) -> None:
        """Add new jobs. The offsets between `end_offset` and them have nothing to deliver. With `parks`, they do not become ready yet."""
        if run.failure:
            self.repeated += run.stop - run.first
            run = msgspec.structs.replace(run, failure=self._stored_form(run.failure) if stores_failures else "")
        if run.stop > self.end_offset:  # `trim` may have passed them
            self._place(run if run.first >= self.end_offset else run.part(self.end_offset, run.stop), parks)
            self.end_offset = run.stop

    def next_ready(self) -> Run | None:
        return self.runs[self._ready[0]] if self._ready else None

    def hide_retries(self) -> None:
        """Take the records that were delivered before out of the ready ones. The same turn of the event loop must call `show_retries`."""
        new: list[int] = []
        for first in self._ready:
            (self._hidden if self.runs[first].was_delivered else new).append(first)
        heapify(new)
        self._ready = new

    def show_retries(self) -> None:
        self._ready += self._hidden
        self._hidden = []
        heapify(self._ready)

    def surplus_of_retries(self, member: str) -> int:
        """Return how many more retries than new jobs a member holds."""
        runs = (self.runs[lock.first] for lock in self.locks.get(member, ()))
        return sum(run.stop - run.first if run.was_delivered else run.first - run.stop for run in runs if not run.is_started)

    def oldest_lock(self) -> Lock | None:
        """Return the oldest lock of a job that is not started. A started one has no timeout and no attempts, so it may run for hours."""
        locks = (lock for lock in chain.from_iterable(self.locks.values()) if not self.runs[lock.first].is_started)
        return min(locks, key=attrgetter("since_ms"), default=None)

    def _pop_ready(self, stop: int) -> int:
        first = heappop(self._ready)
        if self._split(first, stop):
            heappush(self._ready, stop)
        return first

    def skip(self, stop: int) -> None:
        """Finish the jobs of `next_ready` below `stop`, because their records no longer exist."""
        self._finish(self._pop_ready(stop))
        self.moves += 1

    def lock(
        self,
        member: str,
        stop: int,
        until_ms: int,
        prefetched: bool = False,
        counts_calls: bool = False,
        now_ms: int = 0,
        reports_calls: bool = False,
    ) -> None:
        """Lock the records of `next_ready` below `stop`."""
        first = self._pop_ready(stop)
        run = self.runs[first]
        self._lock(member, run, new_lock(run, until_ms, prefetched, counts_calls, now_ms, reports_calls))
        self._counts["delivered"] += stop - first

    def _lock(self, member: str, run: Run, lock: Lock) -> None:
        insort(self.locks.setdefault(member, []), lock)
        self.locked_records += run.stop - run.first

    def reclaim(self, member: str, first: int, stop: int, until_ms: int, now_ms: int, wall_ms: int, calls: CallRules) -> list[Run]:
        """Lock and return the ready or due jobs from `first` to before `stop`, for a member that has them from an earlier delivery."""
        for run in self.waiting.between(first, stop):
            if not run.cause and run.due_ms <= wall_ms:
                self.wake(run, range(max(run.first, first), min(run.stop, stop)))
        runs = self._take_ready(first, stop)
        for run in runs:
            self._lock(
                member, run, new_lock(run, until_ms, prefetches=True, counts_calls=calls.are_counted, now_ms=now_ms, reports_calls=calls.are_reported)
            )
        return runs

    def note_return(self, member: str, first: int, stop: int) -> None:
        """Keep these jobs from a further delivery, because `member` has finished or started them after its lock was lost. `reclaim` must follow."""
        for run in self.waiting.between(first, stop):
            if not run.cause and run.was_delivered:
                self.wake(run, range(max(run.first, first), min(run.stop, stop)))
        for locks in [locks for holder, locks in self.locks.items() if holder != member]:
            for place in range(self._cut(locks, first), self._cut(locks, stop)):
                if self.runs[locks[place].first].was_delivered:
                    locks[place] = locks[place]._replace(is_done=True)

    def _take_ready(self, first: int, stop: int) -> list[Run]:
        """Return those of these records that are ready. The caller locks or finishes them."""
        self._ready.sort()  # it is still a heap
        span = slice(self._cut_ready(first), self._cut_ready(stop))
        runs = [self.runs[offset] for offset in self._ready[span]]
        del self._ready[span]
        return runs

    def _cut_ready(self, offset: int) -> int:
        """Divide the ready run around `offset`, and return the number of ready runs before it. `_ready` must be sorted."""
        place = bisect_left(self._ready, offset)
        if place and self._split(self._ready[place - 1], offset):
            self._ready.insert(place, offset)
        return place

    # The end of a lock

    def acknowledge(
        self, member: str, acknowledgements: Sequence[Acknowledgement], settings: ShareSettings, now_ms: int, wall_ms: int, call_timeout_ms: int = 0
    ) -> None:
        """Apply all verdicts or none. Raises KafkaError unless `member` holds each job."""
        locks = self.locks.get(member, [])
        for first, stop, verdict, *_ in acknowledgements:
            missing = self.first_not_held(member, first, stop)
            if missing is not None:
                text = f"This member does not hold offset {missing}: the lock has expired, the leader has changed, or it is finished or cancelled."
                raise KafkaError(ErrorCode.INVALID_RECORD_STATE, text)
            if verdict.keeps_lock and not settings.renewable:
                raise KafkaError(ErrorCode.INVALID_RECORD_STATE, "Locks cannot be renewed: the group has share.renew.acknowledge.enable=false.")
        for answer in acknowledgements:
            first, stop, verdict = answer[:3]
            span = slice(self._cut(locks, first), self._cut(locks, stop))
            if verdict.keeps_lock:
                begins = verdict == Verdict.BEGIN
                locks[span] = [renewed(lock, begins, now_ms, settings.lock_ms, call_timeout_ms) for lock in locks[span]]
                if answer.has_begun:
                    locks[span] = [lock._replace(has_begun=True) for lock in locks[span]]
                if verdict == Verdict.START:
                    locks[span] = [self._start(lock) for lock in locks[span]]
            else:
                is_finished = verdict in (Verdict.ACCEPT, Verdict.GAP)
                reason = answer.reason if settings.stores_endings else ""
                for lock in locks[span]:
                    self._unlock(lock, None if is_finished else after_verdict(self.runs[lock.first], lock, answer, settings), wall_ms, reason)
                del locks[span]
            if verdict == Verdict.ACCEPT and answer.reason:
                self.totals.failed += stop - first
                self.failures.add_ended(answer.reason, range(first, stop), wall_ms)
            elif verdict == Verdict.ACCEPT:
                self.totals.done += stop - first
            self._counts[EVENTS[verdict]] += stop - first
            self.moves += verdict != Verdict.RELEASE
        if not locks:
            self.locks.pop(member, None)

    def fail_finished(self, offset: int, reason: str, is_kept: bool, wall_ms: int) -> None:
        """Count the failure of a job that was accepted when it began. If it `is_kept`, it is dying again, and gets a dead letter."""
        is_active = any(run.first <= offset < run.stop for run in self.runs.values())
        if offset >= self.end_offset or is_active or self.waiting.find(offset) is not None:
            return
        self.totals.done = max(self.totals.done - 1, 0)  # a reset may have cleared it
        self.totals.failed += 1
        if is_kept:
            self.failures.add_attempts(reason, 1, wall_ms)
            self._place(Run(offset, offset + 1, 1, cause=Cause.REJECTED.value, failure=self._stored_form(reason)))
        else:
            self.failures.add_ended(reason, range(offset, offset + 1), wall_ms)

    def first_not_held(self, member: str, first: int, stop: int) -> int | None:
        locks = self.locks.get(member, [])
        place = bisect_right(locks, first, key=_FIRST) - 1
        while first < stop:
            run = self.runs[locks[place].first] if 0 <= place < len(locks) else None
            if run is None or not run.first <= first < run.stop:
                return first
            first = run.stop
            place += 1
        return None

    def _cut(self, locks: list[Lock], offset: int) -> int:
        """Divide the lock around `offset`, and return the number of locks before it."""
        place = bisect_left(locks, offset, key=_FIRST)
        if place and self._split(locks[place - 1].first, offset):
            locks.insert(place, locks[place - 1]._replace(first=offset))
        return place

    def _unlock(self, lock: Lock, outcome: LockOutcome | None, wall_ms: int, reason: str = "") -> None:
        """End a lock. Without an outcome, its jobs are finished."""
        run = self.runs[lock.first]
        self.locked_records -= run.stop - run.first
        self.unlocks += 1
        if outcome is None or lock.is_done:
            if outcome is not None:
                self.totals.done += run.stop - run.first
            self._finish(run.first)
            return
        deliveries, delay_ms, cause, ending = outcome
        if cause == Cause.EXHAUSTED:
            self._counts["exhausted"] += run.stop - run.first
        is_timed = not cause and (delay_ms > 0 or self.is_by_key)  # the key scheduler finds failed jobs by their time
        due_ms = wall_ms + delay_ms if is_timed else 0
        if self.is_by_key:
            (self._ended if cause else self._returned).append(range(run.first, run.stop))
        has_failed = deliveries > run.deliveries or bool(reason)
        if has_failed:
            self.totals.failed += run.stop - run.first
        if reason:
            self.failures.add_attempts(reason, run.stop - run.first, wall_ms)
        del self.runs[run.first]
        self._place(Run(run.first, run.stop, deliveries, due_ms, cause, ending, self._stored_form(reason) if has_failed else run.failure))

    def _stored_form(self, reason: str) -> str:
        headline = headline_of(reason)
        return headline if self.waiting.failed < HEADLINES_MAX else exception_of(headline)

    def abandon(self, member: str, settings: ShareSettings, now_ms: int, wall_ms: int) -> bool:
        """End the locks of a member that is gone, and return whether it held any. `after_loss` decides which count as attempts."""
        locks = self.locks.pop(member, [])
        self._take_back(locks, "abandoned", settings, now_ms, wall_ms)
        return bool(locks)

    def expire(self, settings: ShareSettings, now_ms: int, wall_ms: int) -> bool:
        """End the locks whose time is over, and return whether there were any."""
        expired = [lock for member in list(self.locks) if member != _NOBODY for lock in self._take_expired(member, now_ms)]
        self._take_back(expired, "expired", settings, now_ms, wall_ms)
        return bool(expired)

    def _take_expired(self, member: str, now_ms: int) -> list[Lock]:
        locks = self.locks[member]
        expired = [lock for lock in locks if lock.until_ms <= now_ms]
        locks[:] = [lock for lock in locks if lock.until_ms > now_ms]
        if not locks:
            del self.locks[member]
        return expired

    def _take_back(self, locks: list[Lock], event: str, settings: ShareSettings, now_ms: int, wall_ms: int) -> None:
        for lock in locks:
            run = self.runs[lock.first]
            if run.is_started:
                insort(self.locks.setdefault(_NOBODY, []), lock._replace(until_ms=now_ms + ORPHAN_MS))
                continue
            self._counts[event] += run.stop - run.first
            reason = _LOSSES[event] if lock.counts and settings.stores_endings else ""
            self._unlock(lock, after_loss(run, lock, settings), wall_ms, reason)

    # Started jobs

    def _start(self, lock: Lock) -> Lock:
        """Store the jobs of a renewed lock as started. The lock outlasts a long silence, because a call that holds the GIL cannot renew."""
        run = self.runs[lock.first]
        if not run.is_started:
            self._store(started(run))
            if self.is_by_key:
                self._ended.append(range(run.first, run.stop))  # the call may wait for a later job of its key
        return lock._replace(until_ms=lock.until_ms + UNTIMED_MS, has_begun=True)

    def recall_started(self, now_ms: int) -> bool:
        """Make orphans of the started jobs in the stored state, and return whether there were any."""
        for run in [run for run in self.waiting.dead_runs() if run.is_started]:
            self.waiting.discard(run.first)
            self.runs[run.first] = run
            self._lock(_NOBODY, run, Lock(run.first, now_ms + ORPHAN_MS, counts=False, counts_calls=True, since_ms=now_ms, has_begun=True))
        return _NOBODY in self.locks

    def adopt(self, member: str, first: int, stop: int, until_ms: int) -> None:
        """Give the orphans from `first` to before `stop` back to the member that has started them."""
        orphans = self.locks.get(_NOBODY, [])
        span = slice(self._cut(orphans, first), self._cut(orphans, stop))
        for lock in orphans[span]:
            insort(self.locks.setdefault(member, []), lock._replace(until_ms=until_ms))
        del orphans[span]
        if not orphans:
            self.locks.pop(_NOBODY, None)

    def give_up_orphans(self, now_ms: int, wall_ms: int) -> bool:
        """Make the orphans dying whose time is over, and return whether there were any."""
        expired = self._take_expired(_NOBODY, now_ms) if _NOBODY in self.locks else []
        for lock in expired:
            run = self.runs[lock.first]
            self._counts["abandoned"] += run.stop - run.first
            self._unlock(lock, after_orphanhood(run), wall_ms, _ORPHANED)
        return bool(expired)

    # Waiting records

    def end_delays(self, wall_ms: int) -> None:
        """Make the runs ready whose due time has come, unless the key scheduler does that."""
        if self.is_by_key or self.next_due_ms() is None:
            return
        while self.waiting.earliest_ms <= wall_ms and len(self._ready) < RUNS_PER_STEP:
            self._wake(self.waiting.earliest())

    def _wake(self, run: Run) -> None:
        self.waiting.discard(run.first)
        self.runs[run.first] = run
        heappush(self._ready, run.first)

    def unpark(self) -> int:
        """Make the first parked runs ready, whatever their keys, and return their number."""
        runs = list(islice(self.waiting.parked_runs(), RUNS_PER_STEP))
        for run in runs:
            self._wake(run)
        return len(runs)

    def next_due_ms(self) -> int | None:
        """Return the next due time, or None while earlier due jobs are undelivered. Under load, lower offsets would overtake those for ever."""
        due_ms = self.waiting.earliest_ms
        if due_ms == NEVER or len(self._ready) >= RUNS_PER_STEP or ((run := self.next_ready()) and run.due_ms):
            return None
        return due_ms

    def _forget_waiting(self, first: int, stop: int) -> int:
        """Remove the records of a waiting run below `stop`, and return their number."""
        run = self.waiting.pop(first)
        if run is None:
            return 0
        self._changed[first] = None
        if stop < run.stop:
            self._place(run.part(stop, run.stop))
        return min(stop, run.stop) - first

    def finish_dead(self, first: int, stop: int) -> None:
        """Count the jobs of a dying run below `stop` as dead. Their letters are committed, or the group has no dead-letter topic."""
        self.totals.dead += self._forget_waiting(first, stop)

    def trim(self, log_start_offset: int) -> int:
        """Forget records that were deleted from the log, and return their number. Locked ones can still be acknowledged. Call it until it is 0."""
        lost = max(log_start_offset - self.end_offset, 0)
        self.end_offset += lost
        while self._ready and self._ready[0] < log_start_offset:
            first = self._pop_ready(log_start_offset)
            lost += self.runs[first].stop - first
            self._finish(first)
        left = RUNS_PER_STEP
        while left and self.waiting.first_offset < log_start_offset:
            first = self.waiting.first_offset
            count = self._forget_waiting(first, log_start_offset)
            if self.is_by_key:
                self._ended.append(range(first, first + count))
            lost += count
            left -= 1
        self.totals.lost += lost
        return lost

    # Actions of operators

    def run_now(self, first: int, stop: int, wall_ms: int) -> int:
        """End the delays of these jobs, and return how many had one."""
        parts = [self._take_waiting(run, first, stop) for run in self.waiting.between(first, stop) if run.due_ms > wall_ms]
        for part in parts:
            self._keep_waiting(part.due_at(wall_ms))
        return sum(part.stop - part.first for part in parts)

    def cancel(self, first: int, stop: int) -> tuple[int, list[int]]:
        """Finish these jobs, except dying ones. Return their number, and the offsets that members held."""
        runs = self._take_ready(first, stop)
        for run in runs:
            self._finish(run.first)
        runs += self.skip_waiting(first, stop)
        held = [offset for member in list(self.locks) for offset in self._cancel_locks(member, first, stop)]
        count = len(held) + sum(run.stop - run.first for run in runs)
        self.totals.cancelled += count
        self._counts["cancelled"] += count
        return count, held

    def _cancel_locks(self, member: str, first: int, stop: int) -> list[int]:
        locks = self.locks[member]
        span = slice(self._cut(locks, first), self._cut(locks, stop))
        offsets: list[int] = []
        for lock in locks[span]:
            offsets += range(lock.first, self.runs[lock.first].stop)
            self._unlock(lock, None, 0)
        del locks[span]
        if not locks:
            del self.locks[member]
        return offsets

    def skip_waiting(self, first: int, stop: int) -> list[Run]:
        """Finish and return those of these records that wait, except those that are given up."""
        runs = [self._take_waiting(run, first, stop) for run in self.waiting.between(first, stop) if not run.cause]
        if self.is_by_key:
            self._ended += [range(run.first, run.stop) for run in runs]
        return runs

    def _take_waiting(self, run: Run, first: int, stop: int) -> Run:
        """Remove and return the part of a waiting run from `first` to before `stop`."""
        part = run.part(max(run.first, first), min(run.stop, stop))
        self.waiting.cut(part.first, part.stop)
        self._changed[run.first] = run.part(run.first, first) if run.first < first else None
        if stop < run.stop:
            self._changed[stop] = run.part(stop, run.stop)
        return part

    # Scheduling by key

    def schedule_by_key(self) -> None:
        self.is_by_key = True
        self.park_ready()

    def park_ready(self) -> None:
        """Take back all ready runs."""
        for first in self._ready:
            self.waiting.put(self.runs.pop(first))
        self._ready = []

    def schedule_by_offset(self) -> None:
        self.is_by_key = False
        self._ended = []
        self._returned = []

    def replace(self, first: int, stop: int) -> None:
        """Finish waiting jobs without running them, because their keys have newer ones."""
        count = sum(run.stop - run.first for run in self.skip_waiting(first, stop))
        self.totals.replaced += count
        self._counts["replaced"] += count
        self.moves += 1

    def take_returned(self) -> list[range]:
        returned = self._returned
        self._returned = []
        return returned

    def take_ended(self) -> list[range]:
        ended, self._ended = self._ended, []
        return ended

    def wake(self, run: Run, offsets: Sequence[int]) -> None:
        """Make some records of a waiting run ready. `offsets` ascend."""
        if not offsets:
            return
        rest = run.first
        for first, stop in spans_of(offsets):
            self.waiting.cut(first, stop)
            if rest < first:
                self._changed[rest] = run.part(rest, first)
            self._store(run.part(first, stop))
            heappush(self._ready, first)
            rest = stop
        if rest < run.stop:
            self._changed[rest] = run.part(rest, run.stop)

    def park(self, first: int, stop: int) -> None:
        """Take the time from the waiting records from `first`, where a run begins, to before `stop`."""
        for run in self.waiting.between(first, stop):
            self._keep_waiting(run.part(run.first, min(run.stop, stop)).due_at(0))
            if stop < run.stop:
                self._keep_waiting(run.part(stop, run.stop))

    def _keep_waiting(self, run: Run) -> None:
        self._changed[run.first] = run
        self.waiting.put(run)


def spans_of(offsets: Sequence[int]) -> Iterator[tuple[int, int]]:
    """Yield first and stop of each series of consecutive offsets."""
    first = stop = offsets[0]
    for offset in offsets:
        if offset != stop:
            yield first, stop
            first = offset
        stop = offset + 1
    yield first, stop
