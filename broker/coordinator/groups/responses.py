"""Sends the responses of a rebalance in several turns of the event loop: one request may end the wait of thousands of members."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from raft.api import Clock

SENT_PER_TURN = 100

R = TypeVar("R")


class Responses:
    """Invariant: `_next_turn` is scheduled while `_sent` > 0; responses wait only while `_sent` = SENT_PER_TURN."""

    __slots__ = ("_clock", "_sent", "_waiting")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._sent = 0
        self._waiting: deque[Callable[[], None]] = deque()

    def send(self, done: Callable[[R], None], result: R) -> None:
        """Call `done(result)`, now or in a later turn."""
        self._waiting.append(partial(done, result))
        self._send_some()

    def _send_some(self) -> None:
        while self._waiting and self._sent < SENT_PER_TURN:
            if not self._sent:
                self._clock.call_soon(self._next_turn)
            self._sent += 1
            self._waiting.popleft()()

    def _next_turn(self) -> None:
        self._sent = 0
        self._send_some()
