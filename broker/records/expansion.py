"""Limits how fast a node decompresses batches that grow extremely. Otherwise some kilobytes would buy seconds of work."""

from __future__ import annotations

from broker.errors import ErrorCode, KafkaError
from broker.records.compression import TooLargeError, decompress
from wal.entry import Buffer

FREE_FACTOR = 100
BYTES_PER_MS = 64 * 1024
SAVED_BYTES_MAX = 256 * 1024 * 1024


class ExpansionLimit:
    """A token bucket for what batches grow beyond FREE_FACTOR times their size. One per node; compressed batches come from one thread only."""

    def __init__(self, batch_bytes_max: int = SAVED_BYTES_MAX) -> None:
        """`batch_bytes_max`: memory that the node has for one decompressed batch."""
        self._batch_bytes_max = batch_bytes_max
        self._saved_bytes = SAVED_BYTES_MAX
        self._filled_ms = 0

    def decompress(self, arrived_ms: int, codec: int, data: Buffer, max_bytes: int) -> Buffer:
        """Like `compression.decompress`. Raises a KafkaError that clients retry if the bucket has too little."""
        if not codec:
            return decompress(codec, data, max_bytes)
        if arrived_ms > self._filled_ms:
            self._saved_bytes = min(self._saved_bytes + (arrived_ms - self._filled_ms) * BYTES_PER_MS, SAVED_BYTES_MAX)
            self._filled_ms = arrived_ms
        max_bytes = min(max_bytes, self._batch_bytes_max)
        free = FREE_FACTOR * len(data)
        used = max_bytes if self._saved_bytes > 0 else min(free, max_bytes)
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
