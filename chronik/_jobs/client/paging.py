"""Bounds the work for one page of jobs, and says where the next page of a sorted list begins."""

from __future__ import annotations

import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from math import inf
from operator import itemgetter
from typing import Annotated, Generic, NamedTuple, TypeVar

import msgspec

from chronik._clock import monotonic
from chronik._kafka.client.partitions import TopicPartition

SEARCH_JOBS_MAX = 100_000
"""One page of a search reads so many jobs, and then stops."""
_UNPACKED_BYTES_MAX = 1 << 20
Item = TypeVar("Item")
_Number = Annotated[int, msgspec.Meta(ge=0)]


class Budget:
    """A budget ends the search for one page. It is never spent before the first step, so each page makes progress."""

    def __init__(self, seconds: float = inf, jobs_max: float = inf) -> None:
        self.searched = 0
        """So many jobs were read."""
        self.is_late = False
        self.has_stopped = False
        """A search has left jobs unread because of this budget."""
        self._until_s = monotonic() + seconds
        self._jobs_max = jobs_max

    def spend(self, jobs: int) -> None:
        self.searched += jobs
        self.is_late = monotonic() >= self._until_s

    @property
    def is_spent(self) -> bool:
        return self.is_late or self.searched >= self._jobs_max


class Rank(NamedTuple):
    """A rank orders jobs by their due times, and those with the same time by their places."""

    due_ms: _Number = 0
    topic: str = ""
    partition: _Number = 0
    offset: _Number = 0


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """A cursor is the start of a page of a sorted list. It grants no right."""

    firsts: dict[TopicPartition, _Number] | None = None
    """Only these partitions are left, each from its offset on. With None, all are."""
    stops: dict[TopicPartition, _Number] | None = None
    """The list covers these partitions only below their offsets. With None, that is still to be decided."""
    rank: Rank = Rank()
    """Earlier pages have listed the jobs before it."""

    def packed(self) -> str:
        return urlsafe_b64encode(zlib.compress(msgspec.msgpack.encode(self))).decode().rstrip("=")

    @staticmethod
    def unpack(text: str) -> Cursor:
        """Read the text of `packed`, or "" for the first page. Raises ValueError."""
        if not text:
            return Cursor()
        try:
            data = zlib.decompressobj().decompress(urlsafe_b64decode(text + "=="), _UNPACKED_BYTES_MAX)
            return msgspec.msgpack.decode(data, type=Cursor)
        except ValueError, zlib.error, msgspec.DecodeError:
            raise ValueError("the start of the page is damaged, or is that of another list; begin with the first page") from None


class Shortlist(Generic[Item]):
    """A shortlist keeps the `size` items with the lowest ranks from `start` on."""

    def __init__(self, size: int, start: Rank) -> None:
        self.size = size
        self._start = start
        self._entries: list[tuple[Rank, Item]] = []
        self._last: Rank | None = None
        """It has enough items up to this rank."""

    def start_in(self, tp: TopicPartition) -> tuple[int, int]:
        """Return the due time and the offset from which it takes the jobs of a partition."""
        start = self._start
        if tp == (start.topic, start.partition):
            return start.due_ms, start.offset
        return start.due_ms + (tp < (start.topic, start.partition)), 0

    def offer(self, rank: Rank, item: Item) -> bool:
        """Return whether the item may be among the first."""
        if rank < self._start or (self._last is not None and rank > self._last):
            return False
        self._entries.append((rank, item))
        if len(self._entries) >= 2 * self.size:
            self._entries = self.ranked()
            self._last = self._entries[-1][0]
        return True

    def ranked(self) -> list[tuple[Rank, Item]]:
        return sorted(self._entries, key=itemgetter(0))[: self.size]
