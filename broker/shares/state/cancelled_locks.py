"""Remembers the jobs that were cancelled while a member held them. Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence

from broker.shares.state.acknowledgements import Acknowledgement


class CancelledLocks:
    """Drops the final verdicts on cancelled jobs until their locks would have ended, because a refusal fails all verdicts for the partition.

    A renewal is still refused. The worker then repeats each verdict alone, and drops the refused job unless its call has begun.
    """

    def __init__(self) -> None:
        self._offsets: list[int] = []
        self._until_ms = 0

    def add(self, offsets: Iterable[int], until_ms: int) -> None:
        self._offsets = sorted({*self._offsets, *offsets})
        self._until_ms = until_ms

    def filtered(self, acknowledgements: Sequence[Acknowledgement], now_ms: int) -> Sequence[Acknowledgement]:
        if now_ms >= self._until_ms:
            self._offsets.clear()
            return acknowledgements
        return [part for one in acknowledgements for part in self._parts(one)]

    def has(self, offset: int) -> bool:
        place = bisect_left(self._offsets, offset)
        return self._offsets[place : place + 1] == [offset]

    def _parts(self, whole: Acknowledgement) -> Iterator[Acknowledgement]:
        offsets = [] if whole.verdict.keeps_lock else self._offsets
        inside = offsets[bisect_left(offsets, whole.first) : bisect_left(offsets, whole.stop)]
        first = whole.first
        for stop in (*inside, whole.stop):
            if first < stop:
                yield whole._replace(first=first, stop=stop)
            first = stop + 1
