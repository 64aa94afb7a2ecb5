"""Ties the transaction of `is_new` to the attempt of a handler, so that an id is committed only with its effects (docs/adr/0142).

An id that stays in an open transaction would be taken for a repeat by the retry, or be committed by the next job on that connection.
So the end of an attempt rolls such a transaction back. If the handler has returned, the attempt then fails.
Both need proof that the transaction is the attempt's own, and not committed. All other slips are left to `finished.py`, which warns.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from chronik._topics.errors import TopicError
from chronik._topics.outbox.claims import Claim, LoopWaiter, Steps, Waiter, current_task, run_now, take_turn
from chronik._topics.outbox.cursors import Rows
from chronik._topics.outbox.finished import FinishedIds
from chronik._topics.outbox.handled import Entry, select_missing
from chronik._topics.outbox.transactions import State, Transaction, transaction_for
from chronik._topics.outbox.using import Query, aquery_in_transaction, is_django, query_in_transaction

log = logging.getLogger("chronik")
Delivery = tuple[object, ...]
"""The fields of a `Record` that tell its attempt from all others."""

END_S = 5.0
"""On the event loop, the end of an attempt waits so long for a database that hangs. Its rollback then goes on alone."""
_NOT_COMMITTED = (
    "the handler has returned without committing the transaction of is_new; commit before it returns, or roll back if the value needs no effect"
)
_MAY_BE_OPEN = "may be in a transaction that is still open, but the database cannot confirm that; commit or roll back before the handler ends"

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

    __slots__ = ("_claims", "_delivery", "_finished", "_in_test", "_mark", "_stored")

    def __init__(self, delivery: Delivery, finished: FinishedIds) -> None:
        self._claims: list[Claim] = []
        self._delivery = delivery
        self._finished = finished
        self._in_test = _in_test.get()
        self._mark = next(_marks)
        self._stored: dict[str, Entry] = {}
        """The new id by its databases, until the attempt ends."""
        _running[self._delivery] = self

    async def store(self, using: object, entry: Entry, run: Callable[[Query], Steps[Rows]], waiter: Waiter) -> bool:
        """Return whether the id is new."""
        marked = entry._replace(mark=str(self._mark))
        transaction = transaction_for(using, marked)
        if transaction is None:
            return _is_new(await run(entry.upsert))
        claim = await take_turn(transaction, self._claims, waiter)
        try:
            rows = await self._upsert_and_check(marked, run, claim)
        finally:
            claim.transaction.notice_statement()
            claim.is_storing = False
        place = claim.transaction.place
        xid = _xid_in(rows)
        if _is_new(rows):
            claim.is_new = True
            if place and not self._in_test:
                self._stored[place] = entry._replace(xid=xid)
        elif place in self._stored and self._stored[place].xid != xid:
            self._stored[place] = entry  # another delivery may have stored it after a rollback, so an abort proves nothing
        return _is_new(rows)

    async def _upsert_and_check(self, entry: Entry, run: Callable[[Query], Steps[Rows]], claim: Claim) -> Rows:
        """Look for earlier ids within the upsert. With several databases that takes a second statement, because only the first names the database."""
        finished = self._finished
        expected = finished.only_place
        batch = finished.take_due(expected)
        try:
            rows = await run(partial(entry.upsert, earlier=batch))
            place = claim.transaction.place = os.fsdecode(rows[0][1])
            answer = rows[0][-1]
            if place != expected:
                finished.put_back(expected, batch)
                expected = place
                batch = finished.take_due(place)
                if batch:
                    answer = (await run(partial(select_missing, batch)))[0][0]
        except BaseException:
            finished.put_back(expected, batch)
            raise
        if batch:
            finished.report_missing(place, batch, answer)
        return rows

    def end(self, has_failed: bool) -> None:
        """End it on the thread of a plain function. Raises TopicError if the handler has returned without a commit."""
        claims = self._take_doubtful_claims(has_failed)
        is_clean = not claims or run_now(self._end_all(claims, _Ending(has_failed, threading.get_ident(), None, Waiter())))
        self._conclude(has_failed, is_clean)

    async def aend(self, has_failed: bool, thread_id: int = 0) -> None:
        """End it on the event loop, and suspend only if a transaction may be open. `thread_id`: of a plain function that has ended."""
        claims = self._take_doubtful_claims(has_failed)
        is_clean = True
        if claims:
            task = asyncio.create_task(self._end_all(claims, _Ending(has_failed, thread_id, current_task(), LoopWaiter())))
            _endings.add(task)
            task.add_done_callback(_endings.discard)
            await asyncio.wait([task], timeout=END_S)
            is_clean = task.result() if task.done() else not has_failed and self._end_unanswered(claims)
        self._conclude(has_failed, is_clean)

    def _end_unanswered(self, claims: list[Claim]) -> bool:
        """Return False if there was proof of an open transaction before the database fell silent. Otherwise warn."""
        if any(claim.transaction.was_open for claim in claims):
            return False
        for claim in claims:
            if not claim.is_released:
                self._doubt(claim.transaction)
        return True

    def _doubt(self, transaction: Transaction) -> None:
        self._stored.pop(transaction.place, None)
        self._finished.warn(transaction.entry, _MAY_BE_OPEN)

    def _conclude(self, has_failed: bool, is_clean: bool) -> None:
        if self._stored and is_clean and not has_failed:
            for place, entry in self._stored.items():
                self._finished.add(place, entry)
        self._stored.clear()
        if not is_clean and not has_failed:
            raise TopicError(_NOT_COMMITTED)

    def _take_doubtful_claims(self, has_failed: bool) -> list[Claim]:
        """Release the others. A repeat has no effects, so it needs no commit."""
        if _running.get(self._delivery) is self:
            del _running[self._delivery]
        doubtful = []
        while self._claims:
            claim = self._claims.pop()
            if claim.is_storing or ((has_failed or claim.is_new) and claim.may_be_open()):
                doubtful.append(claim)
            else:
                claim.release()
        return doubtful

    async def _end_all(self, claims: list[Claim], ending: _Ending) -> bool:
        """Return False if there is proof that the application has left a transaction open."""
        results = []
        for claim in claims:
            try:
                results.append(await self._end(claim, ending))
            finally:
                if not claim.is_released:
                    claim.abandon()
        return all(results)

    async def _end(self, claim: Claim, ending: _Ending) -> bool:
        """Release the claim, unless its transaction may stay open."""
        may_be_of_test = self._in_test and not (ending.has_failed and claim.has_begun_transaction)
        may_be_in_use = ending.may_go_on(claim) and not may_be_of_test
        if claim.is_storing or (may_be_in_use and ending.has_failed):
            return False
        state = await _state_of(claim, ending.waiter)
        claim.transaction.was_open = state is State.OPEN
        if state is State.ENDED or may_be_of_test:
            claim.release()
            if state is State.OPEN:
                _warn(claim, "is still open; unless it is the test's own, `chronik run` would roll it back and fail the attempt")
        elif state is State.UNKNOWN:
            self._doubt(claim.transaction)
        elif state is State.OPEN:
            if not may_be_in_use:
                await _roll_back(claim, ending.waiter)
            return False
        return True


class _Ending(NamedTuple):
    """The circumstances in which an attempt has ended."""

    has_failed: bool
    thread_id: int
    task: asyncio.Task[Any] | None
    """The handler's code has ended on this thread, and in this task."""
    waiter: Waiter

    def may_go_on(self, claim: Claim) -> bool:
        """Return whether a thread or task of the handler may still work. After a rollback, it would commit the rest of its effects without the id."""
        if claim.task is None:
            return claim.thread_id != self.thread_id
        return claim.task is not self.task and claim.has_live_task


async def _state_of(claim: Claim, waiter: Waiter) -> State:
    """Ask without waiting for a statement that runs, which may be another user's."""
    try:
        may_be_lent = claim.may_be_open() and claim.transaction.is_busy() and not claim.is_shared
        return State.BUSY if may_be_lent else await claim.state(waiter)
    except Exception as error:  # noqa: BLE001 - each driver has errors of its own
        _warn(claim, f"cannot be checked: {error!r}")
        return State.UNKNOWN


async def _roll_back(claim: Claim, waiter: Waiter) -> None:
    try:
        await claim.roll_back(waiter)
    except Exception as error:  # noqa: BLE001
        _warn(claim, f"cannot be rolled back: {error!r}")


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


def _xid_in(rows: Rows) -> int | None:
    """Return None for SQLite, whose third column is absent or a text."""
    has_xid = len(rows[0]) > 2 and isinstance(rows[0][2], int)
    return rows[0][2] if has_xid else None


def _warn(claim: Claim, text: str) -> None:
    entry = claim.transaction.entry
    log.warning("The transaction of is_new for id %s of group %s in topic %s %s", entry.id, entry.group, entry.topic, text)
