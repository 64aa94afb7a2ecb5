"""Lets the handlers of a process take turns with values that may have crashed it, so that none uses up the attempts of another."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from math import inf

from chronik._clock import monotonic
from chronik._topics.places import Places

TURN_S = 10.0
"""A call that has run for so long no longer holds the other handlers up."""
LOOK_S = 0.05
VERDICT_S = 0.5
"""After a call that has run alone, its verdict has this time to leave before the next call can crash the process."""


class Turn:
    """A lock that expires. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holder: object = None
        self._until_s = -inf

    def take(self, holder: object, now_s: float) -> bool:
        with self._lock:
            if self._holder is not None and now_s < self._until_s:
                return False
            self._holder = holder
            self._until_s = now_s + TURN_S
            return True

    def leave(self, holder: object) -> None:
        with self._lock:
            if self._holder is holder:
                self._holder = None


@asynccontextmanager
async def alone(places: Places) -> AsyncIterator[None]:
    """Let no other call begin inside it, and first wait for those that run. Neither takes longer than a turn."""
    waits_until_s = monotonic() + TURN_S
    closed_until_s = places.closed_until_s = waits_until_s + TURN_S
    try:
        await asyncio.sleep(LOOK_S)  # the jobs that were handed out with this one still begin
        while places.taken > 1 and monotonic() < waits_until_s:  # noqa: ASYNC110 - it is rare, and an event would cost each call
            await asyncio.sleep(LOOK_S)
        yield
    finally:
        if places.closed_until_s == closed_until_s:  # otherwise the next such call has closed them
            places.closed_until_s = min(closed_until_s, monotonic() + VERDICT_S)


class Crashes:
    """Connects a job with the stack at which its process has died. It works only under a parent, which passes these notes on."""

    def __init__(self) -> None:
        self.on_begin: Callable[[str], object] = lambda place: None
        """It gets each suspect before its call. A job is named by `place_of`."""
        self.notes: dict[str, str] = {}

    def last_words(self, place: str) -> str:
        """Return the reason for a job that has no attempt left, although its last one has no verdict."""
        reason = "its last attempt was cut short, for example because its process died"
        return f"{reason}\n{self.notes[place]}" if place in self.notes else reason


SUSPECTS_TURN = Turn()
CRASHES = Crashes()
