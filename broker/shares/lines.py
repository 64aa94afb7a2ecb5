"""The places of the keys in one queue: which records have one, and which wait for one. Pure; derived from the log, and never stored.

Each due record waits in the *line* of its key. With its turn it *holds* one of the key's places. An *intruder* is a record that a member has
without a turn, from before the limit or from an earlier leader. It holds a place, too, but goes into the line when it has failed.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from broker.shares.cutting import NO_KEY
from broker.shares.rounds import Line, Rounds

RECORD_BYTES, KEY_BYTES = 8, 400
"""Memory for a record in a line, and for a line."""


class Longest(NamedTuple):
    """The longest of some lines. `offset`: of its first record, -1 if there is no line."""

    records: int = 0
    offset: int = -1

    @staticmethod
    def of(lines: Iterable[Line]) -> Longest:
        line = max(lines, key=len, default=None)
        return Longest() if line is None else Longest(len(line), line.first)


class Lines:
    """The due records of a queue, in one first-in, first-out line for each key. Those without a key share a line that always has room.

    `waiting`: the records in all lines. `replaced`: see `NewestLines`. `_held`: the line of each record that holds a place.

    Invariants: a line with a record and with room is in `rounds`. A line exists while it has a record or a holder, or is in `rounds`.
    """

    def __init__(self, places: int = 1) -> None:
        self.waiting = 0
        self.rounds = Rounds()
        self.replaced: set[int] = set()
        self._places = places
        self._held: dict[int, Line] = {}
        self._intruders: set[int] = set()
        self._lines: dict[bytes, Line] = {}

    @property
    def size_bytes(self) -> int:
        return RECORD_BYTES * self.waiting + KEY_BYTES * len(self._lines)

    @property
    def key_count(self) -> int:
        return len(self._lines)

    def holds_key(self, offset: int) -> bool:
        return offset in self._held

    def holders(self, keys: Sequence[bytes]) -> list[int]:
        """For each key, the offset of a record that holds it if it has no room, or else -1."""
        full = {key for key in self._lines.keys() & keys if self._lines[key].room <= 0}
        found = {line.key: offset for offset, line in self._held.items() if line.key in full} if full else {}
        return [found.get(key, -1) for key in keys]

    def blocked(self) -> list[Line]:
        """The lines whose records wait for a place, not only for a turn."""
        return [line for line in dict.fromkeys(self._held.values()) if line.room <= 0 and line]

    def blocking_offset(self) -> int:
        """An offset that changes when the oldest of the `blocked` lines moves; -1 if there is none."""
        return min((line.first for line in self.blocked()), default=-1)

    def offered(self, wanted: int) -> int:
        """How many records could have their turn now, up to `wanted`."""
        count = 0
        for line in self.rounds:
            count += max(min(len(line), line.room), 1)
            if count >= wanted:
                return wanted
        return count

    # Records come

    def enter(self, first: int, keys: Iterable[bytes | None]) -> list[int]:
        """Line up consecutive records that no member has. Returns those that need no turn, because they still hold their place."""
        held = self._held
        holding: list[int] = []
        for offset, key in enumerate(keys, first):
            if key is None:
                continue
            if offset in held:
                if offset not in self._intruders:
                    holding.append(offset)
                    continue
                self._let_go(offset)
            line = self._line_of(key)
            self._line_up(line, offset)
            if not line.is_listed and line.room > 0:
                self.rounds.add(line)
        return holding

    def announce(self, first: int, keys: Iterable[bytes | None]) -> None:
        """Note consecutive records that will enter when their delay ends."""

    def intrude(self, offset: int, key: bytes | None) -> None:
        """A member has this record, whether it is its turn or not."""
        if key is None or offset in self._held:
            return
        line = self._line_of(key)
        self.waiting -= len(line.remove(offset, offset + 1))
        if key != NO_KEY:
            line.room -= 1
            self._held[offset] = line
            self._intruders.add(offset)
        self._place(line)

    def _line_of(self, key: bytes) -> Line:
        line = self._lines.get(key)
        if line is None:
            line = self._lines[key] = Line(key, sys.maxsize if key == NO_KEY else self._places)
        return line

    def _line_up(self, line: Line, offset: int) -> None:
        self.waiting += line.add(offset)

    def _place(self, line: Line) -> None:
        """Restore the invariants for a line that has changed."""
        if line.is_listed:
            return
        if line.offsets:
            if line.room > 0:
                self.rounds.add(line)
        elif line.room >= self._places:
            del self._lines[line.key]

    # Records go

    def take_turns(self, wanted: int) -> list[int]:
        """Give a place to the next records. Returns them in the order of their offsets."""
        going: list[int] = []
        while len(going) < wanted and (line := self.rounds.pop(wanted, self._places)) is not None:
            if line.offsets and line.room > 0:  # either may have changed since it was listed
                offset = line.pop()
                going.append(offset)
                if line.key != NO_KEY:
                    line.room -= 1
                    self._held[offset] = line
            self._place(line)
        self.waiting -= len(going)
        return sorted(going)

    def let_go(self, offsets: range) -> None:
        """These records no longer hold their places."""
        held = self._held
        candidates = offsets if len(offsets) <= len(held) else [offset for offset in held if offset in offsets]
        for offset in candidates:
            if offset in held:
                self._let_go(offset)

    def take_back(self, offsets: range) -> None:
        """These records have failed, and give up their places until they enter again."""
        self.let_go(offsets)

    def _let_go(self, offset: int) -> None:
        line = self._held.pop(offset)
        self._intruders.discard(offset)
        line.room += 1
        self._place(line)

    def remove(self, first: int, stop: int, selects: Callable[[int], bool] | None = None) -> None:
        """Take deleted or cancelled records out of the lines. The arguments are those of `Line.remove`."""
        for line in [one for one in self._lines.values() if one.offsets and one.offsets[-1] >= first and one.first < stop]:
            self.waiting -= len(line)
            line.remove(first, stop, selects)
            self.waiting += len(line)
            self._place(line)


class NewestLines(Lines):
    """Lines that have only the newest due record of each key.

    It replaces all older ones that no member has, also those that are delayed or have failed. Otherwise they would run after it.
    `replaced`: these records, until the queue finishes them. `_later`: by key, those that are not due yet.
    """

    def __init__(self) -> None:
        super().__init__()
        self._later: dict[bytes, Line] = {}
        self._later_records = 0

    @property
    def size_bytes(self) -> int:
        return super().size_bytes + RECORD_BYTES * self._later_records + KEY_BYTES * len(self._later)

    def blocking_offset(self) -> int:
        """The record in a line changes with each new value, also while its key hangs."""
        return min((offset for offset, line in self._held.items() if line), default=-1)

    def announce(self, first: int, keys: Iterable[bytes | None]) -> None:
        for offset, key in enumerate(keys, first):
            if key is not None and key != NO_KEY:
                self._keep_for_later(offset, key)

    def take_back(self, offsets: range) -> None:
        for offset in offsets:
            if offset in self._held:
                self._keep_for_later(offset, self._held[offset].key)
                self._let_go(offset)

    def remove(self, first: int, stop: int, selects: Callable[[int], bool] | None = None) -> None:
        super().remove(first, stop, selects)
        for key in [key for key, later in self._later.items() if later.offsets[-1] >= first and later.first < stop]:
            self._take_later(key, first, stop, selects)

    def _keep_for_later(self, offset: int, key: bytes) -> None:
        line = self._lines.get(key)
        if line and line.first > offset:
            self.replaced.add(offset)
            return
        if key not in self._later:
            self._later[key] = Line(key, 0)
        self._later_records += self._later[key].add(offset)

    def _take_later(self, key: bytes, first: int, stop: int, selects: Callable[[int], bool] | None = None) -> Sequence[int]:
        later = self._later[key]
        self._later_records -= len(later)
        taken = later.remove(first, stop, selects)
        self._later_records += len(later)
        if not later:
            del self._later[key]
        return taken

    def _line_up(self, line: Line, offset: int) -> None:
        if line.key in self._later:
            self.replaced.update(older for older in self._take_later(line.key, 0, offset + 1) if older < offset)
        if line.key == NO_KEY or not line.offsets:
            super()._line_up(line, offset)
        elif line.first != offset:
            self.replaced.add(min(line.first, offset))
            line.offsets[line.start] = max(line.first, offset)
