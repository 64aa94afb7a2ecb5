"""Long work in steps, so that it never holds the event loop for more than some milliseconds. No asyncio.

The work is a generator that yields the cost of each step. It pauses when its costs add up to TURN, so anything may have changed after a `yield`.
Costs are counted, not measured: the simulator must be able to repeat a run.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterable
from functools import partial
from itertools import islice
from typing import TypeVar

from raft.api import Clock

TURN = 2_500
"""Cost of one turn of the event loop. An element of a response costs 1."""
LOOK, SEND, CHANGE = 10, 25, 50
"""Costs: to examine a partition or a group; to send a message or start a task; to begin a change of stored state."""
ELEMENTS_PER_STEP = TURN // 5
"""For loops in which a `yield` for each element would take longer than the work."""

R = TypeVar("R")
Steps = Generator[int, None, R]


def _turn(steps: Steps[R]) -> tuple[R] | None:
    cost = 0
    try:
        while cost < TURN:
            cost += next(steps)
    except StopIteration as end:
        return (end.value,)
    return None


def advance(steps: Steps[R]) -> R | None:
    """Do the work of one turn. Returns the result if it is complete."""
    ended = _turn(steps)
    return ended[0] if ended else None


def run_steps(steps: Steps[None], call_soon: Callable[[Callable[[], None]], object], wanted: Callable[[], bool] = lambda: True) -> None:
    """Do the work of one turn now, and the rest through `call_soon`. It is dropped when it is no longer `wanted`."""
    if wanted() and not _turn(steps):
        call_soon(partial(run_steps, steps, call_soon, wanted))


async def await_steps(steps: Steps[R], pause: Callable[[], Awaitable[None]]) -> R:
    """`run_steps` for a coroutine."""
    while not (ended := _turn(steps)):
        await pause()
    return ended[0]


def in_steps(elements: Iterable[R], weight: int = 1) -> Steps[list[R]]:
    """`yield from in_steps(elements)` is `list(elements)`. What they are made from must not change meanwhile. Each counts `weight` times."""
    found: list[R] = []
    rest = iter(elements)
    while more := list(islice(rest, ELEMENTS_PER_STEP // weight)):
        yield weight * len(more)
        found += more
    return found


class PacedCalls:
    """For steps that arrive one by one, as when a rebalance ends the wait of thousands of members.

    Invariant: `_next_turn` is scheduled while `_cost` > 0; calls wait only while `_cost` >= TURN."""

    __slots__ = ("_clock", "_cost", "_waiting")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._cost = 0
        self._waiting: deque[Callable[[], None]] = deque()

    def send(self, done: Callable[[R], None], result: R) -> None:
        """Call `done(result)`, now or in a later turn."""
        self._waiting.append(partial(done, result))
        self._send_some()

    def _send_some(self) -> None:
        while self._waiting and self._cost < TURN:
            if not self._cost:
                self._clock.call_soon(self._next_turn)
            self._cost += SEND
            self._waiting.popleft()()

    def _next_turn(self) -> None:
        self._cost = 0
        self._send_some()
