"""Decides which record of a key has the newest value, for groups with `latest`. Pure.

That is the last one, except that a record with the id of an earlier one stands for that one. Leaders and resends apply the same rule.
"""

from __future__ import annotations

REMEMBERED_RECORDS = 5_000
"""A repeat is recognized if the first record with its id is among so many before it."""
_ENTRY_BYTES = 120


class NewestValues:
    """Follows the records of one partition in the order of their offsets. It keeps hashes, because ids and keys can be long."""

    def __init__(self) -> None:
        self._first_offsets: dict[int, int] = {}
        """It maps the hash of a key and an id to the first record that has them."""
        self._newest_offsets: dict[int, int] = {}
        """It maps the hash of a key to its last record that is no repeat."""

    @property
    def size_bytes(self) -> int:
        return _ENTRY_BYTES * (len(self._first_offsets) + len(self._newest_offsets))

    def add(self, offset: int, key: bytes, record_id: bytes | None) -> bool:
        """Take note of the next record, and return whether it repeats a value that a newer one has replaced."""
        first = self._first_offsets.setdefault(hash((key, record_id)), offset) if record_id else offset
        if first < offset:
            return self.has_newer(key, first)
        self._newest_offsets[hash(key)] = offset
        return False

    def has_newer(self, key: bytes, offset: int) -> bool:
        return self._newest_offsets.get(hash(key), -1) > offset

    def forget_old(self, next_offset: int) -> None:
        """Forget what lies more than `REMEMBERED_RECORDS` before this offset. It waits until that is worth a pass over all entries."""
        if 2 * max(len(self._first_offsets), len(self._newest_offsets)) > 3 * REMEMBERED_RECORDS:
            oldest = next_offset - REMEMBERED_RECORDS
            self._first_offsets = {name: offset for name, offset in self._first_offsets.items() if offset >= oldest}
            self._newest_offsets = {name: offset for name, offset in self._newest_offsets.items() if offset >= oldest}
