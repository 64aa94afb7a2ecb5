"""Gathers the finished responses of a connection, so that they are sent with one write."""

from __future__ import annotations

import asyncio

from broker.network.stats import NetworkStats
from wal.entry import Buffer

_JOIN_BYTES = 32 * 1024


class Outbox:
    """`size`: bytes in `parts`. `passed_bytes`: written so far. `unsent_bytes`: written since the socket's write buffer was last empty."""

    __slots__ = ("_stats", "parts", "passed_bytes", "size", "unsent_bytes")

    def __init__(self, stats: NetworkStats) -> None:
        self._stats = stats
        self.parts: list[Buffer] = []
        self.size = self.passed_bytes = self.unsent_bytes = 0

    def flush(self, transport: asyncio.Transport | None) -> None:
        parts, size = self.parts, self.size
        if not parts or transport is None:
            return
        self.parts = []
        self.size = 0
        self.unsent_bytes += size
        self.passed_bytes += size
        self._stats.bytes_out += size
        if len(parts) == 1:
            transport.write(parts[0])
        elif size <= _JOIN_BYTES:
            transport.write(b"".join(parts))
        else:
            transport.writelines(parts)
