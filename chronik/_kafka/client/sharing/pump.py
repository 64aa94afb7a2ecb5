"""Does the background work of a share consumer: it fetches records, sends verdicts, renews locks, and follows the leaders.

A `ShareLoop` steps it. It touches the holdings only under their lock. No failure of a broker ends it: it reports the error and tries again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, suppress
from math import inf

from chronik._clock import monotonic
from chronik._kafka.client.errors import ClientError, RefusedError, UnreachableError
from chronik._kafka.client.retries import Backoff, is_retriable
from chronik._kafka.client.sharing.channels import DOUBT_S, Channel
from chronik._kafka.client.sharing.holdings import Holdings, Job, TopicIdPartition
from chronik._kafka.client.sharing.loop import Registration, Shared
from chronik._kafka.client.sharing.membership import Prepare, ShareMembership
from chronik._kafka.client.sharing.session import Acknowledgement, Outcome, ShareSession
from chronik._kafka.errors import ErrorCode
from chronik._kafka.sharing import CANCELLED, RECLAIM_MS, Verdict

RENEW_S = RECLAIM_MS / 4000
"""Locks are renewed far more often than they expire: a renewal also finds out that the leader has changed, in time to reclaim them."""
SILENCE_S = 30.0
"""Without a response for so long, the member gives the connection up."""
_KAFKAS_VERDICTS = {Verdict.BEGIN: Verdict.RENEW, Verdict.START: Verdict.ACCEPT}
"""These replace Chronik's own verdicts when a leader has refused one."""


class _Link:
    """A link is the member's way to one leader."""

    def __init__(self) -> None:
        self.channel: Channel | None = None
        self.backoff = Backoff()  # a connection alone is no success: a load balancer accepts it, too
        self.session: ShareSession | None = None
        self.sources: frozenset[TopicIdPartition] = frozenset()
        """The leader has these partitions of interest."""
        self.fetched: frozenset[TopicIdPartition] = frozenset()
        """These of them are subscribed."""
        self.has_fetched = False
        """A fetch has succeeded since its last error."""

    @property
    def is_well(self) -> bool:
        return self.has_fetched and self.channel is not None and not self.channel.connection.is_silent

    @property
    def is_resting(self) -> bool:
        """It only waits for a job, and its connection watches the leader."""
        is_watched = self.channel is not None and not self.channel.connection.is_silent
        return is_watched and self.session is not None and self.session.is_resting


class SharePump:
    """Sends the requests of one share consumer.

    `registration` wakes it. It calls `on_jobs` when the owner should call `take`, and `on_sent` when verdicts have been sent.
    """

    def __init__(
        self,
        shared: Shared,
        group: str,
        member: str,
        prepare: Prepare,
        holdings: Holdings,
        lock: AbstractContextManager[object],
        registration: Registration,
        on_jobs: Callable[[], None],
        on_sent: Callable[[], None],
        log: logging.Logger,
        errors: Backoff,
    ) -> None:
        self._channels = shared.channels
        self._group = group
        self._member = member
        self._holdings = holdings
        self._lock = lock
        self._registration = registration
        self._on_jobs = on_jobs
        self._on_sent = on_sent
        self._log = log
        self._errors = errors
        self._passing_error: Exception | None = None
        """It has reported this last, and that can pass without anybody's help. The owner adds errors of its own to `errors`."""
        self._membership = ShareMembership(shared, group, member, prepare, registration.set, self._report)
        self._links: dict[int, _Link] = {}
        self._planned: tuple[int, frozenset[str]] | None = None
        self._renew_at_s = 0.0
        self._knows_begin = True
        self._is_leaving = False
        self._is_resting = False
        """The last step has left it without a lock to renew and without a leader to watch."""

    def step(self, now_s: float) -> float | None:
        """Take the responses, and send what is due. Returns when to step again, or None when the member has left."""
        for link in self._links.values():
            try:
                self._receive(link)
            except (ClientError, OSError) as error:
                self._fail(link, error)
        with self._lock:
            self._is_leaving |= self._holdings.is_finished(now_s)
        if self._is_leaving:
            self._drop_links(self._links.keys())
            return None if self._membership.leave() else now_s + RENEW_S
        topics = self._holdings.topics
        if self._is_resting:
            self._renew_at_s = now_s + RENEW_S  # any lock is new
            self._check_silence(now_s)
        elif now_s >= self._renew_at_s:
            self._renew(now_s)
            self._check_silence(now_s)
        self._membership.step(topics, now_s)
        if self._planned != (self._membership.changes, topics):
            self._plan(topics, now_s)
        wake_at_s = inf
        for node, link in self._links.items():
            try:
                due_s = self._serve(node, link, now_s)
            except (ClientError, OSError) as error:
                self._fail(link, error)
                due_s = link.backoff.retry_at_s
            wake_at_s = min(wake_at_s, due_s)
        self._maybe_end_errors()
        self._is_resting = self._may_rest()
        return min(wake_at_s, self._membership.due_s, inf if self._is_resting else self._renew_at_s)

    def _may_rest(self) -> bool:
        if not self._holdings.is_empty or self._membership.replaced:
            return False
        return bool(self._links) and all(link.is_resting for link in self._links.values())

    def close(self) -> None:
        self._drop_links(self._links.keys())
        self._membership.leave()

    # Leaders

    def _renew(self, now_s: float) -> None:
        self._renew_at_s = now_s + RENEW_S
        self._planned = None  # partitions that are no longer subscribed may have no jobs left
        with self._lock:
            self._holdings.renew(now_s)
        if self._holdings.is_owner_away:
            self._on_jobs()

    def _check_silence(self, now_s: float) -> None:
        for link in self._links.values():
            if link.channel is None or link.session is None:
                continue
            connection = link.channel.connection
            silence_s = max(link.session.silence_s(now_s), connection.silence_s(now_s))
            if silence_s > SILENCE_S:
                connection.fail(UnreachableError(f"a leader of group {self._group} has not responded for {SILENCE_S:g} s"))
            elif silence_s > DOUBT_S or connection.is_silent:
                self._membership.refresh_leaders()
            if connection.is_silent:  # the timeouts of other requests are too far apart to count as one outage
                self._report(UnreachableError(f"node {connection.node}, a leader of group {self._group}, does not respond"))
                with self._lock:
                    self._holdings.note_outage(link.sources)

    def _plan(self, topics: frozenset[str], now_s: float) -> None:
        """Give each leader of a partition of interest a link."""
        membership = self._membership
        self._planned = membership.changes, topics
        with self._lock:
            self._holdings.release_untaken(membership.replaced, now_s)
            held = self._holdings.sources()
            for source in held - membership.leaders.keys():
                self._holdings.lose_all(source)  # its topic was deleted
        for source in membership.replaced - held:
            membership.forget(source)
        fetched = {source for source in membership.leaders if source.topic in topics and source.topic_id in membership.readable}
        fetched -= membership.replaced
        led: dict[int, set[TopicIdPartition]] = {}
        for source in fetched | (held & membership.leaders.keys()):
            led.setdefault(membership.leaders[source].node, set()).add(source)
        self._drop_links(self._links.keys() - led.keys())
        for node, sources in led.items():
            if node not in self._links:
                self._links[node] = _Link()
            link = self._links[node]
            with self._lock:
                self._holdings.repeat_all(sources - link.sources, now_s)
            if not sources <= link.sources:
                link.backoff.reset()  # it has won an election
            link.sources = frozenset(sources)
            link.fetched = frozenset(sources & fetched)

    def _drop_links(self, nodes: Iterable[int]) -> None:
        """Their connections may stay open for other members, so only the end of the session gives the locks back."""
        for node in list(nodes):
            link = self._links.pop(node)
            if link.session is not None:
                with suppress(ClientError, OSError):
                    link.session.end()
            self._disconnect(link)

    def _disconnect(self, link: _Link) -> None:
        if link.channel is not None:
            link.channel.close()
        link.channel = None
        link.session = None

    def _fail(self, link: _Link, error: Exception) -> None:
        if link.session is not None and link.backoff.error is None:
            self._log.info("The connection to a leader of group %s is lost: %s", self._group, error)
        self._disconnect(link)
        with self._lock:
            self._holdings.note_outage(link.sources)
        self._back_off(link, error)

    # Requests

    def _serve(self, node: int, link: _Link, now_s: float) -> float:
        """Connect, or send the requests that are due. Returns when to look again."""
        if now_s < link.backoff.retry_at_s:
            return link.backoff.retry_at_s
        if link.channel is None:
            link.channel = self._channels.open(node, self._registration.mark)
        if not link.channel.is_ready:
            return inf
        if link.session is None:
            link.session = ShareSession(link.channel, self._group, self._member, self._holdings.calls)
            with self._lock:
                self._holdings.repeat_all(link.sources, now_s)
        if link.session.is_resting:
            link.session.maybe_end_rest(link.fetched, self._holdings.room)
        due_s = self._send_due(link, link.session, now_s)
        fetch_at_s = link.session.fetch_at_s
        return min(due_s, fetch_at_s) if now_s < fetch_at_s else due_s

    def _send_due(self, link: _Link, session: ShareSession, now_s: float) -> float:
        """A fetch waits for verdicts that are due soon, unless the jobs run low or it has waited already."""
        with self._lock:
            asked = self._portion(link, session) if now_s >= session.fetch_at_s else 0
            due_s = self._holdings.next_due_s(link.sources)
            has_verdicts = self._holdings.is_soon(due_s, now_s)
            are_verdicts_due = now_s >= due_s
            has_waited = session.fetch_at_s > 0
            is_fetch_due = asked and (not has_verdicts or has_waited or self._holdings.is_half_empty)
            if not is_fetch_due and not are_verdicts_due:
                return due_s
            due = self._holdings.pop_due(link.sources, now_s) if are_verdicts_due else []
            acks = [(job, self._verdict(job)) for job in due]
        self._send(link, session, asked, acks)
        if not acks:
            return due_s
        self._on_sent()
        return self._renew_at_s

    def _send(self, link: _Link, session: ShareSession, asked: int, acks: list[Acknowledgement]) -> None:
        """The verdict of a job whose lock may be lost goes alone, so that its refusal fails no other."""
        together = []
        for job, verdict in acks:
            if job.is_doubtful:
                session.acknowledge([(job, verdict)])
            else:
                together.append((job, verdict))
        fit_into_fetch = asked and all(job.source in link.fetched and not verdict.is_renewal for job, verdict in together)
        if together and not fit_into_fetch:
            session.acknowledge(together)
            together = []
        if asked:
            session.fetch(link.fetched, asked, together, may_rest=session.is_idle and self._holdings.is_empty)

    def _verdict(self, job: Job) -> Verdict:
        return job.verdict if self._knows_begin else _KAFKAS_VERDICTS.get(job.verdict, job.verdict)

    def _portion(self, link: _Link, session: ShareSession) -> int:
        """Return how many records to ask for. Leaders that have records share the room, and the others are asked for one."""
        room = self._holdings.room
        if room <= 0 or session.is_fetching or not link.fetched:
            return 0
        if len(self._links) == 1:
            return room
        if session.is_idle:
            return 1
        busy = sum(one.session is not None and not one.session.is_idle for one in self._links.values())
        return max(room // busy, 1)

    # Responses

    def _receive(self, link: _Link) -> None:
        channel = link.channel
        session = link.session
        if channel is None:
            return
        while session is not None and channel.responses:
            was_fetching = session.is_fetching
            answer = session.receive(*channel.responses.popleft())
            now_s = monotonic()
            has_fetched = was_fetching and not session.is_fetching and not answer.problems
            has_acknowledged = any(outcome.error is None for outcome in answer.outcomes)
            if answer.jobs or has_fetched or has_acknowledged:
                link.backoff.reset()
            link.has_fetched |= has_fetched
            for outcome in answer.outcomes:
                self._conclude(link, outcome, now_s)
            for problem in answer.problems:
                self._back_off(link, problem)
            if answer.jobs:
                with self._lock:
                    for job in answer.jobs:
                        self._holdings.add(job, now_s)
                self._on_jobs()
        if channel.error is not None:
            self._fail(link, channel.error)

    def _conclude(self, link: _Link, outcome: Outcome, now_s: float) -> None:
        acks, error = outcome
        if error is None:
            self._confirm(acks)
            return
        jobs = [job for job, _ in acks]
        is_gone = error.code in (ErrorCode.INVALID_RECORD_STATE, ErrorCode.UNKNOWN_TOPIC_ID)
        if is_gone and len(jobs) > 1:
            with self._lock:
                self._holdings.doubt(jobs, now_s)
        elif is_gone:
            is_cancelled = error.message == CANCELLED
            job, refused = acks[0]
            with self._lock:
                has_returned_since = refused.keeps_lock and job.verdict == Verdict.ACCEPT
                if has_returned_since and not is_cancelled:
                    return  # the leader must still hear the accept
                was_taken = self._holdings.lose(job, is_cancelled)
            if self._holdings.lost:
                self._on_jobs()
            if was_taken and not is_cancelled:
                self._log.warning("A lock was lost. Unless the job was cancelled, another worker may get it: %s", error)
        else:
            if error.code == ErrorCode.INVALID_REQUEST:
                self._knows_begin = False  # the leader runs 0.3.0
            with self._lock:
                self._holdings.repeat(jobs, now_s)
                self._holdings.note_outage({jobs[0].source})
            self._back_off(link, error)

    def _confirm(self, acks: list[Acknowledgement]) -> None:
        with self._lock:
            for job, verdict in acks:
                job.is_doubtful = False
                job.is_unconfirmed = False
                if not verdict.keeps_lock:
                    self._holdings.forget(job)

    def _back_off(self, link: _Link, error: Exception) -> None:
        link.backoff.fail(error, monotonic())
        link.has_fetched = False
        self._membership.refresh_leaders()
        self._report(error)

    def _report(self, error: Exception) -> None:
        self._errors.fail(error, monotonic())
        self._passing_error = error if is_retriable(error) else None
        level = logging.WARNING if self._errors.take_warning() else logging.DEBUG
        self._log.log(level, "%s%s. Trying again", str(error).rstrip("."), _remedy(error))

    def _maybe_end_errors(self) -> None:
        """Without this, two changes of a leader that are five seconds apart would count as one outage."""
        if self._passing_error is None or self._passing_error is not self._errors.error:
            return
        are_leaders_well = bool(self._links) and all(link.is_well for link in self._links.values())
        if are_leaders_well and not self._membership.is_failing:
            self._errors.end_streak()


def _remedy(error: Exception) -> str:
    """Return advice about what only an operator or a programmer can change."""
    code = error.code if isinstance(error, RefusedError) else None
    if code == ErrorCode.GROUP_ID_NOT_FOUND:
        return ". If a group of another kind has this name, choose another name"
    if code == ErrorCode.SASL_AUTHENTICATION_FAILED:
        return ". Check the password, and that `chronik user list` has the user"
    return ""
