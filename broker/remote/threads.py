"""Runs requests to a bucket outside the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from threading import Thread
from typing import TypeVar, TypeVarTuple

_T = TypeVar("_T")
_Arguments = TypeVarTuple("_Arguments")


def start_thread(work: Callable[[*_Arguments], _T], *arguments: *_Arguments) -> Future[_T]:
    """A pool's threads would keep the process from ending while a request hangs."""
    result: Future[_T] = Future()

    def run() -> None:
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(work(*arguments))
            except Exception as error:  # noqa: BLE001 - raised in the caller
                result.set_exception(error)

    Thread(target=run, name="remote", daemon=True).start()
    return result


async def on_thread(work: Callable[[*_Arguments], _T], *arguments: *_Arguments) -> _T:
    return await asyncio.wrap_future(start_thread(work, *arguments))
