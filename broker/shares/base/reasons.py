"""Keeps the full reasons that members give for failed jobs, with their tracebacks. They exist only in the leader's memory. Pure."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable

from broker.partition.runs import Run

REASONS_BYTES = 16 << 20
TRACEBACKS_BYTES = 8 << 20
ENTRY_BYTES = 200
LAST_FAILURE = range(1)
"""Of the jobs that have ended with one exception, only the last reason is kept, under this offset. Its owner is the queue with the exception."""


class ReasonCache:
    """Keeps the reasons of one node by queue and offset. `owner` is the `identity` of a queue.

    Beyond `bytes_max` the oldest go, so dead letters that cannot be written take no room from others.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._size_bytes = 0
        self._texts: OrderedDict[tuple[object, int], bytes] = OrderedDict()

    def add(self, owner: object, offsets: range, text: bytes) -> None:
        self.remove(owner, offsets)
        for offset in offsets:
            self._texts[owner, offset] = text
            self._size_bytes += ENTRY_BYTES + len(text)
        while self._size_bytes > self._bytes_max:
            _, oldest = self._texts.popitem(last=False)
            self._size_bytes -= ENTRY_BYTES + len(oldest)

    def get(self, owner: object, offset: int) -> bytes:
        return self._texts.get((owner, offset), b"")

    def find(self, owner: object, runs: Iterable[Run]) -> dict[int, bytes]:
        """Return the known reasons of these records, by offset."""
        if not self._texts:
            return {}
        offsets = (offset for run in runs for offset in range(run.first, run.stop))
        return {offset: self._texts[owner, offset] for offset in offsets if (owner, offset) in self._texts}

    def remove(self, owner: object, offsets: range) -> None:
        for offset in offsets if self._texts else ():
            text = self._texts.pop((owner, offset), None)
            if text is not None:
                self._size_bytes -= ENTRY_BYTES + len(text)
