"""Background work of a leading transaction coordinator: send markers, abort transactions that time out, remove unused transactional ids.

Nothing here is replicated: a new leader restarts the work of every transaction that is not complete. Loop thread only; no asyncio.

A transaction times out on the driver's clock, counted from when this leader first saw it. One that an earlier leader began also times out by its
stored start, once the clocks of a majority have passed its end. So no change of leader extends a timeout, and no single wrong clock shortens one.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import NamedTuple

from broker.coordinator.transactions.crowding import CROWDED_SHARE, IDLE_MS_MIN, making_room
from broker.coordinator.transactions.machine import TransactionMachine
from broker.coordinator.transactions.markers import MarkerJob, MarkerSender, Written
from broker.coordinator.transactions.state import DECIDED, IDLE, Producer, TopicPartition, Transaction, TransactionState
from broker.io.ages import Ages
from broker.io.clock_history import TOLERANCE_MS
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock

log = logging.getLogger("chronik_cluster")

RETRY_MS = 100
EXPIRED_AT_ONCE = 1_000


class _Open(NamedTuple):
    """An open transaction. `deadline_ms`: its timeout on the driver's clock. `inherited`: its state, if an earlier leader has begun it."""

    producer: Producer
    deadline_ms: int
    inherited: Transaction | None = None

    def is_due(self, now_ms: int, ages: Ages) -> bool:
        if self.deadline_ms <= now_ms:
            return True
        return self.inherited is not None and ages.age_ms(self.inherited.started_ms) >= self.inherited.timeout_ms + TOLERANCE_MS


class Leader:
    """One per replica of `__transaction_state`. Invariant: while this replica leads, `_open` has all transactions in ONGOING, `_jobs` those in
    DECIDED."""

    __slots__ = ("_clock", "_idle_waiters", "_jobs", "_open", "_sender", "_wall_time_ms", "_written", "machine")

    def __init__(self, clock: Clock, wall_time_ms: Callable[[], int], sender: Callable[[], MarkerSender]) -> None:
        self._clock = clock
        self._wall_time_ms = wall_time_ms
        self._sender = sender
        self._open: dict[str, _Open] = {}
        self._jobs: dict[str, MarkerJob] = {}
        self._written: dict[str, Written] = {}  # of the transactions that have no job yet
        self._idle_waiters: dict[str, list[Callable[[], None]]] = {}
        self.machine = TransactionMachine(self._changed, self._lead, self._clear)

    def _lead(self) -> None:
        """Take over the open transactions of earlier leaders."""
        self._clear()
        for transaction in self.machine.transactions.values():
            if transaction.state not in IDLE:
                self._written[transaction.transactional_id] = Written(is_inherited=True)
            if transaction.state is TransactionState.ONGOING and transaction.started_ms >= 0:
                producer = (transaction.producer_id, transaction.epoch)
                deadline_ms = self._clock.now_ms() + transaction.timeout_ms
                self._open[transaction.transactional_id] = _Open(producer, deadline_ms, transaction)

    def _clear(self) -> None:
        """Reset at the start and the end of leadership."""
        self._open.clear()
        self._written.clear()
        for job in self._jobs.values():
            job.cancelled = True
        self._jobs.clear()
        waiters, self._idle_waiters = self._idle_waiters, {}
        for waiting in waiters.values():
            _call_all(waiting)

    def _changed(self, transaction: Transaction) -> None:
        """React to a transaction that changed while this replica leads."""
        name, state = transaction.transactional_id, transaction.state
        if state is not TransactionState.ONGOING:
            self._open.pop(name, None)
        elif name not in self._open or self._open[name].producer != (transaction.producer_id, transaction.epoch):
            deadline_ms = self._clock.now_ms() + transaction.timeout_ms
            self._open[name] = _Open((transaction.producer_id, transaction.epoch), deadline_ms)
        if state in DECIDED and name not in self._jobs:
            written = self._written.pop(name, None) or Written()
            job = self._jobs[name] = MarkerJob(transaction, written, self.machine.term, partial(self._markers_committed, transaction))
            self._sender().begin(job)
        elif state in IDLE:
            self._jobs.pop(name, None)
            _call_all(self._idle_waiters.pop(name, []))

    def note_verified(self, transactional_id: str, partition: TopicPartition, topic_id: bytes) -> None:
        """Remember which topic of this name may get records of the transaction."""
        self._written.setdefault(transactional_id, Written()).topic_ids.setdefault(partition, set()).add(topic_id)

    def _markers_committed(self, transaction: Transaction) -> None:
        """Run the waiting requests first, because the completion can share the entry of one of them."""
        name = transaction.transactional_id
        self.machine.markers_committed(name, self._wall_time_ms())
        _call_all(self._idle_waiters.pop(name, []))
        self._complete(transaction)

    def _complete(self, transaction: Transaction) -> None:
        """Write that the transaction is complete, after all partitions have their markers."""
        name = transaction.transactional_id
        machine = self.machine

        def failed(error: KafkaError) -> None:
            if error.code not in (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS) or machine.shard.leading:
                self._clock.call_later(RETRY_MS, again)

        def again() -> None:
            job = self._jobs.get(name)
            if job is not None and job.transaction is transaction:
                self._complete(transaction)

        machine.shard.submit(name, partial(machine.complete, name), lambda done: None, failed)

    def committing(self) -> tuple[int, ...]:
        """The producers whose commits are decided, but not complete."""
        decided = (job.transaction for job in self._jobs.values())
        return tuple(sorted(one.producer_id for one in decided if one.state is TransactionState.PREPARE_COMMIT))

    def unfinished(self) -> list[Transaction]:
        """Return the transactions that are open, or lack markers."""
        return [self.machine.transactions[name] for name in (*self._open, *self._jobs)]

    def when_idle(self, transactional_id: str, limit_ms: int, then: Callable[[], None]) -> None:
        """Call `then` once: when the transaction's markers are committed, when leadership is lost, or after `limit_ms`."""
        waiting = self._idle_waiters.setdefault(transactional_id, [])
        waiting.append(then)

        def time_limit() -> None:
            if then in waiting:
                waiting.remove(then)
                then()

        self._clock.call_later(limit_ms, time_limit)

    def take_timed_out(self, ages: Ages) -> Iterator[Transaction]:
        """The transactions that exceed their producer's transaction.timeout.ms, to be aborted. One that stays open is returned again later.

        The result may be read in several turns of the event loop.
        """
        now_ms = self._clock.now_ms()
        for name, opened in [(name, opened) for name, opened in self._open.items() if opened.is_due(now_ms, ages)]:
            if self._open.get(name) is opened:
                self._open[name] = _Open(opened.producer, self._clock.now_ms() + 10 * RETRY_MS)
                log.info("%.200s: aborting the transaction of producer %d epoch %d: it exceeded transaction.timeout.ms", name, *opened.producer)
                yield self.machine.transactions[name]

    def expire(self, ages: Ages, expiration_ms: int) -> None:
        """Delete transactional ids that were unused for longer than `expiration_ms` (transactional.id.expiration.ms)."""
        transactions = self.machine.transactions.values()
        self._expire_next([one for one in transactions if one.state in IDLE and ages.age_ms(one.updated_ms) > expiration_ms])

    def make_room(self, memory_bytes_max: int, ages: Ages) -> bool:
        """Remove idle ids before their time if this coordinator nearly has `memory_bytes_max`, or the most that a partition can store.

        Returns whether it has looked at its ids, which takes time.
        """
        machine = self.machine
        fullness = machine.fullness(memory_bytes_max)
        if fullness < CROWDED_SHARE:
            return False
        transactions: Collection[Transaction] = machine.transactions.values()
        if ages.stretches:
            transactions = [one._replace(updated_ms=ages.dated_ms(one.updated_ms)) for one in transactions]
        names = making_room(transactions, fullness, ages.passed_ms - IDLE_MS_MIN)
        if names:
            idle_s = ages.age_ms(machine.transactions[names[-1]].updated_ms) // 1000
            log.info("%d transactional ids such as %.200r make room for new ones; they were unused for %d s or more", len(names), names[-1], idle_s)
            self._expire_next([machine.transactions[name] for name in names])
        return True

    def _expire_next(self, idle: list[Transaction]) -> None:
        """Delete some of `idle`, and the next ones when the last of these is gone. After an error, the next `expire` finds the rest."""
        machine, chosen = self.machine, idle[-EXPIRED_AT_ONCE:]
        del idle[-EXPIRED_AT_ONCE:]

        def done(name: str, _: bool) -> None:
            if idle and name == chosen[-1].transactional_id:
                self._clock.call_soon(partial(self._expire_next, idle))

        for one in chosen:
            name = one.transactional_id
            machine.shard.submit(name, partial(machine.expire, name, one.updated_ms), partial(done, name), partial(_not_changed, name))


def _call_all(waiting: list[Callable[[], None]]) -> None:
    """Empty the list, then call its functions, so that their timers do not call them again."""
    called, waiting[:] = list(waiting), []
    for then in called:
        then()


def _not_changed(name: str, error: KafkaError) -> None:
    """Ignore the error; the next timer retries."""
    log.debug("%s: could not be changed, will be retried: %s", name, error)
