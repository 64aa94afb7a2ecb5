"""Rules out the records of a batch by their bytes, so that a search neither builds nor decodes them. It never rules out a match."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from chronik._formats.escapes import hiding_escapes
from chronik._kafka.records.reader import OpenBatch, Record, RecordError
from chronik._kafka.records.record_scan import record_positions, unsigned
from gateway.live.filters import Clue

_TO_ASCII = {"k": "\N{KELVIN SIGN}", "i": "\N{LATIN CAPITAL LETTER I WITH DOT ABOVE}"}
"""The only other characters whose lower case has ASCII."""


class Skipped(NamedTuple):
    """Consecutive records that cannot match. `timestamp`: of the last one."""

    first_offset: int
    offset: int
    timestamp: int
    records: int
    size_bytes: int


class Sieve:
    """`is_literal(beginning)`: whether data that begins with these five bytes, the first a zero, can show the clue only if its bytes have it."""

    def __init__(self, clue: Clue, is_literal: Callable[[bytes], bool]) -> None:
        self._needles = [clue.text.encode(), *(other.encode() for letter, other in _TO_ASCII.items() if letter in clue.text)]
        self._needles += [f"__{part}_schema_id".encode() for part in clue.parts]
        self._escapes = hiding_escapes(clue.text)
        self._keys, self._values = "key" in clue.parts, "value" in clue.parts
        self._is_literal = is_literal

    def suspects(self, data: bytes, starts: Sequence[int]) -> list[int]:
        """The numbers of the records that may match. `starts`: where each begins, and the last ends."""
        return sorted(self._with_needle(data, starts) | self._encoded(data, starts))

    def _with_needle(self, data: bytes, starts: Sequence[int]) -> set[int]:
        found, base = set(), starts[0]
        lower = data[base : starts[-1]].lower()
        for needle in self._needles:
            at = lower.find(needle)
            while at >= 0:
                following = bisect_right(starts, base + at)
                found.add(following - 1)
                at = lower.find(needle, starts[following] - base)
        escape = self._escapes.search(lower) if b"\\" in lower else None
        while escape is not None:
            following = bisect_right(starts, base + escape.start())
            found.add(following - 1)
            escape = self._escapes.search(lower, starts[following] - base)
        return found

    def _encoded(self, data: bytes, starts: Sequence[int]) -> set[int]:
        """The records with a key or value that has to be decoded. `record_scan` has the layout."""
        found, keys, values, is_literal = set(), self._keys, self._values, self._is_literal
        for place, at in enumerate(starts[:-1] if keys or values else ()):
            while data[at] >= 0x80:  # the length
                at += 1
            at += 2
            while data[at] >= 0x80:  # the timestamp
                at += 1
            at += 1
            while data[at] >= 0x80:  # the offset
                at += 1
            length, at = (data[at + 1], at + 2) if data[at + 1] < 0x80 else unsigned(data, at + 1)
            if keys and length >= 10 and not data[at] and not is_literal(data[at : at + 5]):
                found.add(place)
            elif values:
                at += 0 if length & 1 else length >> 1
                length, at = (data[at], at + 1) if data[at] < 0x80 else unsigned(data, at)
                if length >= 10 and not data[at] and not is_literal(data[at : at + 5]):
                    found.add(place)
        return found


def sift(batch: OpenBatch, span: range, sieve: Sieve | None) -> Iterator[Record | Skipped]:
    """The records of the batch whose offsets are in `span`, in order. Raises RecordError."""
    try:
        starts = record_positions(batch.data, batch.count)
        first, stop = (bisect_left(starts, limit, 0, batch.count, key=batch.offset_at) for limit in (span.start, span.stop))
        starts = starts[first : stop + 1]
        suspects = range(stop - first) if sieve is None else sieve.suspects(batch.data, starts)
    except (IndexError, ValueError) as error:
        raise RecordError(f"the records are malformed: {error}") from None
    done, count = 0, len(starts) - 1
    for place in (*suspects, count):
        if place > done:
            last = batch.record_at(starts[place - 1])
            first_offset = last.offset if place - done == 1 else batch.offset_at(starts[done])
            yield Skipped(first_offset, last.offset, last.timestamp, place - done, starts[place] - starts[done])
        if place < count:
            yield batch.record_at(starts[place])
        done = place + 1
