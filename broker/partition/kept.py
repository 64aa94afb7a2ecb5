"""The offsets that a partition keeps beyond its retention, because share groups have not finished them (docs/adr/0138). Pure."""

from __future__ import annotations

import sys
import zlib
from array import array
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import accumulate, chain
from operator import sub

import msgspec


class Kept(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """Replicated state, and the command that replaces it. Below `end_offset`, all offsets are deleted but some ranges.

    `packed`: the lengths of a deleted range, of a kept one, and so on from offset 0, as compressed little-endian i64.
    Invariant: a later `version` keeps no offset that an earlier one has deleted. So each replica may free the space whenever it likes.
    """

    version: int = 0
    end_offset: int = 0
    packed: bytes = b""

    @staticmethod
    def of(version: int, end_offset: int, bounds: Sequence[int]) -> Kept:
        """`bounds`: first and stop of each kept range, ascending."""
        lengths = array("q", map(sub, bounds, chain([0], bounds)))
        if sys.byteorder == "big":
            lengths.byteswap()
        return Kept(version, end_offset, zlib.compress(lengths, 1))

    @cached_property
    def _bounds(self) -> array[int]:
        """They end with `end_offset`, which begins a range without a stop."""
        lengths = array("q", zlib.decompress(self.packed) if self.packed else b"")
        if sys.byteorder == "big":
            lengths.byteswap()
        return array("q", chain(accumulate(lengths), [self.end_offset]))

    @cached_property
    def _totals(self) -> array[int]:
        """The number of kept offsets before each range."""
        return array("q", accumulate(map(sub, self._bounds[1::2], self._bounds[::2]), initial=0))

    @cached_property
    def deleted_end(self) -> int:
        """The offset after the last deleted one, or 0. All from here on are kept."""
        bounds = self._bounds
        place = len(bounds) - 1
        while place and bounds[place - 1] == bounds[place]:
            place -= 2
        return bounds[place]

    @property
    def range_count(self) -> int:
        return len(self._bounds) // 2

    def count(self, first: int, stop: int) -> int:
        """How many offsets from `first` to before `stop` are not deleted."""
        return max(self._count_below(stop) - self._count_below(first), 0)

    def _count_below(self, offset: int) -> int:
        place = bisect_right(self._bounds, offset)
        inside = offset - self._bounds[place - 1] if place % 2 else 0
        return self._totals[place // 2] + inside

    def ranges(self, first: int, stop: int) -> Iterator[tuple[int, int]]:
        """First and stop of each series of these offsets that is not deleted."""
        bounds = self._bounds
        for place in range(bisect_right(bounds, first) // 2 * 2, len(bounds), 2):
            low = max(first, bounds[place])
            if low >= stop:
                return
            is_last = place + 1 == len(bounds)
            yield low, stop if is_last else min(stop, bounds[place + 1])


ALL_KEPT = Kept()
