"""Measures how long each step of a coroutine holds the event loop."""

from __future__ import annotations

import types
from collections.abc import Callable, Coroutine, Generator
from typing import Any


@types.coroutine
def measured(coroutine: Coroutine[Any, Any, None], now_ns: Callable[[], int], report: Callable[[int], None]) -> Generator[Any, Any]:
    """Await `coroutine`. Calls `report(elapsed_ns)` after each of its steps."""
    step: Callable[[Any], Any] = coroutine.send
    value: Any = None
    while True:
        start_ns = now_ns()
        try:
            waits_for = step(value)
        except StopIteration:
            return
        finally:
            report(now_ns() - start_ns)
        try:
            value, step = (yield waits_for), coroutine.send
        except BaseException as error:  # noqa: BLE001 - for example a cancellation; the coroutine handles it
            value, step = error, coroutine.throw
