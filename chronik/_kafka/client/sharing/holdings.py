"""Keeps the jobs that one member of a share group holds, and the verdicts that it has yet to send. It does no I/O; times are in seconds."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import NO_DELAY, NO_LEADER_EPOCH, CallRules, Ending, Verdict

GATHER_S = 0.025
"""An acknowledgement goes at once, unless others have gone in this time. Each request with some costs a commit."""
URGENT_GATHER_S = 0.002
"""Urgent jobs use this time instead. The first after their arrival never waits, so that only commits limit the rate of one key."""
QUIET_GATHER_S = 0.1
"""An accept that nobody waits for uses this time instead, so that the single jobs of a nearly empty queue share a commit, too."""
SURPLUS_S = 2.0
"""A record that the owner has not taken after this time goes back, for other members."""
SUSPECT_DELIVERY = 4
"""Where the leader counts deliveries, records are suspects from this one on."""
SUSPECTS_MAX = 200
SUSPECT_DELAY_MS = 2_000
"""Further suspects, and those that have waited too long, go back for this time. So they leave the group's locks to other records."""


class TopicIdPartition(NamedTuple):
    """It names a partition. A topic that is created again has another id."""

    topic: str
    topic_id: bytes
    number: int


@dataclass(eq=False, slots=True)
class Job:
    """A job is a record that the leader has delivered to this member."""

    source: TopicIdPartition
    record: Record
    delivery: int
    arrived_s: float
    verdict: Verdict = Verdict.RENEW
    """The leader hears it next, with `reason`, `delay_ms` and `is_postponed`."""
    is_doubtful: bool = False
    """It was in a refused request, and is now sent alone."""
    is_repeated: bool = False
    """Its final verdict may have arrived before."""
    is_urgent: bool = False
    """Its group keeps the order of keys, and the leader needs its verdict to go on."""
    is_quiet: bool = False
    """Its queue was empty behind it, and no other job needs its verdict."""
    reason: str = ""
    delay_ms: int = NO_DELAY
    is_postponed: bool = False
    task: str = ""
    """Name of the task, if the verdict is to report its success or failure."""
    ending: int = Ending.UNKNOWN
    """Its last delivery has had this `Ending`."""
    leader_epoch: int = NO_LEADER_EPOCH
    """The latest epoch in which the record can have been written."""
    repeats_attempt: bool = False
    """The leader has counted a crash that another job may have caused. This delivery has the number of that one, and its failure counts no more."""
    may_start: bool = False
    """Its leader takes `Verdict.START`."""
    has_begun: bool = False
    """Its call has begun. Renewals say so."""
    is_unconfirmed: bool = False
    """The way to its leader has failed since its lock was last confirmed, so another member may have it."""
    is_started: bool = False
    """Its owner has given `Verdict.START`."""
    is_start_sent: bool = False
    """That verdict has left, so the leader may give the job up."""

    is_late: bool = False
    """It stands for a job that was accepted when it began, and reports its failure."""
    is_lost: bool = False
    """The member no longer holds it, so it must not begin."""
    is_cancelled: bool = False
    """It is lost because an operator has cancelled it, so no other member gets it."""

    @property
    def needs_begin(self) -> bool:
        """Whether the leader must hear of the call before it begins, so that a crash counts."""
        return self.ending >= Ending.INTERRUPTED or (self.delivery > 1 and self.ending == Ending.UNKNOWN)

    def give_back(self, delay_ms: int = 0) -> None:
        """It has not begun, so it has not failed."""
        self.verdict = Verdict.RELEASE
        self.delay_ms = delay_ms
        self.is_postponed = True


class Holdings:
    """Tracks the jobs that one member has acquired, and their verdicts.

    A suspect is a job that may have crashed its process. Suspects are taken one at a time, so that none uses up the attempts of another.
    """

    def __init__(self) -> None:
        self.prefetch = 1
        self.close_at_s: float | None = None
        self.calls = CallRules()
        self.suspect_delivery = SUSPECT_DELIVERY
        self.repeats_crashes = False
        """A job that has crashed repeats that attempt, so an interrupted one has nothing to lose."""
        self.lost: deque[Job] | None = None
        """Unless it is None, the owner takes from it the lost jobs that are unsettled, or started and accepted."""
        self.lets_accepts_wait = False
        """The owner accepts a job after its call, and allows `QUIET_GATHER_S`. Such an accept is sent also if the lock is lost."""
        self.topics: frozenset[str] = frozenset()
        self.due_at: dict[TopicIdPartition, float] = {}
        self._due: dict[TopicIdPartition, dict[Job, None]] = {}
        """The verdicts of these jobs are to be sent, at the time in `due_at`."""
        self._locked: dict[tuple[TopicIdPartition, int], Job] = {}
        """It has each job until the leader has confirmed a final verdict."""
        self._fresh: deque[Job] = deque()
        """The owner has not taken these yet, nor the `_suspects`."""
        self._suspects: deque[Job] = deque()
        self._taken: set[Job] = set()
        """The owner has taken these, and has not settled them."""
        self._last_suspect: Job | None = None
        self._is_owner_away = False
        self._sent_s = -inf
        """Verdicts have last gone at this time."""
        self._urgent_gathers_until_s = 0.0

    # The owner

    def subscribe(self, topics: frozenset[str], now_s: float) -> None:
        """The verdicts of topics that are left out go at once, because the owner may be draining."""
        self.topics = topics
        self.due_at |= {source: now_s for source in self.due_at if source.topic not in topics}
        self._release([job for job in (*self._fresh, *self._suspects) if job.source.topic not in topics], now_s)

    def take(self) -> Job | None:
        """Return the next job, unless the owner has `prefetch` of them."""
        self._is_owner_away = False
        if len(self._taken) >= self.prefetch:
            return None
        if self._suspects and self._last_suspect not in self._taken:
            job = self._last_suspect = self._suspects.popleft()
            if self.repeats_crashes and job.ending == Ending.CRASHED:
                job.repeats_attempt = True
                job.delivery = max(job.delivery - 1, 1)
        elif self._fresh:
            job = self._fresh.popleft()
        else:
            return None
        self._taken.add(job)
        return job

    def begin(self, job: Job, now_s: float) -> None:
        if job.verdict == Verdict.RENEW:
            job.verdict = Verdict.BEGIN
        self._send(job, now_s)

    def set_aside(self, job: Job) -> None:
        self._taken.discard(job)

    def is_suspect(self, job: Job) -> bool:
        if self.repeats_crashes and job.ending == Ending.INTERRUPTED:
            return False
        return job.needs_begin and (job.ending == Ending.CRASHED or job.delivery >= self.suspect_delivery)

    def settle(self, job: Job, verdict: Verdict, now_s: float) -> bool:
        """Free the job's place, with a final verdict or START. Returns whether a request is due earlier than before."""
        at_s = max(now_s, self._gathers_until_s(job, verdict))
        was_due = self.due_at.get(job.source, inf) <= at_s
        was_half_empty = self.is_half_empty
        was_full = self.room <= 0
        self._taken.discard(job)
        job.verdict = verdict
        job.is_started |= verdict == Verdict.START
        if job.is_lost and not job.is_cancelled and verdict == Verdict.ACCEPT and (self.lets_accepts_wait or job.is_started):
            self._hold_again(job)
        self._send(job, at_s)
        needs_own_fetch = was_full and not self.is_soon(self.due_at.get(job.source, inf), now_s)
        return not was_due or needs_own_fetch or (self.is_half_empty and not was_half_empty)

    def _hold_again(self, job: Job) -> None:
        """Let the leader hear that a call has returned. Its job may have come back meanwhile, and needs no further verdict."""
        key = job.source, job.record.offset
        again = self._locked.get(key)
        if again is not None:
            self.lose(again)
        job.is_repeated = True  # its loss was reported
        self._locked[key] = job

    def _gathers_until_s(self, job: Job, verdict: Verdict) -> float:
        if job.ending >= Ending.INTERRUPTED:
            return -inf  # the next call may crash, which would count for this one, too
        if job.is_urgent:
            return self._urgent_gathers_until_s
        is_draining = job.source.topic not in self.topics
        may_wait = self.lets_accepts_wait and job.is_quiet and verdict == Verdict.ACCEPT and not is_draining
        return self._sent_s + (QUIET_GATHER_S if may_wait else GATHER_S)

    def fail(self, job: Job, reason: str, now_s: float) -> None:
        """Let the job's ACCEPT report a failure. If that is given already, a late one follows it, or takes its place."""
        if job.verdict.keeps_lock:
            job.reason = reason
        elif job.verdict == Verdict.ACCEPT:
            key = job.source, job.record.offset
            self.forget(job)
            late = Job(
                job.source, job.record, job.delivery, job.arrived_s, Verdict.ACCEPT, reason=reason, leader_epoch=job.leader_epoch, is_late=True
            )
            self._locked.setdefault(key, late)
            self._send(late, max(now_s, self._gathers_until_s(late, Verdict.ACCEPT)))

    @property
    def taken_count(self) -> int:
        return len(self._taken)

    @property
    def is_owner_away(self) -> bool:
        """It has left jobs waiting, and has not called `take` since."""
        return self._is_owner_away

    @property
    def has_waiting(self) -> bool:
        return bool(self._fresh or self._suspects)

    # The leaders

    @property
    def room(self) -> int:
        """How many records may be fetched."""
        if self._is_owner_away:
            return 0
        return self.prefetch - len(self._taken) - len(self._fresh)

    @property
    def is_half_empty(self) -> bool:
        """From then on, a fetch does not wait for further acknowledgements."""
        return 2 * self.room >= self.prefetch

    @property
    def is_empty(self) -> bool:
        return not self._locked

    def sources(self) -> set[TopicIdPartition]:
        return {source for source, _ in self._locked}

    def is_finished(self, now_s: float) -> bool:
        """Whether the owner is closing, and its verdicts are confirmed or their time is over."""
        if self.close_at_s is None:
            return False
        return now_s >= self.close_at_s or all(job.verdict.keeps_lock for job in self._locked.values())

    def with_pending_verdicts(self) -> list[Job]:
        return [job for job in self._locked.values() if not job.verdict.keeps_lock]

    def is_due(self, job: Job) -> bool:
        return job in self._due.get(job.source, ())

    def add(self, job: Job, now_s: float) -> None:
        """A record has arrived. If it is here already, its lock was lost and has come back."""
        key = job.source, job.record.offset
        known = self._locked.get(key)
        if known is not None and _is_another_record(known, job):
            self.lose(known)
            known = None
        if known is not None and known.verdict != Verdict.RELEASE:
            self._send(known, now_s)
            return
        if known is not None:
            self.forget(known)
        self._locked[key] = job
        if job.is_urgent:
            self._urgent_gathers_until_s = 0.0
        is_suspect = self.is_suspect(job)
        if job.verdict.keeps_lock and job.source.topic not in self.topics:
            job.give_back()
        elif is_suspect and job.verdict.keeps_lock and len(self._suspects) >= SUSPECTS_MAX:
            job.give_back(SUSPECT_DELAY_MS)
        if not job.verdict.keeps_lock:
            self._send(job, now_s)
        elif is_suspect:
            self._suspects.append(job)
        else:
            self._fresh.append(job)

    def next_due_s(self, sources: Collection[TopicIdPartition]) -> float:
        return min((at_s for source, at_s in self.due_at.items() if source in sources), default=inf)

    def is_soon(self, due_s: float, now_s: float) -> bool:
        """Whether a fetch may wait for verdicts that are due at this time."""
        return due_s <= now_s + GATHER_S

    def pop_due(self, sources: Collection[TopicIdPartition], now_s: float) -> list[Job]:
        self._sent_s = now_s
        self._urgent_gathers_until_s = now_s + URGENT_GATHER_S
        jobs: list[Job] = []
        for source in [one for one in self._due if one in sources]:
            jobs += self._due.pop(source)
            del self.due_at[source]
        for job in jobs:
            if job.verdict is Verdict.START:
                job.is_start_sent = True
        return jobs

    def renew(self, now_s: float) -> None:
        """Make all locks due, and give back the jobs that have waited too long."""
        if self._last_suspect in self._taken:
            self._release([job for job in self._suspects if now_s - job.arrived_s >= SURPLUS_S], now_s, SUSPECT_DELAY_MS)
        surplus = [job for job in (*self._fresh, *self._suspects) if now_s - job.arrived_s >= SURPLUS_S]
        if surplus:
            self._is_owner_away = True
            self._release(surplus, now_s)
        for job in self._locked.values():
            if job.verdict.keeps_lock:
                self._send(job, now_s)

    def release_untaken(self, sources: Collection[TopicIdPartition], now_s: float) -> None:
        """Give back the jobs of these partitions that the owner has not taken."""
        if sources:
            self._release([job for job in (*self._fresh, *self._suspects) if job.source in sources], now_s)

    def repeat(self, jobs: Iterable[Job], now_s: float) -> None:
        """Their verdicts may or may not have arrived."""
        for job in jobs:
            may_count_twice = job.verdict == Verdict.RELEASE and job.ending != Ending.UNKNOWN and not self.is_due(job)
            job.is_postponed |= may_count_twice
            job.is_repeated = not job.verdict.keeps_lock
            self._send(job, now_s)

    def repeat_all(self, sources: Collection[TopicIdPartition], now_s: float) -> None:
        self.repeat([job for job in self._locked.values() if job.source in sources], now_s)

    def note_outage(self, sources: Collection[TopicIdPartition]) -> None:
        for job in self._locked.values():
            if job.source in sources:
                job.is_unconfirmed = True

    def doubt(self, jobs: Iterable[Job], now_s: float) -> None:
        """One of them has lost its lock, and the leader has refused them all."""
        for job in jobs:
            job.is_doubtful = True
            self._send(job, now_s)

    def lose(self, job: Job, is_cancelled: bool = False) -> bool:
        """The member no longer holds it. Returns whether that is news, and the owner has had the job."""
        if not self._holds(job):
            return False
        self.forget(job)
        job.is_cancelled = is_cancelled
        job.is_lost = True
        concerns_owner = job.verdict == Verdict.ACCEPT if job.is_started else job.verdict.keeps_lock
        if self.lost is not None and concerns_owner:
            self.lost.append(job)
        for waiting in (self._fresh, self._suspects):
            if job in waiting:
                waiting.remove(job)
                return False
        return job.verdict != Verdict.RELEASE and not job.is_repeated and not job.is_late

    def lose_all(self, source: TopicIdPartition) -> None:
        for job in [one for one in self._locked.values() if one.source == source]:
            self.lose(job)

    def forget(self, job: Job) -> None:
        """Its leader needs to hear no more of it."""
        if self._holds(job):
            del self._locked[job.source, job.record.offset]
        due = self._due.get(job.source)
        if due is not None:
            due.pop(job, None)
            if not due:
                del self._due[job.source], self.due_at[job.source]

    def _holds(self, job: Job) -> bool:
        return self._locked.get((job.source, job.record.offset)) is job

    def _release(self, jobs: list[Job], now_s: float, delay_ms: int = 0) -> None:
        for job in jobs:
            job.give_back(delay_ms)
            self._send(job, now_s)
        self._fresh = deque(job for job in self._fresh if job.verdict.keeps_lock)
        self._suspects = deque(job for job in self._suspects if job.verdict.keeps_lock)

    def _send(self, job: Job, at_s: float) -> None:
        if self._holds(job):
            self._due.setdefault(job.source, {})[job] = None
            self.due_at[job.source] = min(at_s, self.due_at.get(job.source, inf))


def _is_another_record(known: Job, job: Job) -> bool:
    """Return whether a restored cluster has given the offset of `known` to a new record."""
    return job.leader_epoch > known.leader_epoch and job.record != known.record
