"""The id that ties together the log lines of one request or task, also on other nodes (docs/adr/0147).

asyncio hands a context on to every callback and task that begins in it. The timers of Raft would so keep the id of the request that woke them, for
ever. So an id ends with its block, and the id of a task does not count in callbacks.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass

_USABLE = re.compile(r"[A-Za-z0-9_.:#%/=+-]{1,100}")


@dataclass(slots=True)
class _Block:
    """One use of `correlated`. `id_` is empty when it has ended."""

    id_: str
    is_in_task: bool


_BLOCK: ContextVar[_Block | None] = ContextVar("correlation", default=None)


@contextmanager
def correlated(id_: str) -> Iterator[None]:
    """Give this id to the log lines and the calls to other nodes of a block, and of the tasks that it starts. "": they have none."""
    block = _Block(id_, _is_in_task())
    token = _BLOCK.set(block)
    try:
        yield
    finally:
        block.id_ = ""
        with suppress(ValueError):  # the garbage collector closes a coroutine in another context
            _BLOCK.reset(token)


def current_id() -> str:
    """The id of the running code; "" if it has none."""
    block = _BLOCK.get()
    if block is None or (block.is_in_task and not _is_in_task()):
        return ""
    return block.id_


def usable_id(text: str) -> str:
    """An id that came from outside, or "" if it is too long or could be mistaken for the rest of a log line."""
    return text if _USABLE.fullmatch(text) else ""


def id_of_task(task_id: int | str) -> str:
    """The id of a task that `chronik task list` shows."""
    return f"task-{task_id}"


def _is_in_task() -> bool:
    try:
        return asyncio.current_task() is not None
    except RuntimeError:  # this thread has no event loop
        return False
