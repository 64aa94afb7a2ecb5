"""Follows the last markers of producers on their way out of one replica's log. Pure.

A producer's last marker ends whatever a reader still holds of its transactions. That reader may be a new replica, which gets a batch from one log
and the rest from another. So the marker goes in three steps:

1. A pass finds that the producer has expired, and that nothing of it is left before the marker (`Census`).
2. All replicas confirm the same of their own logs (`broker.replicas.agreement`). From then on nobody can read such a batch.
3. A pass removes the marker delete.retention.ms later. A mirror or a backup that has read such a batch has that long to reach the marker.

All of this is kept in memory. After a restart it begins again with the next pass.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol

from raft.api import Clock

ASKED_MAX = 10_000
"""Markers in one question to the replicas."""


def packed(offsets: Iterable[int]) -> bytes:
    """Eight bytes for each offset, because a log may have millions of markers. They never leave the machine."""
    return array("q", offsets).tobytes()


def unpacked(data: bytes) -> Sequence[int]:
    return memoryview(data).cast("q")


class Census(NamedTuple):
    """The last markers of the producers that a pass has met, as `packed` offsets in rising order."""

    needed: bytes = b""
    """The log still has a batch of their producer, or a segment that begins inside its transaction."""
    spare: bytes = b""
    """The others, if their producer has expired."""


class Confirmation(NamedTuple):
    """Answers a question about markers. Those from `end_offset` on cannot be judged yet."""

    end_offset: int = 0
    spare: Sequence[int] = ()


class Log(Protocol):
    """The parts of `wal.api.GroupLog` that matter here."""

    incarnation: int
    rewritten_offset: int


class LastMarkers:
    """Holds the newest census of a log, and the markers that all replicas have confirmed. It is valid until the log is replaced."""

    def __init__(self, log: Log, clock: Clock) -> None:
        self._log = log
        self._incarnation = log.incarnation
        self._clock = clock
        self._needed: Sequence[int] = ()
        self._end_offset = 0  # of the census
        self._waiting: Sequence[int] = ()  # spare here, and not yet judged by all replicas
        self._agreed = bytearray()
        self._agreed_ms = 0  # when the last of them was added

    def belongs_to(self, log: Log) -> bool:
        return log is self._log and log.incarnation == self._incarnation

    def note_pass(self, census: Census, end_offset: int) -> None:
        """A pass has compacted the log up to `end_offset`, further than any before it. New markers wait until the agreed ones have gone."""
        self._needed = unpacked(census.needed)
        self._end_offset = end_offset
        if not self._agreed:
            spare = unpacked(census.spare)
            self._waiting = spare[: bisect_left(spare, end_offset)]

    @property
    def has_question(self) -> bool:
        return len(self._waiting) > 0

    def question(self) -> list[int]:
        """The markers about which the replicas should be asked next."""
        return list(self._waiting[:ASKED_MAX])

    def confirm(self, offsets: Sequence[int]) -> Confirmation:
        """Select the markers that end nothing in this log. A census counts only after its checkpoint: a crash would bring the old segments back."""
        if self._log.rewritten_offset < self._end_offset:
            return Confirmation()
        return Confirmation(self._end_offset, [offset for offset in offsets if offset < self._end_offset and not self._is_needed(offset)])

    def _is_needed(self, offset: int) -> bool:
        place = bisect_left(self._needed, offset)
        return place < len(self._needed) and self._needed[place] == offset

    def note_answer(self, asked: Sequence[int], answer: Confirmation) -> None:
        """All replicas have answered. The markers that one of them needs come up again after a later pass."""
        judged_end = min(answer.end_offset, asked[-1] + 1)
        self._waiting = self._waiting[bisect_left(self._waiting, judged_end) :]
        if answer.spare:
            self._agreed += packed(answer.spare)
            self._agreed_ms = self._clock.now_ms()

    def due(self, retention_ms: int) -> bytes:
        """The `packed` markers that a pass may remove now."""
        return bytes(self._agreed) if self._clock.now_ms() - self._agreed_ms >= retention_ms else b""

    def note_removed(self, due: bytes) -> None:
        """A pass that was given `due` has ended."""
        del self._agreed[: len(due)]
