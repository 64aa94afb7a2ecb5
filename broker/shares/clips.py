"""Small windows with the records that follow those which were just delivered. Pure.

Turns jump through the log, from one key's burst to the next. A queue cannot keep a whole window for each key, and without a clip it would read
and open a batch for every job.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Callable

from broker.shares.window import Window

CLIPS_BYTES, LEAN_CLIPS_BYTES = 8 << 20, 1 << 20
"""Of one queue. The second applies when the windows of its node have used up their memory."""
CLIP_BYTES_MIN, CLIP_BYTES_MAX = 4 << 10, 64 << 10
BATCH_BYTES = 200
"""Memory of a window for each batch, beside its data."""


class Clips:
    """The clips of one queue, by their first offsets, the oldest first. `_starts`: these offsets in ascending order."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._clips: dict[int, Window] = {}
        self._starts: list[int] = []

    def find(self, offset: int) -> Window | None:
        place = bisect_right(self._starts, offset)
        if not place:
            return None
        clip = self._clips[self._starts[place - 1]]
        return clip if offset < clip.stop else None

    def add(self, window: Window, offset: int, keys: int, is_lean: bool) -> None:
        """Copy records that no clip has. Each of so many `keys` gets an equal part of the memory, and as much again stays for used clips."""
        bytes_max = LEAN_CLIPS_BYTES if is_lean else CLIPS_BYTES
        clip = window.clip(offset, min(max(bytes_max // (4 * max(keys, 1)), CLIP_BYTES_MIN), CLIP_BYTES_MAX))
        if clip is None:
            return
        self._clips[offset] = clip
        insort(self._starts, offset)
        self.size_bytes += _size_bytes(clip)
        while self.size_bytes > bytes_max:
            self._remove(next(iter(self._clips)))

    def remove(self, selects: Callable[[Window], bool]) -> None:
        for start in [start for start, clip in self._clips.items() if selects(clip)]:
            self._remove(start)

    def _remove(self, start: int) -> None:
        self.size_bytes -= _size_bytes(self._clips.pop(start))
        del self._starts[bisect_right(self._starts, start) - 1]


def _size_bytes(clip: Window) -> int:
    """With the copy that opening it makes."""
    return 2 * len(clip.data) + BATCH_BYTES * len(clip.firsts)
