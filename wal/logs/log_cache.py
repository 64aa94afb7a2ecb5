"""Keeps the newest entries in memory after they are in segments, for readers of the log's end. Loop thread only."""

from __future__ import annotations

from collections import deque

from wal.logs.group_log import GroupLog


class LogCache:
    """See `wal.api.Cache`. The entries themselves stay in their logs."""

    __slots__ = ("_max_bytes", "_pieces", "size_bytes")

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._pieces: deque[tuple[GroupLog, int, int]] = deque()
        self.size_bytes = 0

    def add(self, log: GroupLog, last_index: int, size_bytes: int) -> None:
        self._pieces.append((log, last_index, size_bytes))
        self.size_bytes += size_bytes
        self.shrink(self._max_bytes)

    def forget_deleted(self) -> None:
        """Drop the pieces of deleted logs. A quiet node would hold them for ever."""
        self._pieces = deque(piece for piece in self._pieces if not piece[0].deleted)
        self.size_bytes = sum(size_bytes for _, _, size_bytes in self._pieces)

    def shrink(self, size_bytes: int) -> None:
        while self._pieces and self.size_bytes > size_bytes:
            log, last_index, freed = self._pieces.popleft()
            self.size_bytes -= freed
            log.evict(last_index)
