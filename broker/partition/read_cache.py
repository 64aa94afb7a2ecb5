"""Cache for large entries that consumers read from disk in pieces. Limited in bytes for the whole node.

An entry may have 16 MiB while a fetch asks for 1 MiB; without the cache each fetch would read the whole entry again. Only committed entries are
cached. Group ids are never reused, and only compaction changes entries: it calls `forget`.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from wal.entry import Entry, GroupId

READ_CACHE_BYTES = 64 << 20
GROUP_ENTRIES_MAX = 32
"""Each consumer of a partition needs one."""
ENTRY_OVERHEAD_BYTES = 500


class ReadCache:
    """Evicts the least recently used entry. Invariant: size_bytes = memory of the cached entries ≤ max_bytes."""

    __slots__ = ("_by_group", "_changed", "_order", "max_bytes", "size_bytes")

    def __init__(self, max_bytes: int = READ_CACHE_BYTES, changed: Callable[[int], None] = lambda delta_bytes: None) -> None:
        """`changed(delta_bytes)` is called when the size changes."""
        self._changed = changed
        self.max_bytes = max_bytes
        self.size_bytes = 0
        self._order: OrderedDict[tuple[GroupId, int], Entry] = OrderedDict()
        self._by_group: dict[GroupId, dict[int, Entry]] = {}

    def find(self, group: GroupId, offset: int) -> Entry | None:
        """Return the entry that contains `offset`. A linear search, because few entries per group are cached."""
        entries = self._by_group.get(group, {})
        for index, entry in entries.items():
            if entry.base_offset <= offset < entry.base_offset + entry.record_count:
                self._order.move_to_end((group, index))
                entries[index] = entries.pop(index)
                return entry
        return None

    def put(self, group: GroupId, entry: Entry) -> None:
        if _memory_bytes(entry) > self.max_bytes or (group, entry.index) in self._order:
            return
        self._order[group, entry.index] = entry
        entries = self._by_group.setdefault(group, {})
        entries[entry.index] = entry
        before = self.size_bytes
        self.size_bytes += _memory_bytes(entry)
        if len(entries) > GROUP_ENTRIES_MAX:
            self._remove(group, next(iter(entries)))
        while self.size_bytes > self.max_bytes:
            self._remove(*next(iter(self._order)))
        self._changed(self.size_bytes - before)

    def shrink(self, size_bytes: int) -> None:
        """See `wal.api.Cache`."""
        before = self.size_bytes
        while self._order and self.size_bytes > size_bytes:
            self._remove(*next(iter(self._order)))
        self._changed(self.size_bytes - before)

    def _remove(self, group: GroupId, index: int) -> None:
        self.size_bytes -= _memory_bytes(self._order.pop((group, index)))
        entries = self._by_group[group]
        del entries[index]
        if not entries:
            del self._by_group[group]

    def forget(self, group: GroupId) -> None:
        """Drop the entries of a log that was compacted."""
        before = self.size_bytes
        for index in list(self._by_group.get(group, ())):
            self._remove(group, index)
        if self.size_bytes != before:
            self._changed(self.size_bytes - before)


def _memory_bytes(entry: Entry) -> int:
    """An entry from disk may be a view of all that was read with it."""
    return ENTRY_OVERHEAD_BYTES + sum(memoryview(chunk.obj).nbytes if isinstance(chunk, memoryview) else len(chunk) for chunk in entry.chunks)
