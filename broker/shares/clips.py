"""Small windows with the records whose turn it is, and those that follow them. Pure.

Turns jump through the log, from one key's burst to the next. A queue cannot keep a whole window for each key, and without a clip it would read
and open a batch for every job.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Callable

from broker.partition.api import ReadResult
from broker.shares.cutting import OpenBatch
from broker.shares.window import Window
from chronik._kafka.errors import ErrorCode

CLIPS_BYTES, LEAN_CLIPS_BYTES = 12 << 20, 1 << 20
"""Of one queue. The second applies when the windows of its node have used up their memory."""
CLIP_BYTES_MIN, CLIP_BYTES_MAX = 4 << 10, 128 << 10
BATCH_BYTES = 200
"""Memory of a window for each batch, beside its data."""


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


class Clips:
    """The clips of one queue, by their first offsets, the oldest first. `_starts`: these offsets in ascending order."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._clips: dict[int, Window] = {}
        self._sizes: dict[int, int] = {}
        self._starts: list[int] = []

    def find(self, offset: int) -> Window | None:
        place = bisect_right(self._starts, offset)
        if not place:
            return None
        clip = self._clips[self._starts[place - 1]]
        return clip if offset < clip.stop else None

    def add(self, window: Window, offset: int, keys: int, is_lean: bool) -> None:
        """Copy the records from `offset` on, which no clip has, unless the first is too large. Each of so many `keys` gets an equal part."""
        bytes_max = LEAN_CLIPS_BYTES if is_lean else CLIPS_BYTES
        clip = _cut(window, offset, min(max(2 * bytes_max // (3 * max(keys, 1)), CLIP_BYTES_MIN), CLIP_BYTES_MAX))
        if clip is None:
            return
        used_up = self.find(offset - 1)
        if used_up is not None:
            self._remove(used_up.start)
        self._clips[offset] = clip
        self._sizes[offset] = 0
        insort(self._starts, offset)
        self.count(clip)
        while self.size_bytes > bytes_max:
            self._remove(next(iter(self._clips)))

    def count(self, window: Window) -> None:
        """Note the size of a window that may be a clip."""
        if self._clips.get(window.start) is window:
            size_bytes = window.size_bytes + BATCH_BYTES * len(window.firsts)
            self.size_bytes += size_bytes - self._sizes[window.start]
            self._sizes[window.start] = size_bytes

    def remove(self, selects: Callable[[Window], bool]) -> None:
        for start in [start for start, clip in self._clips.items() if selects(clip)]:
            self._remove(start)

    def _remove(self, start: int) -> None:
        self.size_bytes -= self._sizes.pop(start)
        del self._clips[start]
        del self._starts[bisect_right(self._starts, start) - 1]


def _cut(window: Window, offset: int, bytes_max: int) -> Window | None:
    """Whole batches if one fits into a third, which leaves room to open them. Otherwise a part of the batch, if that is open."""
    place = window.place_of(offset)
    last = window.last_within(place, bytes_max // 3)
    if last >= place:
        return Window(offset, ReadResult(ErrorCode.NONE, [window.batches(place, last)]))
    batch = window.opened.get(place)
    part = None if batch is None else batch.part(offset, bytes_max)
    return None if part is None else _PartOfBatch(part)
