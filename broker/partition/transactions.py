"""Open and aborted transactions of a partition: the last stable offset, and the records that read_committed consumers skip (KIP-98).

A pure function of the log, equal on all replicas, and part of the partition's state. Transactions that ended below the log start are dropped, so the
log limits the size: an aborted transaction costs 32 bytes here, and its two batches at least 146 in the log.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Collection, Iterable
from sys import byteorder
from typing import Final

from chronik._base.errors import DamageError

_FIELDS: Final = 4
_LAST_OFFSET: Final = 2
ENTRY_BYTES: Final = 8 * _FIELDS
_NO_LIMIT: Final = 1 << 62


class AbortedIndex:
    """Aborted transactions in the order of their markers: (producer id, first offset, last offset = the marker's, last stable offset after it).

    `_rows` has these four numbers per transaction. Invariant: last offsets strictly increase; last stable offsets never decrease.
    """

    __slots__ = ("_rows",)

    def __init__(self) -> None:
        self._rows = array("q")

    def __len__(self) -> int:
        return len(self._rows) // _FIELDS

    def __bool__(self) -> bool:
        return bool(self._rows)

    def add(self, producer_id: int, first_offset: int, last_offset: int, stable_offset: int) -> None:
        self._rows.extend((producer_id, first_offset, last_offset, stable_offset))

    def overlapping(self, start_offset: int, end_offset: int) -> list[tuple[int, int]]:
        """Return (producer id, first offset) of the transactions with records in [start_offset, end_offset), by first offset."""
        found: list[tuple[int, int]] = []
        rows = self._rows
        for at in range(_FIELDS * self._ended_below(start_offset), len(rows), _FIELDS):
            producer_id, first_offset, _, stable_offset = rows[at : at + _FIELDS]
            if first_offset < end_offset:
                found.append((producer_id, first_offset))
            if stable_offset >= end_offset:
                break  # later transactions started at or after this offset
        found.sort(key=_by_first_offset)
        return found

    def part(self, start_offset: int, end_offset: int) -> AbortedIndex:
        """Return a copy with the rows that `overlapping` finds between these offsets."""
        found, rows = AbortedIndex(), self._rows
        for at in range(_FIELDS * self._ended_below(start_offset), len(rows), _FIELDS):
            if rows[at + 1] < end_offset:
                found._rows.extend(rows[at : at + _FIELDS])
            if rows[at + 3] >= end_offset:
                break
        return found

    @staticmethod
    def union(parts: Iterable[AbortedIndex]) -> AbortedIndex:
        """The reverse of `part`."""
        by_marker = {one._rows[at + _LAST_OFFSET]: one._rows[at : at + _FIELDS] for one in parts for at in range(0, len(one._rows), _FIELDS)}
        found = AbortedIndex()
        for marker in sorted(by_marker):
            found._rows.extend(by_marker[marker])
        return found

    def trim(self, log_start_offset: int) -> None:
        """Drop the transactions that ended below the log start."""
        del self._rows[: _FIELDS * self._ended_below(log_start_offset)]

    def ranges(self, end_offset: int) -> list[tuple[int, int, int]]:
        """Return (producer id, first offset, offset of the marker) of the transactions that began below `end_offset`."""
        rows = self._rows
        stop = _FIELDS * self._ended_below(end_offset)
        found = list(zip(rows[0:stop:_FIELDS], rows[1:stop:_FIELDS], rows[2:stop:_FIELDS], strict=True))
        for at in range(stop, len(rows), _FIELDS):
            if rows[at + 1] < end_offset:
                found.append((rows[at], rows[at + 1], rows[at + 2]))
            if rows[at + 3] >= end_offset:
                break  # as in `overlapping`
        return found

    def forget(self, markers: Collection[int]) -> None:
        """Drop the transactions with these markers: compaction has removed all of their records, and will remove the markers later. For
        each aborted transaction in a response, a consumer skips the producer's records up to the marker."""
        if not markers:
            return
        rows, gone = self._rows, set(markers)
        start, stop = _FIELDS * self._ended_below(min(gone)), _FIELDS * self._ended_below(max(gone) + 1)
        kept = array("q")
        for at in range(start, stop, _FIELDS):
            if rows[at + _LAST_OFFSET] not in gone:
                kept.extend(rows[at : at + _FIELDS])
        rows[start:stop] = kept

    def _ended_below(self, offset: int) -> int:
        """Return how many ended below `offset`."""
        rows = self._rows
        return bisect_left(range(len(self)), offset, key=lambda place: rows[_FIELDS * place + _LAST_OFFSET])

    def encode(self) -> bytes:
        """Return the rows in little-endian order."""
        if byteorder == "little":
            return self._rows.tobytes()
        swapped = self._rows[:]
        swapped.byteswap()
        return swapped.tobytes()

    @staticmethod
    def decode(data: bytes) -> AbortedIndex:
        if len(data) % ENTRY_BYTES:
            raise DamageError(f"invalid index of aborted transactions: {len(data)} bytes")
        index = AbortedIndex()
        index._rows.frombytes(data)
        if byteorder == "big":
            index._rows.byteswap()
        return index


def _by_first_offset(item: tuple[int, int]) -> int:
    return item[1]


class TransactionIndex:
    """Open and aborted transactions of one partition.

    Invariant: `open` maps producer id → first offset, in log order.
    """

    __slots__ = ("aborted", "open")

    def __init__(self, open_: Iterable[tuple[int, int]] = (), aborted: AbortedIndex | None = None) -> None:
        self.open: dict[int, int] = dict(sorted(open_, key=_by_first_offset))
        self.aborted = aborted if aborted is not None else AbortedIndex()

    def opened(self, producer_id: int, first_offset: int) -> None:
        self.open[producer_id] = first_offset

    def ended(self, producer_id: int, marker_offset: int, commit: bool) -> None:
        """End the producer's transaction, if one is open, at `marker_offset`."""
        first_offset = self.open.pop(producer_id, None)
        if first_offset is not None and not commit:
            self.aborted.add(producer_id, first_offset, marker_offset, min(self.first_unstable_offset, marker_offset + 1))

    @property
    def first_unstable_offset(self) -> int:
        """First offset of the oldest open transaction; larger than every offset if none is open."""
        for first_offset in self.open.values():
            return first_offset
        return _NO_LIMIT
