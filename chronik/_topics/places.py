"""Shares the calls that a process may run at once among its handlers. It does no I/O; times are in seconds.

- A free place goes to the waiting handler with the fewest calls. Among equals, they take turns.
- A handler that has waited for its turn may have no job at hand: it has given its job back to other processes, or it has finished a quick one.
  A place then stays free while it fetches. Otherwise slow handlers would take each place first.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from math import inf
from typing import Protocol

PATIENCE_SHARE = 0.1
"""A place stays free for this share of the handler's longest wait. So places are idle only where they are rarely free, and only briefly."""
PATIENCE_S_MAX = 1.0


class Taker(Protocol):
    """A taker is the worker of a handler."""

    @property
    def busy(self) -> int:
        """It has so many places."""

    @property
    def stuck_count(self) -> int:
        """So many of its calls are stuck."""

    @property
    def room(self) -> int:
        """Its own limit allows so many more."""

    def begin_jobs(self, count: int) -> int:
        """Begin up to so many jobs, and return how many it had."""


@dataclass(slots=True)
class _Turn:
    """A turn is the position of a taker in the line."""

    since_s: float
    """It has waited for a place since this time, which is infinite if it does not."""
    patience_s: float = 0.0
    until_s: float = inf
    """It leaves the line at this time, unless it has a job by then."""

    def end_wait(self, now_s: float) -> None:
        waited_s = now_s - self.since_s
        self.since_s = inf
        self.patience_s = max(self.patience_s, min(PATIENCE_SHARE * waited_s, PATIENCE_S_MAX))
        self.until_s = min(self.until_s, now_s + self.patience_s)


class Places:
    """Hands out places, and never more than `limit` at once. Stuck calls keep theirs, because they keep their threads and connections."""

    def __init__(self, limit: int | None = None) -> None:
        self.limit = sys.maxsize if limit is None else limit
        self.takers: list[Taker] = []
        self.closed_until_s = -inf
        """It hands out no place before this time, because a call runs alone."""
        self._line: dict[Taker, _Turn] = {}

    @property
    def free(self) -> int:
        return self.limit - self.taken

    @property
    def taken(self) -> int:
        return sum(taker.busy for taker in self.takers)

    @property
    def are_all_stuck(self) -> bool:
        return sum(taker.stuck_count for taker in self.takers) >= self.limit

    def share_of(self, taker: Taker) -> int:
        """Return for how many calls it may hold jobs. Others may take the free places first, so under a limit this only doubles step by step."""
        if self.limit == sys.maxsize:
            return self.limit
        return taker.busy + max(min(taker.busy, self.free), 1)

    def ask(self, taker: Taker, now_s: float) -> None:
        """Put a taker that may have jobs into the line."""
        turn = self._line.get(taker)
        if turn is None or turn.until_s <= now_s:
            self._line.pop(taker, None)
            self._line[taker] = _Turn(now_s)
        else:
            turn.since_s = min(turn.since_s, now_s)
            turn.until_s = inf

    def hand_out(self, now_s: float) -> float:
        """Let the takers in the line begin jobs. Returns when to call again, because a place that is kept free may then go to another."""
        if now_s < self.closed_until_s:
            return self.closed_until_s
        free = self.free
        rooms = {taker: taker.room for taker in self._line}
        waiting = [taker for taker, room in rooms.items() if room > 0]
        again_s = inf
        while free > 0 and waiting:
            taker = min(waiting, key=lambda one: one.busy)
            portion = min(max(free // len(waiting), 1), rooms[taker])
            waiting.remove(taker)
            turn = self._line[taker]
            turn.end_wait(now_s)
            begun = taker.begin_jobs(portion)
            if begun:
                free -= begun
                rooms[taker] -= begun
                self._line[taker] = self._line.pop(taker)
                turn.until_s = inf
                if rooms[taker]:
                    turn.since_s = now_s
                    waiting.append(taker)
            elif now_s < turn.until_s:
                free -= 1
                again_s = min(again_s, turn.until_s)
            else:
                del self._line[taker]
        return again_s if waiting else inf
