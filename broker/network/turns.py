"""Shares the event loop fairly among client connections. Runs on the loop thread.

In each turn of the event loop, requests may take TURN_NS together; a longer request ends the turn. Connections with further requests wait in a queue.
The one that has used the least time is the next, so a client with cheap requests does not wait for many expensive ones.

This is how operating systems share a CPU. Only differences between connections that compete count: `_level_ns` is the time that the last one in the
queue had used. A connection that used less in the meantime, or did nothing, continues CREDIT_NS below that level.

Steady and administrative requests (`Route.administrative`) have a queue each. That of administrative ones rests between its turns: a
record needs a dozen turns of the loop until it is acknowledged, and CPU time for other threads and nodes of the machine.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from typing import Any, Final

TURN_NS: Final = 1_000_000
TURN_SHARE_NS: Final = 500_000
"""Time that requests of one connection may take before others go first."""
AROUND_NS: Final = 20_000
"""Time to receive a request and to send its response. For a cheap one, this is more than the time in its handler."""
WINDOW_NS: Final = 2 * TURN_NS
CREDIT_NS: Final = 10_000_000
NEW_NS: Final = 2_000_000
"""A new connection begins above the level. Otherwise clients could open one for each expensive request."""
REST_MS_MAX: Final = 50
GIVE_WAY_FACTOR: Final = 5
OVERTAKING_NS: Final = 500_000_000
"""A waiting connection lets the others in the queue use about this much time first, however much it has used. One of its requests may have met a
garbage collection."""
_NEVER_NS: Final = 2**61


class CpuMeter:
    """Finds time in which the loop thread did not run. Its clock `cpu_ns` costs a system call, so it is read only after `due_ns`; None = never."""

    __slots__ = ("_cpu_ns", "_last_ns", "due_ns")

    def __init__(self, cpu_ns: Callable[[], int] | None) -> None:
        self._cpu_ns: Callable[[], int] = cpu_ns or int
        self._last_ns = self._cpu_ns()
        self.due_ns = _NEVER_NS if cpu_ns is None else 0

    def paused_ns(self, elapsed_ns: int, now_ns: int) -> int:
        """The part of the last `elapsed_ns` that exceeds all CPU time since the previous call."""
        before_ns, self._last_ns = self._last_ns, self._cpu_ns()
        self.due_ns = now_ns + TURN_NS
        return max(elapsed_ns - (self._last_ns - before_ns), 0)


class Share:
    """A connection in one queue. `spent_ns`: time that it has used, comparable with that of others; 0 = new."""

    __slots__ = ("spent_ns", "turns")

    def __init__(self, turns: Turns) -> None:
        self.turns = turns
        self.spent_ns = 0


class Turns:
    """One queue. `full`: its requests have used up this turn of the loop. `rest_factor`: after a full turn it rests for this multiple of their time,
    and longer if `give_way()` says that more urgent work is in progress.

    Invariant: `_begin` is scheduled while `full` is True, or while something waits.

    Requests that fill no turn cost no call of `_begin`: their time is added up over WINDOW_NS instead."""

    __slots__ = (
        "_call_later",
        "_call_soon",
        "_level_ns",
        "_number",
        "_queue",
        "_scheduled",
        "_since_ns",
        "_unrested_ns",
        "_used_ns",
        "full",
        "give_way",
        "rest_factor",
    )

    def __init__(
        self, call_soon: Callable[[Callable[[], None]], Any], call_later: Callable[[int, Callable[[], None]], Any], rest_factor: int
    ) -> None:
        """`call_later(milliseconds, callback)`."""
        self._call_soon = call_soon
        self._call_later = call_later
        self.rest_factor = rest_factor
        self._level_ns = 0
        self._queue: list[tuple[int, int, Callable[[], None]]] = []
        self._number = 0
        self._scheduled = False
        self._since_ns = 0
        self._unrested_ns = 0  # work since the last rest, or since the queue was last idle
        self._used_ns = 0
        self.full = False
        self.give_way: Callable[[], bool] = bool

    def charge(self, share: Share, elapsed_ns: int, now_ns: int) -> None:
        """A request has held the event loop for `elapsed_ns`, until `now_ns`."""
        start_ns = share.spent_ns
        if start_ns < self._level_ns - CREDIT_NS or not start_ns:
            start_ns = self.start_of(share)
        share.spent_ns = start_ns + elapsed_ns
        if not self._queue and start_ns > self._level_ns:
            self._level_ns = start_ns
        if now_ns - self._since_ns > WINDOW_NS:
            self._since_ns = now_ns - elapsed_ns
            self._used_ns = 0
            if not self._scheduled:
                self._unrested_ns = 0
        self._used_ns += elapsed_ns
        self._unrested_ns += elapsed_ns
        if self._used_ns > TURN_NS and not self.full:
            self.full = True
            self._schedule()

    def wait(self, share: Share, work: Callable[[], None]) -> None:
        """Call `work` in a later turn of the event loop, when `share` is the next."""
        share.spent_ns = min(self.start_of(share), self._level_ns + NEW_NS + OVERTAKING_NS // (len(self._queue) + 1))
        self._number += 1
        heapq.heappush(self._queue, (share.spent_ns, self._number, work))
        self._schedule()

    def start_of(self, share: Share) -> int:
        """`spent_ns` with which `share` would compete now. The lowest is the next."""
        return max(share.spent_ns, self._level_ns - CREDIT_NS) if share.spent_ns else self._level_ns + NEW_NS

    def lengthened(self, rest: int) -> int:
        """The time `rest`, or a multiple of it while more urgent work is in progress."""
        return rest * GIVE_WAY_FACTOR if self.give_way() else rest

    def end(self) -> None:
        """Begin nothing more in this turn of the event loop."""
        self.full = True

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._call_soon(self._begin)

    def _begin(self) -> None:
        """A new turn of the event loop."""
        rest_ms = min(self._unrested_ns * self.rest_factor // 1_000_000, REST_MS_MAX)
        if rest_ms and self._unrested_ns > TURN_NS:
            self._unrested_ns = 0
            self.full = True
            self._call_later(self.lengthened(rest_ms), self._serve)
        else:
            self._serve()

    def _serve(self) -> None:
        self._since_ns = self._used_ns = 0  # the next request begins a new window
        self.full = False
        queue = self._queue
        try:
            while queue and not self.full:
                spent_ns, _, work = heapq.heappop(queue)
                self._level_ns = max(self._level_ns, spent_ns)
                work()
        finally:
            self._scheduled = False
            if queue or self.full:
                self._schedule()
