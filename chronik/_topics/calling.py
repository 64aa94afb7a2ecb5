"""Calls a handler's function inside the application's hooks: a coroutine on the event loop, a plain function on a thread."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextvars import copy_context
from math import inf
from typing import Any, TypeGuard, TypeVar

from chronik._clock import monotonic
from chronik._topics import django_state
from chronik._topics.calls import TIMED_OUT_STATES, Call
from chronik._topics.handlers import Handler, name_of
from chronik._topics.hooks import Hook, resumed
from chronik._topics.outbox.attempts import Attempt
from chronik._topics.outbox.finished import FinishedIds
from chronik._topics.record import Record, delivery_of
from chronik._topics.threads import Threads

Result = TypeVar("Result")
_ENDED = object()
SIGNS_BYTES = 2
BUSY = 0
"""The byte of a handler's signs that is 1 while the handler has calls."""
PULSE = 1
"""A call sets this byte when it begins or returns."""


class Caller:
    """Makes the calls of one handler.

    The plain hooks of a plain function run on its thread, inside the asynchronous ones. All other hooks run on the event loop.
    """

    threads: Threads
    """The worker sets it at its start."""

    def __init__(self, handler: Handler, hooks: Sequence[Hook], is_ending: Callable[[], bool]) -> None:
        self.django_waits_since_s = inf
        """When Django's thread was last asked to reconnect, if it has not done so yet."""
        self.signs: bytearray | memoryview = bytearray(SIGNS_BYTES)
        self._is_ending = is_ending
        self.needs_record = handler.takes_record or bool(hooks)
        self.finished_ids = FinishedIds()
        self._handler = handler
        self._function: Callable[..., Any] = handler.function
        is_async = inspect.iscoroutinefunction(handler.function)
        self._call_function = self._call_coroutine if is_async else self._call_plain
        wraps_coroutine = inspect.iscoroutinefunction(inspect.unwrap(handler.function))
        self._loop_hooks = [hook for hook in hooks if hook.is_async or is_async or wraps_coroutine]
        self._thread_hooks = [hook for hook in hooks if hook not in self._loop_hooks]
        self._call_with_hooks = self._call_inside_hooks if self._loop_hooks else self._call_function
        self.has_coroutines = is_async or bool(self._loop_hooks)
        """Whether it is known that each call runs code of the application on the event loop."""
        self._loop = asyncio.get_running_loop()
        self._reconnecting: asyncio.Task[None] | None = None

    def call(self, call: Call, value: object, record: Record[Any] | None) -> Awaitable[None]:
        return self._call_with_hooks(call, value, None) if record is None else self._call_as_attempt(call, value, record)

    async def _call_as_attempt(self, call: Call, value: object, record: Record[Any]) -> None:
        """End the transactions of `is_new` after the last hook, which may commit them."""
        attempt = call.attempt = Attempt(delivery_of(record), self.finished_ids)
        try:
            await self._call_with_hooks(call, value, record)
        except GeneratorExit:  # the event loop is gone
            raise
        except BaseException:
            if not call.thread_runs:
                await attempt.aend(has_failed=True, thread_id=call.thread_id)
            elif self._loop_hooks:
                await attempt.aend(has_failed=True)
            raise
        await attempt.aend(has_failed=False, thread_id=call.thread_id)

    async def _call_inside_hooks(self, call: Call, value: object, record: Record[Any] | None) -> None:
        """Run the hooks and the function. It steps through the hooks itself, because a context manager for each would double their cost.

        Raises CancelledError if the end of the worker has cancelled the function, even if a hook swallows that.
        """
        entered: list[tuple[Hook, Any]] = []
        was_interrupted = False
        try:
            for hook in self._loop_hooks:
                steps = hook.start(record)
                if (await _step(steps) if hook.is_async else next(steps, _ENDED)) is _ENDED:
                    raise RuntimeError(f"hook {name_of(hook.enter)} has returned before its yield")
                entered.append((hook, steps))
            try:
                await self._call_function(call, value, record)
            except asyncio.CancelledError:
                was_interrupted = self._is_ending()
                raise
            while entered:
                hook, steps = entered.pop()
                if (await _step(steps) if hook.is_async else next(steps, _ENDED)) is not _ENDED:
                    raise RuntimeError(f"hook {name_of(hook.enter)} has a second yield")
        except BaseException:
            async with resumed(entered):
                raise
        if was_interrupted:
            raise asyncio.CancelledError

    async def _call_coroutine(self, call: Call, value: object, record: Record[Any] | None) -> None:
        try:
            await (self._function(value, record) if self._handler.takes_record else self._function(value))
        except BaseException as error:
            self._notice_failure(call, error)
            raise

    async def _call_plain(self, call: Call, value: object, record: Record[Any] | None) -> None:
        """A plain function that returns a coroutine is a decorator's wrapper, and its work is not done before that has run."""
        try:
            work = call.thread = self.threads.submit(Caller._run_thread, self, call, value, record)  # no bound method waits
            while not work.is_done:
                try:
                    await work
                except asyncio.CancelledError:  # neither a timeout nor the deadline of a hook can end a thread
                    if self._is_ending() or _is_awaitable(work.result):
                        raise
            result = work.outcome()
            if _is_awaitable(result):
                await asyncio.sleep(0)  # for a real task in place of a `LightTask`
                await result
        except BaseException as error:
            self._notice_failure(call, error)
            raise

    def _notice_failure(self, call: Call, error: BaseException) -> None:
        """Raises TimeoutError in place of the cancellation of an overdue call."""
        if call.context is None:
            call.context = copy_context()
        if call.state in TIMED_OUT_STATES and isinstance(error, asyncio.CancelledError) and not call.thread_runs:
            raise self._handler.timeout_error() from error

    async def on_thread(self, function: Callable[..., Result], *arguments: object) -> Result:
        work = self.threads.submit(function, *arguments)
        await work
        result: Result = work.outcome()
        return result

    # On a thread

    def _run_thread(self, call: Call, value: object, record: Record[Any] | None) -> object:
        call.thread_id = threading.get_ident()
        self.signs[PULSE] = 1
        django_state.begin_call()
        try:
            if call.attempt is None or self._loop_hooks:
                return self._run_inside_hooks(call, value, record, 0)
            return self._run_as_attempt(call, call.attempt, value, record)
        except StopIteration as error:  # a coroutine cannot raise it
            raise RuntimeError("the handler raised StopIteration") from error
        finally:
            self.signs[PULSE] = 1
            django_state.end_call()

    def _run_as_attempt(self, call: Call, attempt: Attempt, value: object, record: Record[Any] | None) -> object:
        """No hook follows on the event loop, so the attempt ends here, before the thread and its connections serve the next job."""
        try:
            result = self._run_inside_hooks(call, value, record, 0)
        except BaseException:
            attempt.end(has_failed=True)
            raise
        if not _is_awaitable(result):
            attempt.end(has_failed=False)
        return result

    def _run_inside_hooks(self, call: Call, value: object, record: Record[Any] | None, depth: int) -> object:
        if depth < len(self._thread_hooks):
            with self._thread_hooks[depth].enter(record):
                result = self._run_inside_hooks(call, value, record, depth + 1)
                if _is_awaitable(result):
                    asyncio.run_coroutine_threadsafe(_awaited(result), self._loop).result()
            return None
        try:
            return self._function(value, record) if self._handler.takes_record else self._function(value)
        except BaseException:
            call.context = copy_context()
            raise

    # Django

    def maybe_reconnect_django(self) -> None:
        """After a failure. Django runs the queries of all coroutines on one thread. That may hang, so no call waits for this."""
        if self.has_coroutines and self._reconnecting is None and django_state.is_set_up():
            self._reconnecting = self._loop.create_task(self._reconnect_django())

    async def _reconnect_django(self) -> None:
        self.django_waits_since_s = monotonic()
        try:
            await django_state.close_broken_connections()
        finally:
            self.django_waits_since_s = inf
            self._reconnecting = None


async def _step(steps: AsyncIterator[object]) -> object:
    async for yielded in steps:
        return yielded
    return _ENDED


def _is_awaitable(result: object) -> TypeGuard[Awaitable[object]]:
    """Most handlers return None, for which `inspect` is slow."""
    return result is not None and inspect.isawaitable(result)


async def _awaited(work: Awaitable[object]) -> None:
    await work
