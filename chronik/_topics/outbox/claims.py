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
from chronik._topics.outbox.transactions.base import State, Transaction

Result = TypeVar("Result")
Steps = Coroutine[Any, Any, Result]

POLL_S = 0.002
_SHARED_ON_LOOP = (
    "another call has an open transaction on this connection, and is_new cannot wait for it on the event loop; "
    "give each call its own connection, or use ais_new with an asynchronous one"
)

_holders: dict[int, Claim] = {}
"""By the `id` of their connections."""
_lock = threading.Lock()


class Claim:
    """The use of one connection by one attempt, from `is_new` until the transaction or the attempt ends."""

    def __init__(self, transaction: Transaction) -> None:
        self.transaction = transaction
        self.has_begun_transaction = not transaction.may_be_open()
        """Nothing came before `is_new` in it."""
        self.thread_id = threading.get_ident()
        self.task = current_task()
        self.is_new = False
        self.is_storing = True
        """The statement of `is_new` has not ended."""
        self.is_abandoned = False
        """Its attempt has ended without a rollback, so the next user of the connection must do that."""
        self.is_released = False

    @property
    def has_live_task(self) -> bool:
        return self.task is not None and not self.task.done()

    async def state(self, waiter: Waiter) -> State:
        while not self.is_released and self.transaction.needs_check():
            state = await waiter.run(self, self.transaction.state)
            if state is not State.BUSY:
                return state
            await waiter.pause()
        return State.DISCARDED if self.transaction.is_discarded else State.ENDED

    def release(self) -> None:
        with _lock:
            if not self.is_released:
                self.is_released = True
                self.transaction.stop_watching()
                del _holders[id(self.transaction.connection)]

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
        if holder.is_storing:
            await waiter.pause()
        elif await holder.state(waiter) is not State.OPEN:
            holder.release()
        elif holder in own:
            return holder
        elif not holder.is_abandoned:
            await _wait_for_attempt(holder, waiter)
        elif holder.has_live_task and holder.task is not claim.task:
            await waiter.pause()
        else:
            await waiter.run(holder, holder.transaction.roll_back)
            holder.release()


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
