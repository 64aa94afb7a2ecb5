"""The relay: waits for the lease, and then runs rounds for each topic that has rows, until it is stopped. No topic waits for another."""

from __future__ import annotations

import logging
import os
import secrets
import socket
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from math import inf

from chronik._clock import monotonic
from chronik._kafka.client.errors import ClientError, RefusedError
from chronik._kafka.client.retries import Backoff, is_retriable
from chronik._kafka.errors import ErrorCode
from chronik._topics.errors import TopicError, explained
from chronik._topics.link import Destination, Link, link_to
from chronik._topics.outbox.database import Database, DatabaseError, open_database
from chronik._topics.outbox.home import Home, HomeGuard, WrongClusterError, check_home
from chronik._topics.outbox.inspection import OUTDATED, check_rights, inspect_for_relay, is_outdated
from chronik._topics.outbox.lease import RENEWAL_S, Lease, LeaseLostError
from chronik._topics.outbox.pruning import Pruner, pruning
from chronik._topics.outbox.rounds import TopicRelay
from chronik._topics.outbox.store import Store, UnchangedRowError

log = logging.getLogger("chronik")

CLUSTER = Destination(None, None, timeout_s=15)
THREADS = 8
POLL_S_MIN = 0.005
POLL_S_MAX = 0.05
STANDBY_S = 0.5
OFFER_S = 15.0
INSPECTION_S = 5.0


class Relay:
    """Moves outbox rows to their topics while it holds the lease.

    `run` blocks, and any thread may call `stop`.
    """

    def __init__(self, url: str) -> None:
        self.url = url
        self.problem: str | None = "the relay has not begun yet"
        """Why it cannot send some rows, or cannot stand by. Any thread may read it."""
        self._link = link_to(CLUSTER)
        self._name = f"{socket.gethostname()}:{os.getpid()}:{secrets.token_hex(2)}"
        self._stopping = threading.Event()
        self._has_begun = False

    def run(self) -> None:
        """Waits through outages. Raises TopicError if the database or the cluster refuses it at the start."""
        home = self._reach_cluster()
        backoff = Backoff()
        while not self._stopping.is_set():
            try:
                with open_database(self.url) as database:
                    self._inspect(database, home)
                    self._serve(database)
            except DatabaseError as error:
                if error.is_final and not self._has_begun:
                    raise
                self._note_problem(str(error))
                pause_s = backoff.fail(error, monotonic())
                if backoff.take_warning():
                    log.warning("Outbox: %s. The relay keeps trying", error)
                self._stopping.wait(max(pause_s, 2 * STANDBY_S))  # another relay gets its chance first

    def stop(self) -> None:
        """The rounds that have begun are finished."""
        self._stopping.set()

    def _note_problem(self, reason: str | None) -> None:
        self.problem = None if reason is None else f"the relay fails: {reason}"

    def _reach_cluster(self) -> Home | None:
        """A relay that stands by would not notice a wrong password or cluster until it is needed. None: the cluster is away."""
        try:
            with self._link.client() as client:
                client.metadata([])
                return Home.of(self._link, client)
        except ClientError as error:
            if not is_retriable(error):
                raise TopicError(explained(error)) from None
            log.warning("Outbox: %s. The relay keeps trying", explained(error))
            return None

    def _inspect(self, database: Database, home: Home | None) -> None:
        """It runs before the first write, which would already harm a logical replica."""
        check_rights(database)
        inspect_for_relay(database)
        if self._has_begun:
            return
        if home is not None:
            check_home(database, home)
        if is_outdated(database):
            log.warning("Outbox: %s", OUTDATED)

    def _serve(self, database: Database) -> None:
        while not self._stopping.is_set():
            lease = Lease(database, self._name)
            if not self._wait_for(lease):
                return
            log.info("Outbox: relaying to %s", self._link.name)
            try:
                with pruning(self.url, self._link) as pruner:
                    _LeaseTerm(database, lease, self._link, pruner, self._note_problem).run(self._stopping)
                lease.release()
            except LeaseLostError:
                log.warning("Outbox: another relay has taken over, or a command has changed the outbox")
            except DatabaseError as error:
                with suppress(DatabaseError, LeaseLostError):
                    lease.renew(str(error), is_offered=True)
                raise

    def _wait_for(self, lease: Lease) -> bool:
        is_taken = lease.maybe_take()
        self._has_begun = True
        if not is_taken:
            log.info("Outbox: standing by, because another relay is at work")
        while not is_taken and not self._stopping.wait(STANDBY_S):
            self._note_problem(None)
            is_taken = lease.maybe_take()
        return is_taken


class _LeaseTerm:
    """The work of a relay for as long as it has the lease. The rounds run on other threads, so that the lease is renewed meanwhile."""

    def __init__(self, database: Database, lease: Lease, link: Link, pruner: Pruner, note_problem: Callable[[str | None], None]) -> None:
        self._database = database
        self._pruner = pruner
        self._note_problem = note_problem
        self._has_worked = False
        """A round has succeeded, or no row has waited. Until then, the problem of an earlier term may still last."""
        self._store = Store(database, lease)
        self._home = HomeGuard(database, lease, link)
        self._link = link
        self._clients = deque(link.client() for _ in range(THREADS))
        self._topics: dict[str, TopicRelay] = {}
        self._running: dict[str, Future[int]] = {}
        self._backoffs: dict[str, Backoff] = {}  # of the topics whose last round has failed
        self._renewed_s = -inf
        self._inspected_s = -inf
        self._doubt: str | None = None  # of the last inspection
        self._stored_s = monotonic()

    def run(self, stopping: threading.Event) -> None:
        threads = ThreadPoolExecutor(THREADS, "chronik-outbox")
        try:
            while not stopping.is_set():
                self._turn(threads, stopping)
        finally:
            threads.shutdown(cancel_futures=True)
            for client in self._clients:
                client.close()

    def _turn(self, threads: ThreadPoolExecutor, stopping: threading.Event) -> None:
        for topic in [name for name, running in self._running.items() if running.done()]:
            self._conclude(topic, self._running.pop(topic))
        self._maybe_inspect(monotonic())
        began_s = monotonic()
        waiting = self._store.waiting_topics()
        now_s = monotonic()
        self._backoffs = {topic: backoff for topic, backoff in self._backoffs.items() if topic in waiting}
        self._has_worked |= not waiting
        self._maybe_renew(now_s)
        for topic in waiting:
            is_backing_off = topic in self._backoffs and now_s < self._backoffs[topic].retry_at_s
            if topic not in self._running and not is_backing_off:
                self._running[topic] = threads.submit(self._run_round, self._relay_of(topic))
        pause_s = self._pause_s(now_s, now_s - began_s)
        if self._running:
            wait(self._running.values(), pause_s, FIRST_COMPLETED)
        else:
            stopping.wait(pause_s)

    def _maybe_inspect(self, now_s: float) -> None:
        """A policy can be added at any time."""
        if now_s - self._inspected_s < INSPECTION_S:
            return
        self._inspected_s = now_s
        doubt = inspect_for_relay(self._database)
        if doubt is not None and doubt != self._doubt:
            log.warning("Outbox: %s", doubt)
        self._doubt = doubt

    def _pause_s(self, now_s: float, query_s: float) -> float:
        """Short while rows arrive. A slow query must not keep the database busy."""
        pause_s = min(max((now_s - self._stored_s) / 50, POLL_S_MIN), POLL_S_MAX)
        return min(max(pause_s, 4 * query_s), RENEWAL_S)

    def _relay_of(self, topic: str) -> TopicRelay:
        if topic not in self._topics:
            self._topics[topic] = TopicRelay(topic, self._store, self._link.schemas)
        return self._topics[topic]

    def _run_round(self, relay: TopicRelay) -> int:
        client = self._clients.pop()
        try:
            self._home.check(client)
            return relay.run_round(client)
        finally:
            self._clients.append(client)

    def _conclude(self, topic: str, finished: Future[int]) -> None:
        try:
            if finished.result():
                self._stored_s = monotonic()
        except (ClientError, OSError, UnchangedRowError, WrongClusterError) as error:
            self._back_off(topic, error)
            return
        self._has_worked = True
        ended = self._backoffs.pop(topic, None)
        if ended is not None and ended.has_warned:
            log.info("Outbox: the rows of topic %s are sent again", topic)

    def _back_off(self, topic: str, error: Exception) -> None:
        backoff = self._backoffs.setdefault(topic, Backoff())
        backoff.fail(error, monotonic())
        if backoff.take_warning():
            log.warning("Outbox: the rows of topic %s wait: %s", topic, explained(error))

    def _maybe_renew(self, now_s: float) -> None:
        """A relay that cannot reach the cluster offers the lease to the others, whose network or password may be better."""
        if now_s - self._renewed_s < RENEWAL_S:
            return
        self._renewed_s = now_s
        reported = [explained(one.error) for one in self._backoffs.values() if one.has_warned and one.error is not None]
        lasting = [one.lasting(now_s, OFFER_S) for one in self._backoffs.values()]
        is_cut_off = any(error is not None and _may_be_own(error) for error in lasting)
        self._store.lease.renew(reported[0] if reported else self._doubt or self._pruner.problem, is_cut_off)
        if reported or self._has_worked:
            self._note_problem(reported[0] if reported else None)


def _may_be_own(error: Exception) -> bool:
    return not isinstance(error, RefusedError) or error.code == ErrorCode.SASL_AUTHENTICATION_FAILED
