"""The turns of the keys in one queue: which record has its key, and which records wait for it. Pure; derived from the log, and never stored.

A key is *held* by the one record whose turn it is, until that is finished. Its other records wait in a *line*, in the order of their offsets.
An *intruder* is a record that a member has without a turn, from before the order began or from an earlier leader. It holds its key, too, but
goes into the line when it has failed.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import NamedTuple

RECORD_BYTES, KEY_BYTES = 8, 300
"""Memory for a record in a line, and for a key that is held."""
HOT_RECORDS = 16
"""A key is hot when its line is so long."""


class Longest(NamedTuple):
    """The longest line. `offset`: of its first record, -1 if no record waits."""

    records: int = 0
    offset: int = -1


class _Line:
    """Offsets in ascending order. Those before `_start` have left, so that the first of a million leaves without moving the others."""

    __slots__ = ("_offsets", "_start")

    def __init__(self) -> None:
        self._offsets = array("q")
        self._start = 0

    def __len__(self) -> int:
        return len(self._offsets) - self._start

    @property
    def first(self) -> int:
        return self._offsets[self._start]

    def add(self, offset: int) -> bool:
        """Returns whether it is new."""
        offsets = self._offsets
        if not offsets or offset > offsets[-1]:
            offsets.append(offset)
            return True
        place = bisect_left(offsets, offset, self._start)
        is_new = offsets[place] != offset
        if is_new:
            offsets.insert(place, offset)
        return is_new

    def remove(self, first: int, stop: int) -> int:
        """Remove the offsets from `first` to before `stop`, and return their number."""
        low = bisect_left(self._offsets, first, self._start)
        high = bisect_left(self._offsets, stop, low)
        if low == self._start and 2 * high < len(self._offsets):
            self._start = high
        else:
            del self._offsets[low:high]
            del self._offsets[: self._start]
            self._start = 0
        return high - low


class Lines:
    """The waiting records of a queue, in one first-in, first-out line for each key.

    `waiting`: the records in all lines. `freed`: keys whose line may move on. `has_passed_hot_key`: since it was last cleared.
    `_held`: the key of each record that holds one.

    Invariants: `_holders` counts the holders of each key, and has 0 only for a key in `freed`. Each key with a line is in it. No line is empty.
    """

    def __init__(self) -> None:
        self.waiting = 0
        self.freed: list[bytes] = []
        self.has_passed_hot_key = False
        self._held: dict[int, bytes] = {}
        self._holders: dict[bytes, int] = {}
        self._intruders: set[int] = set()
        self._lines: dict[bytes, _Line] = {}

    @property
    def size_bytes(self) -> int:
        return RECORD_BYTES * self.waiting + KEY_BYTES * len(self._holders)

    def longest(self) -> Longest:
        line = max(self._lines.values(), key=len, default=None)
        return Longest() if line is None else Longest(len(line), line.first)

    def holds_key(self, offset: int) -> bool:
        return offset in self._held

    def holders(self, keys: Sequence[bytes]) -> list[int]:
        """For each key, the offset of a record that holds it, or -1."""
        wanted = self._holders.keys() & keys
        found = {key: offset for offset, key in self._held.items() if key in wanted} if wanted else {}
        return [found.get(key, -1) for key in keys]

    def enter(self, first: int, keys: Iterable[bytes | None]) -> list[int]:
        """Consecutive records that no member has ask for their turn. Returns those that have it; one without a key always does."""
        held, holders = self._held, self._holders
        going: list[int] = []
        for offset, key in enumerate(keys, first):
            if key is None:
                going.append(offset)
            elif key not in holders:
                holders[key] = 1
                held[offset] = key
                going.append(offset)
            elif offset not in held:
                self._line_up(offset, key)
            elif offset in self._intruders:
                self._line_up(offset, key)  # first, or the key would be forgotten
                self._let_go(offset)
            else:
                going.append(offset)
        return going

    def _line_up(self, offset: int, key: bytes) -> None:
        line = self._lines.get(key)
        if line is None:
            line = self._lines[key] = _Line()
        self.waiting += line.add(offset)

    def _leave(self, key: bytes, first: int, stop: int) -> None:
        line = self._lines[key]
        self.waiting -= line.remove(first, stop)
        if not line:
            del self._lines[key]

    def intrude(self, offset: int, key: bytes | None) -> None:
        """A member has this record, whether it is its turn or not."""
        if key is None or offset in self._held:
            return
        self._holders[key] = self._holders.get(key, 0) + 1
        self._held[offset] = key
        self._intruders.add(offset)
        if key in self._lines:
            self._leave(key, offset, offset + 1)

    def let_go(self, offsets: range) -> None:
        """These records no longer hold their keys."""
        held = self._held
        candidates = offsets if len(offsets) <= len(held) else [offset for offset in held if offset in offsets]
        for offset in candidates:
            if offset in held:
                self._let_go(offset)

    def _let_go(self, offset: int) -> None:
        key = self._held.pop(offset)
        self._intruders.discard(offset)
        self._holders[key] -= 1
        if self._holders[key]:
            return
        if key in self._lines:
            self.freed.append(key)
        else:
            del self._holders[key]

    def pass_turns(self) -> list[int]:
        """Give each free key to the first record in its line. Returns these records in the order of their offsets."""
        going: list[int] = []
        for key in self.freed:
            if self._holders.get(key) != 0:
                continue  # an intruder has taken it, or it is in `freed` twice
            line = self._lines.get(key)
            if line is None:
                del self._holders[key]
                continue
            offset = line.first
            if len(line) >= HOT_RECORDS:
                self.has_passed_hot_key = True
            self._leave(key, offset, offset + 1)
            self._holders[key] = 1
            self._held[offset] = key
            going.append(offset)
        self.freed = []
        return sorted(going)

    def trim(self, log_start_offset: int) -> None:
        """Take deleted records out of the lines."""
        for key in [key for key, line in self._lines.items() if line.first < log_start_offset]:
            self._leave(key, 0, log_start_offset)
