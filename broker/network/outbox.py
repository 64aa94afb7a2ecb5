"""Gathers the finished responses of a connection, so that they are sent with one write.

With TLS, large ones leave in pieces. The transport would encrypt all at once, which holds up the event loop, and keep two copies that nobody counts.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from broker.network.stats import NetworkStats
from raft.fast_tls import join_small
from wal.entry import Buffer

_JOIN_BYTES: Final = 32 * 1024
PIECE_BYTES: Final = 256 * 1024


class Outbox:
    """`size`: bytes in `parts`. `passed_bytes`: flushed so far. `unsent_bytes`: flushed since the socket last had taken everything.

    `on_backlog`: if it is set, `flush` keeps large responses and calls it. Its owner then calls `write_piece` until `backlog_bytes` is 0.
    """

    __slots__ = ("_backlog", "_reported_bytes", "_stats", "backlog_bytes", "on_backlog", "parts", "passed_bytes", "size", "unsent_bytes")

    def __init__(self, stats: NetworkStats) -> None:
        self._stats = stats
        self.parts: list[Buffer] = []
        self.size = self.passed_bytes = self.unsent_bytes = 0
        self.on_backlog: Callable[[], None] | None = None
        self._backlog: deque[Buffer] = deque()
        self.backlog_bytes = self._reported_bytes = 0

    def flush(self, transport: asyncio.Transport | None) -> None:
        parts, size = self.parts, self.size
        if not parts or transport is None:
            return
        self.parts = []
        self.size = 0
        self.unsent_bytes += size
        self.passed_bytes += size
        self._stats.bytes_out += size
        if self.on_backlog is not None and (size > PIECE_BYTES or self.backlog_bytes):
            self._backlog.extend(parts)
            self.backlog_bytes += size
            self.on_backlog()
        elif len(parts) == 1:
            transport.write(parts[0])
        elif size <= _JOIN_BYTES:
            transport.write(b"".join(parts))
        elif self.on_backlog is not None:
            transport.writelines(join_small(parts))
        else:
            transport.writelines(parts)

    def write_piece(self, transport: asyncio.Transport, max_bytes: int) -> None:
        piece: list[Buffer] = []
        while self._backlog and max_bytes:
            part = self._backlog.popleft()
            if len(part) > max_bytes:
                self._backlog.appendleft(memoryview(part)[max_bytes:])
                part = memoryview(part)[:max_bytes]
            piece.append(part)
            max_bytes -= len(part)
            self.backlog_bytes -= len(part)
        transport.writelines(join_small(piece))

    def recount(self, transport: asyncio.Transport | None) -> None:
        """Update `unsent_bytes`, and their sum for the node."""
        if transport is None or not (self.backlog_bytes or transport.get_write_buffer_size()):
            self.unsent_bytes = 0
        self._stats.unsent_bytes += self.unsent_bytes - self._reported_bytes
        self._reported_bytes = self.unsent_bytes

    def drop(self) -> None:
        """The connection is closed."""
        self.parts.clear()
        self._backlog.clear()
        self.size = self.backlog_bytes = 0
        self.on_backlog = None
        self.recount(None)
