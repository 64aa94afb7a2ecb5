"""Caches small slices of the log for a queue that is scheduled by key. Pure.

The round robin jumps through the log, from one key's burst to the next. A queue cannot keep a whole window for each key, and without a slice it
would read and open a batch for every job.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Callable

from broker.partition.api import ReadResult
from broker.shares.reading.open_batch import OpenBatch
from broker.shares.reading.window import Window
from chronik._kafka.errors import ErrorCode

SLICES_BYTES, LEAN_SLICES_BYTES = 12 << 20, 1 << 20
"""The slices of one queue take at most this much. The second limit applies when the windows of its node have used up their memory."""
SLICE_BYTES_MIN, SLICE_BYTES_MAX = 4 << 10, 128 << 10
BATCH_BYTES = 200
"""A window takes this much memory for each batch, beside its data."""


class _PartOfBatch(Window):
    """A window with some records of one batch, which is open."""

    def __init__(self, part: OpenBatch) -> None:
        super().__init__(part.offsets[0], ReadResult(ErrorCode.NONE))
        self.stop = part.offsets[-1] + 1
        self.firsts.append(self.start)
        self.stops.append(self.stop)
        self.keep(0, part)

    def last_whole(self, place: int, first: int, stop: int, bytes_max: int) -> int:
        return place - 1


class SliceCache:
    """Keeps the slices of one queue, and drops the oldest first. Each slice is a window that begins with the next job of a key."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._slices: dict[int, Window] = {}
        """The key is the first offset, and the oldest slice comes first."""
        self._sizes: dict[int, int] = {}
        self._starts: list[int] = []
        """These are the same offsets, in ascending order."""

    def find(self, offset: int) -> Window | None:
        place = bisect_right(self._starts, offset)
        if not place:
            return None
        cached = self._slices[self._starts[place - 1]]
        return cached if offset < cached.stop else None

    def is_open(self, offset: int) -> bool:
        """Return whether a slice has the batch of this offset open."""
        cached = self.find(offset)
        return cached is not None and cached.place_of(offset) in cached.opened

    def add(self, window: Window, offset: int, keys: int, is_lean: bool) -> None:
        """Copy the records from `offset` on, which no slice has, unless the first is too large. Each of so many `keys` gets an equal share."""
        bytes_max = LEAN_SLICES_BYTES if is_lean else SLICES_BYTES
        cached = _cut(window, offset, min(max(2 * bytes_max // (3 * max(keys, 1)), SLICE_BYTES_MIN), SLICE_BYTES_MAX))
        if cached is None:
            return
        used_up = self.find(offset - 1)
        if used_up is not None:
            self._remove(used_up.start)
        self._slices[offset] = cached
        self._sizes[offset] = 0
        insort(self._starts, offset)
        self.count(cached)
        while self.size_bytes > bytes_max:
            self._remove(next(iter(self._slices)))

    def count(self, window: Window) -> None:
        """Update the size of a window, if it is one of the slices."""
        if self._slices.get(window.start) is window:
            size_bytes = window.size_bytes + BATCH_BYTES * len(window.firsts)
            self.size_bytes += size_bytes - self._sizes[window.start]
            self._sizes[window.start] = size_bytes

    def remove(self, selects: Callable[[Window], bool]) -> None:
        for start in [start for start, cached in self._slices.items() if selects(cached)]:
            self._remove(start)

    def _remove(self, start: int) -> None:
        self.size_bytes -= self._sizes.pop(start)
        del self._slices[start]
        del self._starts[bisect_right(self._starts, start) - 1]


def _cut(window: Window, offset: int, bytes_max: int) -> Window | None:
    """Return whole batches if one fits into a third of `bytes_max`, which leaves room to open them. Otherwise return a part of an open batch."""
    place = window.place_of(offset)
    last = window.last_within(place, bytes_max // 3)
    if last >= place:
        return Window(offset, ReadResult(ErrorCode.NONE, [window.batches(place, last)]))
    batch = window.opened.get(place)
    part = None if batch is None else batch.part(offset, bytes_max)
    return None if part is None else _PartOfBatch(part)
