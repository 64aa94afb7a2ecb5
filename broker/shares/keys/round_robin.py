"""The queue of one key, and the round robin in which the keys take turns (docs/adr/0126). Pure.

A round gives each key at least one turn, in the order of their first offsets. So no key waits for the backlog of another. But a strict rotation
would scatter a large response over the log. So a key can get a few turns in a round: each key if responses are large, and those with the oldest
jobs if there are many keys.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush
from itertools import chain, filterfalse

TURNS_MAX = 8
"""A key gets at most so many turns in a round."""
QUEUES_PER_TURN, RECORDS_PER_TURN = 100, 16
"""So many key queues in a round, or records in a response, allow one more turn."""


class KeyQueue:
    """Holds the waiting jobs of one key."""

    __slots__ = ("free_slots", "is_listed", "key", "offsets", "round", "start", "turns")

    def __init__(self, key: bytes, free_slots: int) -> None:
        self.key = key
        self.free_slots = free_slots
        """Members may get so many more jobs of the key. It is negative while they have too many from before the limit."""
        self.offsets = array("q")
        """They ascend. Those before the index `start` have left, and stay only so that the others need not move."""
        self.start = 0
        self.is_listed = False
        """It is in the round robin."""
        self.round = -1
        self.turns = 0
        """It has had so many turns in the round with the number `round`."""

    def __len__(self) -> int:
        return len(self.offsets) - self.start

    def __bool__(self) -> bool:
        return len(self.offsets) > self.start

    @property
    def first(self) -> int:
        return self.offsets[self.start]

    def add(self, offset: int) -> bool:
        """Add a job, and return whether it is new."""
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
        """Remove the offsets from `first` to before `stop`, or those of them that `selects` accepts. Return all that were in that span."""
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


Entry = tuple[int, bytes, KeyQueue]
"""A key queue with its first offset. The key breaks a tie: a job can be in two key queues, if its batch was unreadable only once."""


class RoundRobin:
    """Chooses the key queue whose turn it is.

    Invariant: a key queue is in `_present` or `_next`, once, exactly if it `is_listed`.
    """

    def __init__(self) -> None:
        self._present: list[Entry] = []
        """This heap has the key queues that may get a turn in this round, by their first offsets when they were listed."""
        self._next: list[Entry] = []
        """These wait for the next round."""
        self._number = 0
        self._turns_max = 1
        self._open_turns = 0
        """The round closes after so many more turns. From then on, it serves only the keys that it has passed over."""

    def __len__(self) -> int:
        return len(self._present) + len(self._next)

    def __bool__(self) -> bool:
        return bool(self._present or self._next)

    def __iter__(self) -> Iterator[KeyQueue]:
        for _, _, queue in chain(self._present, self._next):
            yield queue

    def add(self, queue: KeyQueue) -> None:
        """List a key queue that has a job."""
        queue.is_listed = True
        has_had_its_turns = queue.round == self._number and queue.turns >= self._turns_max
        entry = (queue.first, queue.key, queue)
        if has_had_its_turns or self._open_turns <= 0:
            self._next.append(entry)
        else:
            heappush(self._present, entry)

    def pop(self, wanted: int, slots: int) -> KeyQueue | None:
        """Return the next key queue. The response may get `wanted` jobs, and `slots` of them from one key."""
        if not self._present:
            if not self._next:
                return None
            self._begin(min(max(wanted // RECORDS_PER_TURN, 1), slots, TURNS_MAX))
        queue = heappop(self._present)[2]
        queue.is_listed = False
        queue.turns = queue.turns + 1 if queue.round == self._number else 1
        queue.round = self._number
        self._open_turns -= 1
        if self._open_turns == 0:
            self._close()
        return queue

    def _begin(self, turns_of_each: int) -> None:
        self._present = self._next
        self._next = []
        heapify(self._present)
        count = len(self._present)
        self._number += 1
        self._turns_max = min(max(count // QUEUES_PER_TURN, turns_of_each), TURNS_MAX)
        self._open_turns = max(count * self._turns_max // 2, count * turns_of_each)

    def _close(self) -> None:
        self._next += [entry for entry in self._present if entry[2].round == self._number]
        self._present = [entry for entry in self._present if entry[2].round != self._number]
        heapify(self._present)
