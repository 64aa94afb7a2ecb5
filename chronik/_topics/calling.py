"""Calls a handler's function inside the application's hooks: a coroutine on the event loop, a plain function on a thread."""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextvars import copy_context
from importlib import import_module
from math import inf
from typing import Any, TypeVar

from chronik._clock import monotonic
from chronik._topics.calls import TIMED_OUT_STATES, Call
from chronik._topics.handlers import Handler, name_of
from chronik._topics.hooks import Hook, resumed
from chronik._topics.outbox.attempts import Attempt
from chronik._topics.record import Record, delivery_of
from chronik._topics.threads import Threads

Result = TypeVar("Result")
_ENDED = object()


class Caller:
    """Makes the calls of one handler, and starts threads as they are needed.

    The plain hooks of a plain function run on its thread, inside the asynchronous ones. All other hooks run on the event loop.
    """

    def __init__(self, handler: Handler, hooks: Sequence[Hook], threads_max: int, is_ending: Callable[[], bool]) -> None:
        self.django_waits_since_s = inf
        """When Django's thread was last asked to reconnect, if it has not done so yet."""
        self._is_ending = is_ending
        self.needs_record = handler.takes_record or bool(hooks)
        self._handler = handler
        self._function: Callable[..., Any] = handler.function
        self._is_async = inspect.iscoroutinefunction(handler.function)
        wraps_coroutine = inspect.iscoroutinefunction(inspect.unwrap(handler.function))
        self._loop_hooks = [hook for hook in hooks if hook.is_async or self._is_async or wraps_coroutine]
        self._thread_hooks = [hook for hook in hooks if hook not in self._loop_hooks]
        self._loop = asyncio.get_running_loop()
        self._threads = Threads(threads_max)
        self._reconnecting: asyncio.Task[None] | None = None

    def call(self, call: Call, value: object, record: Record[Any] | None) -> Awaitable[None]:
        return self._call_inside_hooks(call, value, None) if record is None else self._call_as_attempt(call, value, record)

    async def _call_as_attempt(self, call: Call, value: object, record: Record[Any]) -> None:
        """End the transactions of `is_new` after the last hook, which may commit them."""
        attempt = call.attempt = Attempt(delivery_of(record))
        try:
            await self._call_inside_hooks(call, value, record)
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
        arguments = (value, record) if self._handler.takes_record else (value,)
        entered: list[tuple[Hook, Any]] = []
        was_interrupted = False
        try:
            for hook in self._loop_hooks:
                steps = hook.start(record)
                if (await _step(steps) if hook.is_async else next(steps, _ENDED)) is _ENDED:
                    raise RuntimeError(f"hook {name_of(hook.enter)} has returned before its yield")
                entered.append((hook, steps))
            try:
                await (self._function(*arguments) if self._is_async else self._call_plain(call, arguments, record))
            except BaseException as error:
                self._notice_failure(call, error)
                was_interrupted = isinstance(error, asyncio.CancelledError) and self._is_ending()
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

    def _notice_failure(self, call: Call, error: BaseException) -> None:
        """Raises TimeoutError in place of the cancellation of an overdue call."""
        if call.context is None:
            call.context = copy_context()
        if call.state in TIMED_OUT_STATES and isinstance(error, asyncio.CancelledError) and not call.thread_runs:
            raise self._handler.timeout_error() from error

    async def on_thread(self, function: Callable[..., Result], *arguments: object) -> Result:
        return await asyncio.wrap_future(self._threads.submit(copy_context().run, function, *arguments))

    def close(self) -> None:
        self._threads.close()

    async def _call_plain(self, call: Call, arguments: tuple[object, ...], record: Record[Any] | None) -> None:
        """A plain function that returns a coroutine is a decorator's wrapper, and its work is not done before that has run."""
        call.thread = self._threads.submit(copy_context().run, self._run_thread, call, arguments, record)
        while True:
            try:
                result = await asyncio.wrap_future(call.thread)
                break
            except asyncio.CancelledError:  # the deadline of a hook cannot end a thread either
                if self._is_ending() or not call.thread_runs:
                    raise
        if inspect.isawaitable(result):
            await result

    def _run_thread(self, call: Call, arguments: tuple[object, ...], record: Record[Any] | None) -> object:
        call.thread_id = threading.get_ident()
        _renew_django_connections()
        try:
            return self._run_as_attempt(call, arguments, record)
        except StopIteration as error:  # a future cannot carry it, and would never end
            raise RuntimeError("the handler raised StopIteration") from error
        finally:
            _renew_django_connections()

    def _run_as_attempt(self, call: Call, arguments: tuple[object, ...], record: Record[Any] | None) -> object:
        """If no hook follows, the attempt ends here, before the thread and its connections serve the next job."""
        attempt = None if self._loop_hooks else call.attempt
        try:
            result = self._run_inside_hooks(call, arguments, record, 0)
        except BaseException:
            if attempt is not None:
                attempt.end(has_failed=True)
            raise
        if attempt is not None and not inspect.isawaitable(result):
            attempt.end(has_failed=False)
        return result

    def _run_inside_hooks(self, call: Call, arguments: tuple[object, ...], record: Record[Any] | None, depth: int) -> object:
        if depth < len(self._thread_hooks):
            with self._thread_hooks[depth].enter(record):
                result = self._run_inside_hooks(call, arguments, record, depth + 1)
                if inspect.isawaitable(result):
                    asyncio.run_coroutine_threadsafe(_awaited(result), self._loop).result()
            return None
        try:
            return self._function(*arguments)
        except BaseException:
            call.context = copy_context()
            raise

    def maybe_reconnect_django(self) -> None:
        """After a failure. Django runs the queries of all coroutines on one thread. That may hang, so no call waits for this."""
        has_coroutines = self._is_async or bool(self._loop_hooks)
        if has_coroutines and self._reconnecting is None and _uses_django():
            self._reconnecting = self._loop.create_task(self._reconnect_django())

    async def _reconnect_django(self) -> None:
        self.django_waits_since_s = monotonic()
        try:
            await import_module("asgiref.sync").sync_to_async(_close_broken_django_connections)()
        finally:
            self.django_waits_since_s = inf
            self._reconnecting = None


async def _step(steps: AsyncIterator[object]) -> object:
    async for yielded in steps:
        return yielded
    return _ENDED


async def _awaited(work: Awaitable[object]) -> None:
    await work


def _uses_django() -> bool:
    return "django.db" in sys.modules and bool(sys.modules["django.conf"].settings.configured)


def _renew_django_connections() -> None:
    """Django does this around each request. Without it, a thread would keep its broken connection after a restart of the database."""
    if _uses_django():
        sys.modules["django.db"].close_old_connections()


def _close_broken_django_connections() -> None:
    for connection in sys.modules["django.db"].connections.all():
        if connection.errors_occurred:
            connection.close_if_unusable_or_obsolete()
