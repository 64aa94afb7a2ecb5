"""Takes part in a share group for workers that prefetch, and whose jobs can take hours (docs/adr/0112).

The thread of a `ShareLoop` renews the locks, also under gevent, so they last while a job blocks everything else.
Any thread may call the methods.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any
from uuid import uuid4

from chronik._clock import monotonic
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.retries import Backoff
from chronik._kafka.client.sharing.holdings import Holdings, Job
from chronik._kafka.client.sharing.loop import Registration, Shared, native
from chronik._kafka.client.sharing.membership import Prepare
from chronik._kafka.client.sharing.pump import SharePump
from chronik._kafka.client.sharing.task_names import TaskNames
from chronik._kafka.sharing import DELAY_MS_MAX, CallRules, Verdict, shortened

ERROR_GAP_S = 6.0
"""The consumer tries again much sooner. So an error that is not repeated in this time has ended."""
BEGIN_S = 1.0
CLOSE_S = 10.0
"""`close` tries for so long to deliver the last verdicts."""


class ShareConsumer:
    """A share consumer is a member of a share group. It hands out jobs, and keeps their locks until they are settled.

    `on_jobs` is called on any thread when `take` may have a job. `client` is only a pattern for the clients of the loop.
    `member` must be a unique id.

    The lock is reentrant, because a signal handler may stop the consumer. Nobody waits for anything while holding it.
    """

    def __init__(
        self, client: Client, group: str, prepare: Prepare, on_jobs: Callable[[], None], log: logging.Logger, member: str | None = None
    ) -> None:
        self.errors = Backoff(ERROR_GAP_S)
        """It tries again after these."""
        self.member = member or str(uuid4())
        self._on_jobs = on_jobs
        self._holdings = Holdings()
        self._task_names = TaskNames()
        self._lock = native("RLock")()
        self.failure: ConnectionError | None = None
        """Its pump has crashed with it."""
        self._awaited: dict[Job, Any] = {}  # a native lock for each caller of `begin`
        self._running = native("allocate_lock")()
        self._running.acquire()

        def make_pump(shared: Shared) -> SharePump:
            return SharePump(
                shared, group, self.member, prepare, self._holdings, self._lock, self._registration, on_jobs, self._notice_sent, log, self.errors
            )

        self._registration = Registration(make_pump, self._notice_end)
        self._registration.join(client)

    def subscribe(self, topics: Iterable[str]) -> None:
        """Jobs that were taken stay locked, also if their topic is left out."""
        with self._lock:
            self._holdings.subscribe(frozenset(topics), monotonic())
        self._registration.set()

    def limit(self, prefetch: int) -> None:
        """Hold at most so many jobs that are not settled."""
        if prefetch == self._holdings.prefetch:
            return
        with self._lock:
            self._holdings.prefetch = prefetch
        self._registration.set()
        self._maybe_offer()

    def count_calls(self, last_attempt: int, timeout_ms: int, are_reported: bool = False) -> None:
        """Before `subscribe`: ask the leaders to count only the calls that fail or crash. The owner must then give jobs up itself.

        With `are_reported`, the owner sets `Job.has_begun` at each call.
        """
        with self._lock:
            self._holdings.calls = CallRules(True, timeout_ms, are_reported)
            self._holdings.suspect_delivery = last_attempt

    def let_accepts_wait(self) -> None:
        """Let an accept that nobody waits for gather with others for `QUIET_GATHER_S`. A crash in that time repeats its job."""
        with self._lock:
            self._holdings.lets_accepts_wait = True

    def repeat_crashes(self) -> None:
        """Let a job that has crashed repeat that attempt. The owner must run it alone."""
        with self._lock:
            self._holdings.repeats_crashes = True

    def report_losses(self) -> None:
        """Keep the lost jobs for `take_lost`, and call `on_jobs` for them."""
        self._holdings.lost = deque()

    def take_lost(self) -> Job | None:
        """Return a lost job. It is either unsettled, and the owner may never have taken it, or started, and its accept was refused."""
        lost = self._holdings.lost
        return lost.popleft() if lost else None

    def is_suspect(self, job: Job) -> bool:
        """Whether it may have crashed its process, and must not run beside another such job."""
        return self._holdings.is_suspect(job)

    def set_aside(self, job: Job, counts: bool) -> None:
        """Keep the lock of a job that was taken, but give its place to another. With `counts`, a loss of the lock is a failure of the job."""
        with self._lock:
            self._holdings.set_aside(job)
            if counts:
                self._holdings.begin(job, monotonic())
        self._registration.set()
        self._maybe_offer()

    @property
    def taken_count(self) -> int:
        return self._holdings.taken_count

    def take(self) -> Job | None:
        """Does not wait. Raises `failure`, if there is one."""
        if self.failure is not None:
            raise self.failure
        with self._lock:
            was_away = self._holdings.is_owner_away
            job = self._holdings.take()
        if was_away:
            self._registration.set()
        return job

    def begin(self, job: Job) -> None:
        """Count this delivery as an attempt. Waits up to `BEGIN_S` until the request is sent, because the job may kill the process at once."""
        if not job.needs_begin:
            return
        sent = native("allocate_lock")()
        sent.acquire()
        with self._lock:
            self._holdings.begin(job, monotonic())
            if not self._holdings.is_due(job):
                return
            self._awaited[job] = sent
        self._registration.set()
        sent.acquire(timeout=BEGIN_S)
        with self._lock:
            self._awaited.pop(job, None)

    def start(self, job: Job) -> None:
        """Give the job's place to another, and keep its lock until it is settled. It is never delivered again. This needs `Job.may_start`."""
        with self._lock:
            is_news = self._holdings.settle(job, Verdict.START, monotonic())
        if is_news:
            self._registration.set()
        self._maybe_offer()

    def settle(self, job: Job, verdict: Verdict, *, reason: str | None = None, delay_ms: int | None = None, counts: bool = True) -> None:
        """Accept, release or reject a job. The leader hears of it soon after.

        `reason` becomes the message of the dead letter, if this verdict makes one. With RELEASE, `delay_ms` replaces the group's backoff, up to
        a year, and without `counts` the delivery has not failed (before 0.6.0, a first one has).
        Brokers before 0.5.0 ignore all three.
        """
        job.is_postponed = not counts or (job.repeats_attempt and verdict == Verdict.RELEASE)
        if reason:
            job.reason = shortened(reason)
        if delay_ms is not None:
            job.delay_ms = min(max(delay_ms, 0), DELAY_MS_MAX)
        with self._lock:
            is_news = self._holdings.settle(job, verdict, monotonic())
        if is_news:
            self._registration.set()
        self._maybe_offer()

    def fail(self, job: Job, reason: str) -> None:
        """Report that a job has ended with a failure, before or after it is accepted. Call it once. Brokers before 0.7.0 ignore it."""
        with self._lock:
            self._holdings.fail(job, shortened(reason), monotonic())
        self._registration.set()

    def name_task(self, job: Job, task: str, has_failed: bool) -> None:
        """Before the final verdict: say which task has succeeded or failed. A caller that names failures must name successes, too."""
        with self._lock:
            self._task_names.note(job, task, has_failed, monotonic())

    def close(self) -> None:
        """Deliver the verdicts, give back all other jobs, and leave the group."""
        with self._lock:
            self._holdings.subscribe(frozenset(), monotonic())
            self._holdings.close_at_s = monotonic() + CLOSE_S
        self._registration.set()
        self._running.acquire(timeout=2 * CLOSE_S)

    def with_pending_verdicts(self) -> list[Job]:
        """Return the jobs whose final verdict no leader has confirmed."""
        with self._lock:
            return self._holdings.with_pending_verdicts()

    def _maybe_offer(self) -> None:
        if self._holdings.has_waiting:
            self._on_jobs()

    # The thread

    def _notice_end(self, error: Exception | None) -> None:
        if error is not None:
            failure = ConnectionError(f"the share consumer has failed: {error!r}")
            failure.__cause__ = error
            self.failure = failure
            with suppress(Exception):  # it may be the cause, which `take` raises
                self._on_jobs()
        self._running.release()

    def _notice_sent(self) -> None:
        if self._awaited:
            with self._lock:
                for job in [one for one in self._awaited if not self._holdings.is_due(one)]:
                    self._awaited.pop(job).release()
