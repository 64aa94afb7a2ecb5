"""Limits how fast a node decompresses batches that grow extremely. Otherwise some kilobytes would buy seconds of work."""

from __future__ import annotations

from collections.abc import Callable

from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol.primitives import Buffer
from chronik._kafka.records.compression import TooLargeError, decompress

FREE_FACTOR = 100
BYTES_PER_MS = 64 * 1024
SAVED_BYTES_MAX = 256 * 1024 * 1024
USUAL_SHARE, SHORT_SHARE = 8, 32
"""A decompressed batch may take an eighth of the memory budget, and 1/32 while memory is short."""


class ExpansionLimit:
    """A token bucket for what batches grow beyond FREE_FACTOR times their size. One per node; compressed batches come from one thread only."""

    def __init__(self, budget_bytes: int = 1 << 62, memory_is_short: Callable[[], bool] = bool) -> None:
        self._budget_bytes = budget_bytes
        self._memory_is_short = memory_is_short
        self._saved_bytes = SAVED_BYTES_MAX
        self._filled_ms = 0

    def decompress(self, arrived_ms: int, codec: int, data: Buffer, max_bytes: int) -> Buffer:
        """Like `compression.decompress`. Raises a KafkaError that clients retry if the bucket has too little, or memory is short."""
        if not codec:
            return decompress(codec, data, max_bytes)
        if arrived_ms > self._filled_ms:
            self._saved_bytes = min(self._saved_bytes + (arrived_ms - self._filled_ms) * BYTES_PER_MS, SAVED_BYTES_MAX)
            self._filled_ms = arrived_ms
        max_bytes = min(max_bytes, self._budget_bytes // USUAL_SHARE)
        free = FREE_FACTOR * len(data)
        used = max_bytes if self._saved_bytes > 0 else min(free, max_bytes)
        if self._memory_is_short():
            used = min(used, self._budget_bytes // SHORT_SHARE)
        try:
            plain = decompress(codec, data, used)
            used = len(plain)
        except TooLargeError:
            if used == max_bytes:
                raise
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, "too many highly compressed batches arrive at once; nothing was appended") from None
        finally:
            self._saved_bytes -= max(used - free, 0)
        return plain
