"""The two hooks of an application: around the work of all its handlers, and around each call."""

from __future__ import annotations

import asyncio
import inspect
from annotationlib import Format
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from contextvars import copy_context
from functools import partial
from typing import Any, NamedTuple, TypeVar

from chronik._topics import django_state
from chronik._topics.handlers import name_of
from chronik._topics.record import Record

Lifespan = TypeVar("Lifespan", bound=Callable[[], object])
AroundCall = TypeVar("AroundCall", bound=Callable[[Record[Any]], object])


class Hook(NamedTuple):
    """A function of the application in two forms: `enter` returns a context manager, and `start` a generator."""

    enter: Callable[..., Any]
    start: Callable[..., Any]
    is_async: bool


lifespans: list[Hook] = []
call_hooks: list[Hook] = []


def lifespan(function: Lifespan) -> Lifespan:
    """A decorator for a function with one `yield`, which runs around the work of all handlers. Use it for pools and clients.

    Its first part runs before the first value, and the rest after the last. Handlers inherit the context variables that it sets.
    A plain function runs on a thread.
    """
    lifespans.append(_hook(function, ()))
    return function


def around_call(function: AroundCall) -> AroundCall:
    """A decorator for a function with one `yield`, which runs around each call of every handler. Use it for transactions, logs and tenants.

    It takes the `Record`, and gets the handler's exception at its `yield`. A plain function runs on the same thread as the handler.
    """
    call_hooks.append(_hook(function, ("the record",)))
    return function


def _hook(function: Callable[..., Any], parameters: tuple[str, ...]) -> Hook:
    """It may have `contextmanager` already. Raises TypeError."""
    inner = inspect.unwrap(function)
    is_async = inspect.isasyncgenfunction(inner)
    if not is_async and not inspect.isgeneratorfunction(inner):
        raise TypeError(f"hook {name_of(function)} has no yield; write one where the handlers should run")
    try:
        inspect.signature(function, annotation_format=Format.FORWARDREF).bind(*parameters)
    except TypeError:
        raise TypeError(f"hook {name_of(function)} must take {' and '.join(parameters) or 'no argument'}") from None
    if inspect.isasyncgenfunction(function):
        return Hook(asynccontextmanager(function), function, is_async)
    if inspect.isgeneratorfunction(function):
        return Hook(contextmanager(function), function, is_async)
    return Hook(function, partial(_inside_async if is_async else _inside, function), is_async)


def _inside(enter: Callable[..., Any], record: object) -> Iterator[None]:
    with enter(record):
        yield


async def _inside_async(enter: Callable[..., Any], record: object) -> AsyncIterator[None]:
    async with enter(record):
        yield


def resumed(entered: Sequence[tuple[Hook, Any]]) -> AsyncExitStack:
    """For hooks whose generators stand at their `yield`. Its end passes an exception through them, as nested `with` blocks do."""
    stack = AsyncExitStack()
    for hook, steps in entered:
        if hook.is_async:
            stack.push_async_exit(asynccontextmanager(_same)(steps))
        else:
            stack.push(contextmanager(_same)(steps))
    return stack


def _same(steps: Any) -> Any:
    return steps


@asynccontextmanager
async def inside_lifespans() -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for hook in lifespans:
            if hook.is_async:
                await stack.enter_async_context(hook.enter())
            else:
                await _enter_on_thread(stack, hook.enter())
        yield


async def _enter_on_thread(stack: AsyncExitStack, manager: Any) -> None:
    """Django refuses queries on an event loop. Both parts get the same thread and context."""
    loop = asyncio.get_running_loop()
    context = copy_context()
    thread = ThreadPoolExecutor(1, "chronik-lifespan")
    stack.callback(thread.shutdown, wait=False)
    stack.callback(thread.submit, django_state.end_thread)

    async def leave(*failure: Any) -> bool:
        return bool(await loop.run_in_executor(thread, lambda: context.run(manager.__exit__, *failure)))

    await loop.run_in_executor(thread, lambda: context.run(manager.__enter__))
    stack.push_async_exit(leave)
    for variable, value in context.items():
        variable.set(value)
