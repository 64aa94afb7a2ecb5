"""The newest offset of each key in a part of the log, with bounded memory.

Keys are compared as a whole, not by a hash, so two different keys never delete each other's records. Only keys of 64 bytes and more are replaced by
their BLAKE2b digest of 64 bytes; nobody can make two keys with the same one.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left

from broker.partition.cleaning.scan import collect_keys

KEY_BYTES = 160
"""Memory of one key of usual length: the key, its offset, and its place in the table. 100,000 keys of 12 bytes use 130 bytes each."""
RECORDS_PER_STEP = 10_000
"""Compiled code holds the GIL until it returns. Between steps other threads can take it. The table exceeds its limit by at most one step."""


class KeyTable:
    """Covers the offsets from `start_offset` to below `end_offset`. When it is full, the rest of the log is cleaned in another pass."""

    __slots__ = ("_newest_offsets", "end_offset", "max_keys", "newest", "start_offset")

    def __init__(self, start_offset: int, max_bytes: int) -> None:
        """`max_bytes`: log.cleaner.dedupe.buffer.size."""
        self.start_offset = start_offset
        self.end_offset = start_offset
        self.max_keys = max(max_bytes // KEY_BYTES, 1)
        self.newest: dict[bytes, int] = {}
        self._newest_offsets: array[int] | None = None

    @property
    def full(self) -> bool:
        return len(self.newest) >= self.max_keys

    def add(self, records: bytes, count: int, base_offset: int, last_delta: int) -> None:
        """Add the decompressed records of the next batch, as far as there is room. Raises ValueError or IndexError if they are damaged."""
        self._newest_offsets = None
        position = 0
        while count > 0 and not self.full:
            step = min(count, RECORDS_PER_STEP)
            position, delta = collect_keys(records, position, step, base_offset, last_delta, self.newest)
            count -= step
            self.end_offset = base_offset + delta + 1
        if not count:
            self.end_offset = base_offset + last_delta + 1

    def skip(self, end_offset: int) -> None:
        """Cover the offsets below `end_offset`, whose records are no newest ones: they belong to aborted transactions or are markers."""
        if not self.full and end_offset > self.end_offset:
            self.end_offset = end_offset

    def may_hold(self, base_offset: int, last_offset: int) -> bool:
        """Whether a record of these offsets may stay. Most batches of a log with few keys need not be read for that."""
        if base_offset < self.start_offset or last_offset >= self.end_offset:
            return True
        if self._newest_offsets is None:
            self._newest_offsets = array("q", sorted(self.newest.values()))
        found = bisect_left(self._newest_offsets, base_offset)
        return found < len(self._newest_offsets) and self._newest_offsets[found] <= last_offset
