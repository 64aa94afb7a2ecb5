"""Decides which TLS handshake a port answers next, and which one it gives up in a crowd. Loop thread only.

The answer to a client's first message is the expensive step, so the rules protect the handshakes that have got it:
- A waiting handshake has cost nothing. If too many wait, the oldest is dropped.
- An answered one is dropped only if its client has stalled, and another one needs its place.
- The newest is answered first. So in a crowd the work goes to clients whose own time limit is far away, and old connections delay nobody.
- One is answered in each turn of the event loop, so that connected clients are served in between.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

WAITING_MAX = 5_000
ANSWERED_MAX = 1_024
"""Each has the buffers of a TLS connection."""
STALLED_S = 5.0
"""A client that has not finished so long after its answer has stalled. One process that connects hundreds of clients can need seconds."""

Handshake = asyncio.Task[None]


class HandshakeQueue:
    """Orders and limits the handshakes in progress. Each is a task, and leaves the queue when it ends.

    `drop(handshake, why)` must cancel it. `stalled_s`: replaces STALLED_S.
    Invariant: a handshake is either in `_waiting` or in `_answered`; `_ready` is a part of `_waiting`.
    """

    def __init__(self, waiting_max: int, drop: Callable[[Handshake, str], None], stalled_s: float = 0) -> None:
        self._stalled_s = stalled_s or STALLED_S
        self._waiting_max = waiting_max
        self._answered_max = min(ANSWERED_MAX, waiting_max // 2)
        self._drop = drop
        self._waiting: dict[Handshake, None] = {}  # oldest first
        self._ready: dict[Handshake, asyncio.Future[None]] = {}  # those whose first message has arrived, with their turns; oldest first
        self._answered: dict[Handshake, float] = {}  # with the loop's time of the answer; oldest first
        self._next: asyncio.Handle | None = None
        self._stall_timer: asyncio.TimerHandle | None = None

    def add(self, handshake: Handshake) -> None:
        if len(self._waiting) >= self._waiting_max:
            self._give_up(next(iter(self._waiting)), f"it was the oldest of {self._waiting_max} that waited for their TLS handshakes")
        self._waiting[handshake] = None
        handshake.add_done_callback(self._remove)

    async def wait_for_turn(self) -> None:
        """Return when the calling handshake may answer its client."""
        handshake = asyncio.current_task()
        assert handshake is not None
        turn = self._ready[handshake] = handshake.get_loop().create_future()
        self._schedule()
        await turn

    def _remove(self, handshake: Handshake) -> None:
        self._waiting.pop(handshake, None)
        self._ready.pop(handshake, None)
        self._answered.pop(handshake, None)
        self._schedule()

    def _give_up(self, handshake: Handshake, why: str) -> None:
        self._remove(handshake)
        self._drop(handshake, why)

    def _schedule(self) -> None:
        if self._ready and self._next is None:
            self._next = asyncio.get_running_loop().call_soon(self._maybe_answer)

    def _maybe_answer(self) -> None:
        self._next = None
        if not self._ready or not self._make_room():
            return
        handshake, turn = self._ready.popitem()
        if not turn.cancelled():
            del self._waiting[handshake]
            self._answered[handshake] = handshake.get_loop().time()
            turn.set_result(None)
        self._schedule()

    def _make_room(self) -> bool:
        """Return whether a further handshake may be answered. If not, look again when the oldest has stalled."""
        if len(self._answered) < self._answered_max:
            return True
        loop = asyncio.get_running_loop()
        oldest, answered_s = next(iter(self._answered.items()))
        left_s = answered_s + self._stalled_s - loop.time()
        if left_s <= 0:
            self._give_up(oldest, f"its TLS handshake stood still for {self._stalled_s:g} s, and others needed its place")
            return True
        if self._stall_timer is not None:
            self._stall_timer.cancel()
        self._stall_timer = loop.call_later(left_s, self._schedule)
        return False
