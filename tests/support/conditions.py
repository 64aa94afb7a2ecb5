"""Waits for a condition, instead of a fixed time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

EAGER_TURNS = 20
"""Turns of the event loop without a pause, enough for most conditions."""
POLL_S = 0.001
WAIT_S = 120
"""The limit of every wait that is expected to succeed. Only failing tests wait this long."""


async def until(reached: Callable[[], object], what: str = "the condition") -> None:
    """Let the event loop run until `reached()` is true. Fails after WAIT_S, naming `what`."""
    end = asyncio.get_running_loop().time() + WAIT_S
    turns = 0
    while not reached():
        if asyncio.get_running_loop().time() > end:
            raise AssertionError(f"{what} was not reached in {WAIT_S:.0f} s")
        turns += 1
        await asyncio.sleep(0 if turns < EAGER_TURNS else POLL_S)
