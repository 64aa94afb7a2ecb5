"""Records which attempt of a handler has an id in the open transaction of a connection. Attempts that share a connection take turns.

Otherwise the commit of one job would store the id of another, whose effects are incomplete. Each step exists once, as a coroutine, and
a `Waiter` decides whether it may suspend.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from chronik._topics.errors import TopicError
from chronik._topics.outbox.transactions import State, Transaction

Result = TypeVar("Result")
Steps = Coroutine[Any, Any, Result]

POLL_S = 0.002
_SHARED_ON_LOOP = (
    "another call has an open transaction on this connection, and is_new cannot wait for it on the event loop; "
    "give each call its own connection, or use ais_new with an asynchronous one"
)
_LEFT_ABORTED = (
    "an earlier call has left this connection in a failed transaction, which is now rolled back; roll back after each error of the database"
)

_holders: dict[int, Claim] = {}
"""By the `id` of their connections."""
_lock = threading.Lock()


class Claim:
    """The use of one connection by one attempt, from `is_new` until the transaction or the attempt ends."""

    def __init__(self, transaction: Transaction) -> None:
        self.transaction = transaction
        self.has_begun_transaction = not transaction.is_in_any()
        """Nothing came before `is_new` in it."""
        self.thread_id = threading.get_ident()
        self.task = current_task()
        self.is_new = False
        self.is_storing = True
        """The statement of `is_new` has not ended."""
        self.is_rolling_back = False
        """Our rollback has not returned. The connection is not free yet, even if its driver is outside a transaction."""
        self.is_abandoned = False
        """Its attempt has ended without a rollback, so the next user of the connection must do that."""
        self.is_shared = False
        """Another call has come with the connection while the transaction seemed open, so no pool has lent it on."""
        self.is_released = False

    @property
    def has_live_task(self) -> bool:
        return self.task is not None and not self.task.done()

    def may_be_open(self) -> bool:
        """Return False if it has ended. The next claim releases this one before it stores its id, so the release is read last."""
        return self.transaction.may_be_open() and not self.transaction.is_in_atomic_block() and not self.is_released

    async def state(self, waiter: Waiter) -> State:
        return await waiter.run(self, self.transaction.state) if self.may_be_open() else State.ENDED

    async def roll_back(self, waiter: Waiter) -> None:
        """Roll the transaction back, and release the claim if that has worked."""
        self.is_rolling_back = True
        try:
            await waiter.run(self, self.transaction.roll_back)
            self.release()
        finally:
            self.is_rolling_back = False

    def release(self) -> None:
        with _lock:
            if not self.is_released:
                self.is_released = True
                del _holders[id(self.transaction.connection)]

    def take_over(self) -> bool:
        """Return True for only one of the calls that wait for an abandoned claim. A second rollback would hit the next transaction."""
        with _lock:
            is_first = self.is_abandoned and not self.is_released
            self.is_abandoned = False
        return is_first

    def abandon(self) -> None:
        """It also releases the abandoned claims whose transactions have ended, because their connections may never be used again."""
        self.is_abandoned = True
        with _lock:
            abandoned = [claim for claim in _holders.values() if claim.is_abandoned]
        for claim in abandoned:
            if not claim.is_storing and not claim.transaction.may_be_open():
                claim.release()


async def take_turn(transaction: Transaction, own: list[Claim], waiter: Waiter) -> Claim:
    """Wait until no other attempt has an id in an open transaction of the connection. `own`: the attempt's claims, to which it adds a new one."""
    while True:
        claim = Claim(transaction)
        with _lock:
            holder = _holders.setdefault(id(transaction.connection), claim)
        if holder is claim:
            own.append(claim)
            return claim
        if holder.is_storing or holder.is_rolling_back:
            await waiter.pause()
            continue
        was_abandoned = holder.is_abandoned  # read first, because an attempt that runs can still commit
        holder.is_shared = holder.is_shared or holder.may_be_open()
        state = await holder.state(waiter)
        if state is not State.ENDED and holder in own:
            return holder
        if holder.is_rolling_back:  # it began during the question
            await waiter.pause()
        elif state in (State.ENDED, State.UNKNOWN):
            holder.release()
        elif not was_abandoned:
            await _wait_for_attempt(holder, waiter)
        elif holder.has_live_task and holder.task is not claim.task:
            await waiter.pause()
        elif holder.take_over():
            try:
                await holder.roll_back(waiter)
            except BaseException:
                holder.abandon()
                raise
            if state is State.ABORTED:  # the statement would have failed, too, and the caller's earlier ones may be lost
                raise TopicError(_LEFT_ABORTED)


async def _wait_for_attempt(holder: Claim, waiter: Waiter) -> None:
    """The end of its transaction is too early, because the handler may still clean up with a rollback."""
    while not holder.is_released and not holder.is_abandoned:
        await waiter.pause()


class Waiter:
    """Waits and does I/O without suspending, for `run_now`."""

    async def pause(self) -> None:
        if current_task() is not None:
            raise TopicError(_SHARED_ON_LOOP)
        time.sleep(POLL_S)  # noqa: ASYNC251

    async def run(self, claim: Claim, step: Callable[[], Steps[Result]]) -> Result:
        if claim.transaction.is_async:
            raise TopicError("the connection belongs to another event loop")
        return await step()


class LoopWaiter(Waiter):
    """Waits and does I/O on an event loop. It uses a blocking connection there only if the handler has done so."""

    async def pause(self) -> None:
        await asyncio.sleep(POLL_S)

    async def run(self, claim: Claim, step: Callable[[], Steps[Result]]) -> Result:
        if claim.thread_id == threading.get_ident():
            return await step()
        return await asyncio.to_thread(lambda: run_now(Waiter().run(claim, step)))


def run_now(steps: Steps[Result]) -> Result:
    """Run a coroutine that never suspends."""
    try:
        steps.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    steps.close()
    raise RuntimeError("a blocking connection has waited for the event loop")


def current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # the thread has no event loop
        return None
