"""The lines of a queue's keys, and the rounds in which they take turns (docs/adr/0126). Pure.

A round gives each line at least one turn, in the order of their first offsets. So no key waits for the backlog of another. But a strict rotation
would scatter a large response over the log. So a line can get a few turns in a round: each line if responses are large, and those with the oldest
records if there are many lines.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush
from itertools import chain, filterfalse

TURNS_MAX = 8
"""Of a line in a round."""
LINES_PER_TURN, RECORDS_PER_TURN = 100, 16
"""So many lines in a round, or records in a response, allow one more."""


class Line:
    """The waiting records of one key. Its `offsets` ascend, and those before `start` have left, so that none has to move.

    `room`: how many more records of the key may be out. It is negative while members have too many from before the limit.
    `is_listed`: it is in the rounds. `turns`: those that it has had in the round with the number `round`.
    """

    __slots__ = ("is_listed", "key", "offsets", "room", "round", "start", "turns")

    def __init__(self, key: bytes, room: int) -> None:
        self.key = key
        self.room = room
        self.offsets = array("q")
        self.start = 0
        self.is_listed = False
        self.round = -1
        self.turns = 0

    def __len__(self) -> int:
        return len(self.offsets) - self.start

    def __lt__(self, other: Line) -> bool:
        """A record can be in two lines, if its batch was unreadable only once."""
        return self.key < other.key

    @property
    def first(self) -> int:
        return self.offsets[self.start]

    def add(self, offset: int) -> bool:
        """Returns whether it is new."""
        offsets = self.offsets
        if not offsets or offset > offsets[-1]:
            offsets.append(offset)
            return True
        place = bisect_left(offsets, offset, self.start)
        is_new = offsets[place] != offset
        if is_new:
            offsets.insert(place, offset)
        return is_new

    def pop(self) -> int:
        """Remove and return the first offset."""
        offset = self.offsets[self.start]
        self.start += 1
        if 2 * self.start >= len(self.offsets):
            self._shrink()
        return offset

    def remove(self, first: int, stop: int, selects: Callable[[int], bool] | None = None) -> array[int]:
        """Remove the offsets from `first` to before `stop`, or those of them that `selects` accepts. Returns all of that span."""
        low = bisect_left(self.offsets, first, self.start)
        span = slice(low, bisect_left(self.offsets, stop, low))
        found = self.offsets[span]
        if found:
            self.offsets[span] = array("q", filterfalse(selects, found) if selects else ())
            self._shrink()
        return found

    def _shrink(self) -> None:
        del self.offsets[: self.start]
        self.start = 0


class Rounds:
    """Chooses the line whose turn it is.

    `_present`: heap of the lines that may get a turn in this round, by their first offsets when they were listed. `_next`: those that wait for
    the next round. `_open_turns`: turns until the round closes. From then on, it serves only the lines that it has passed over.

    Invariant: a line is in one of the two, once, exactly if it `is_listed`.
    """

    def __init__(self) -> None:
        self._present: list[tuple[int, Line]] = []
        self._next: list[tuple[int, Line]] = []
        self._number = 0
        self._turns_max = 1
        self._open_turns = 0

    def __len__(self) -> int:
        return len(self._present) + len(self._next)

    def __iter__(self) -> Iterator[Line]:
        return (line for _, line in chain(self._present, self._next))

    def add(self, line: Line) -> None:
        """List a line that has a record."""
        line.is_listed = True
        has_had_its_turns = line.round == self._number and line.turns >= self._turns_max
        if has_had_its_turns or self._open_turns <= 0:
            self._next.append((line.first, line))
        else:
            heappush(self._present, (line.first, line))

    def pop(self, wanted: int, places: int) -> Line | None:
        """`wanted`: the records for the response. `places`: how many of them one key may have."""
        if not self._present:
            if not self._next:
                return None
            self._begin(min(max(wanted // RECORDS_PER_TURN, 1), places, TURNS_MAX))
        line = heappop(self._present)[1]
        line.is_listed = False
        line.turns = line.turns + 1 if line.round == self._number else 1
        line.round = self._number
        self._open_turns -= 1
        if self._open_turns == 0:
            self._close()
        return line

    def _begin(self, turns_of_each: int) -> None:
        self._present = self._next
        self._next = []
        heapify(self._present)
        count = len(self._present)
        self._number += 1
        self._turns_max = min(max(count // LINES_PER_TURN, turns_of_each), TURNS_MAX)
        self._open_turns = max(count * self._turns_max // 2, count * turns_of_each)

    def _close(self) -> None:
        self._next += [entry for entry in self._present if entry[1].round == self._number]
        self._present = [entry for entry in self._present if entry[1].round != self._number]
        heapify(self._present)
