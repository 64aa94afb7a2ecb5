"""Ties the transaction of `is_new` to the attempt of a handler, so that an id is committed only with its effects (docs/adr/0142).

An id that stays in an open transaction would be taken for a repeat by the retry, or be committed by the next job on that connection.
So the end of an attempt rolls such a transaction back. If the handler has returned, the attempt then fails.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import count
from typing import Any, NamedTuple

from chronik._topics.errors import TopicError
from chronik._topics.outbox.claims import Claim, LoopWaiter, Steps, Waiter, current_task, run_now, take_turn
from chronik._topics.outbox.cursors import Rows
from chronik._topics.outbox.handled import Entry
from chronik._topics.outbox.transactions.base import State
from chronik._topics.outbox.transactions.choosing import transaction_for
from chronik._topics.outbox.using import Query, aquery_in_transaction, is_django, query_in_transaction

log = logging.getLogger("chronik")
Delivery = tuple[object, ...]
"""The fields of a `Record` that tell its attempt from all others."""

END_S = 5.0
"""On the event loop, the end of an attempt waits so long for a database that hangs. Its rollback then goes on alone."""
_NOT_COMMITTED = (
    "the handler has returned without committing the transaction of is_new; commit before it returns, or roll back if the value needs no effect. "
    "To go on after an error of the database, catch it outside a savepoint"
)

_in_test = ContextVar("in_test", default=False)
_marks = count()
_running: dict[Delivery, Attempt] = {}
"""A context variable would not reach the threads that a handler starts."""
_endings: set[asyncio.Task[bool]] = set()
"""The event loop does not keep its tasks alive."""


@contextmanager
def in_test() -> Iterator[None]:
    """For the workers that start inside it, a transaction may belong to the test, which never commits it."""
    token = _in_test.set(True)
    try:
        yield
    finally:
        _in_test.reset(token)


class Attempt:
    """One call of a handler with its hooks. The worker makes it before the call, and ends it afterwards. Only the first end acts."""

    __slots__ = ("_claims", "_delivery", "_in_test", "_mark")

    def __init__(self, delivery: Delivery) -> None:
        self._claims: list[Claim] = []
        self._delivery = delivery
        self._in_test = _in_test.get()
        self._mark = next(_marks)
        _running[self._delivery] = self

    async def store(self, using: object, entry: Entry, run: Callable[[Query], Steps[Rows]], waiter: Waiter) -> bool:
        """Return whether the id is new."""
        entry = entry._replace(mark=str(self._mark))
        transaction = transaction_for(using, entry)
        if transaction is None:
            return _is_new(await run(entry.upsert))
        claim = await take_turn(transaction, self._claims, waiter)
        try:
            rows = await run(entry.upsert)
        finally:
            claim.transaction.watch()
            claim.is_storing = False
        claim.transaction.database_file = rows[0][1]
        if _is_new(rows):
            claim.is_new = True
            self._excuse_earlier_tries(claim)
        return _is_new(rows)

    def _excuse_earlier_tries(self, claim: Claim) -> None:
        """A handler may repeat its transaction on a new connection."""
        for earlier in self._claims:
            if earlier.transaction.is_discarded and earlier.transaction.entry == claim.transaction.entry:
                earlier.is_new = False

    def end(self, has_failed: bool) -> None:
        """End it on the thread of a plain function. Raises TopicError if the handler has returned without a commit."""
        claims = self._take_doubtful_claims(has_failed)
        if not claims:
            return
        ending = _Ending(has_failed, self._in_test, threading.get_ident(), None, Waiter())
        is_clean = run_now(ending.end_all(claims))
        if not is_clean and not has_failed:
            raise TopicError(_NOT_COMMITTED)

    async def aend(self, has_failed: bool, thread_id: int = 0) -> None:
        """End it on the event loop, and suspend only if a transaction may be open. `thread_id`: of a plain function that has ended."""
        claims = self._take_doubtful_claims(has_failed)
        if not claims:
            return
        ending = _Ending(has_failed, self._in_test, thread_id, current_task(), LoopWaiter())
        task = asyncio.create_task(ending.end_all(claims))
        _endings.add(task)
        task.add_done_callback(_endings.discard)
        await asyncio.wait([task], timeout=END_S)
        if has_failed:
            return
        if not task.done():
            raise TopicError(f"the transaction of is_new may not be committed, and the database has not answered for {END_S:g} s")
        if not task.result():
            raise TopicError(_NOT_COMMITTED)

    def _take_doubtful_claims(self, has_failed: bool) -> list[Claim]:
        """Release the others. A repeat has no effects, so it needs no commit."""
        if _running.get(self._delivery) is self:
            del _running[self._delivery]
        doubtful = []
        while self._claims:
            claim = self._claims.pop()
            if claim.is_storing or ((has_failed or claim.is_new) and claim.transaction.needs_check()):
                doubtful.append(claim)
            else:
                claim.release()
        return doubtful


class _Ending(NamedTuple):
    """The end of an attempt whose transactions may be open."""

    has_failed: bool
    in_test: bool
    thread_id: int
    task: asyncio.Task[Any] | None
    """The handler's code has ended on this thread, and in this task."""
    waiter: Waiter

    async def end_all(self, claims: list[Claim]) -> bool:
        """Return whether the application had ended all transactions itself."""
        results = [await self._end(claim) for claim in claims]
        return all(results)

    async def _end(self, claim: Claim) -> bool:
        try:
            return await self._check(claim)
        except Exception as error:  # noqa: BLE001 - each driver has errors of its own
            _warn(claim, f"cannot be ended: {error!r}")
            return False
        finally:
            if not claim.is_released:
                claim.abandon()

    async def _check(self, claim: Claim) -> bool:
        """It releases the claim unless the transaction stays open."""
        may_be_of_test = self.in_test and not (self.has_failed and claim.has_begun_transaction)
        may_be_in_use = self._may_go_on(claim) and not may_be_of_test
        if claim.is_storing or (may_be_in_use and self.has_failed):
            return False
        state = await claim.state(self.waiter)
        if state is not State.OPEN:
            claim.release()
            if state is State.UNDONE and not self.has_failed:
                _warn(claim, "was not committed, but the handler has returned; the value is finished without its effects")
            return state is not State.DISCARDED
        if may_be_of_test:
            claim.release()
            _warn(claim, "is still open; unless it is the test's own, `chronik run` would roll it back and fail the attempt")
            return True
        if not may_be_in_use:
            await self.waiter.run(claim, claim.transaction.roll_back)
            claim.release()
        return False

    def _may_go_on(self, claim: Claim) -> bool:
        """Return whether a thread or task of the handler may still work. After a rollback, it would commit the rest of its effects without the id."""
        if claim.task is None:
            return claim.thread_id != self.thread_id
        return claim.task is not self.task and claim.has_live_task


def store_id(delivery: Delivery, using: object, entry: Entry) -> bool:
    """Return whether it is new. Outside a worker, the transaction is left to the caller."""

    async def run(query: Query) -> Rows:
        return query_in_transaction(using, query)

    return run_now(_store(delivery, using, entry, run, Waiter()))


async def astore_id(delivery: Delivery, using: object, entry: Entry) -> bool:
    if is_django(using):
        from asgiref.sync import sync_to_async

        return await sync_to_async(store_id)(delivery, using, entry)  # on the thread of Django's other queries
    return await _store(delivery, using, entry, lambda query: aquery_in_transaction(using, query), LoopWaiter())


async def _store(delivery: Delivery, using: object, entry: Entry, run: Callable[[Query], Steps[Rows]], waiter: Waiter) -> bool:
    attempt = _running.get(delivery)
    if attempt is None:
        return _is_new(await run(entry.upsert))
    return await attempt.store(using, entry, run, waiter)


def _is_new(rows: Rows) -> bool:
    repeats = rows[0][0]
    return not repeats


def _warn(claim: Claim, text: str) -> None:
    entry = claim.transaction.entry
    log.warning("The transaction of is_new for id %s of group %s in topic %s %s", entry.id, entry.group, entry.topic, text)
