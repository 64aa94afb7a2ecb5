"""Holds lines with old timestamps back until it is known that retention keeps them, for `chronik produce --json`."""

from __future__ import annotations

import pickle
import random
import select
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from tempfile import SpooledTemporaryFile
from typing import BinaryIO

from chronik._jobs.client.expiry import ExpiryGuard
from chronik._kafka.client.producing.partitioner import partition_of
from chronik._kafka.records.reader import Record

RESTAMPING = "give them the present time, with `jq -c 'del(.timestamp, .ts)'` before this command"
MEMORY_BYTES = 32 << 20
PATIENCE_S = 30.0
"""Total time for which held lines wait for more input. A pipe that follows a topic never ends."""
RECORD_OVERHEAD_BYTES = 16

Chunk = tuple[list[Record], list[int | None]]
"""Records and their partitions. None leaves the choice to the producer."""


class OldLines:
    """Sits between the input and the producer, and keeps the order of the records."""

    def __init__(self, guard: ExpiryGuard, partitions: int) -> None:
        self._guard = guard
        self._partitions = partitions
        self._keyless = random.randrange(partitions)
        self._patience_s = PATIENCE_S

    def checked(self, chunks: Iterable[Chunk]) -> Iterator[Chunk]:
        """Yield the chunks that may be written. Raises ClientError in place of the first that may not."""
        with SpooledTemporaryFile(MEMORY_BYTES) as spool:
            held = 0
            for chunk in map(self._shown_to_guard, chunks):
                if self._guard.is_waiting:
                    pickle.dump(chunk, spool)
                    held += 1
                    continue
                spool.seek(0)
                for _ in range(held):
                    yield pickle.load(spool)
                spool.seek(0)
                held = 0
                yield chunk
        self._guard.check()

    def _shown_to_guard(self, chunk: Chunk) -> Chunk:
        """Pass the records to the guard if it follows them. Each then gets its partition here, because the guard must know it."""
        records, numbers = chunk
        timestamps = [record.timestamp for record in records if record.timestamp >= 0]
        if not timestamps or not self._guard.follows(min(timestamps)):
            return chunk
        if not self._guard.is_waiting:  # otherwise the newer records would miss those that wait for them
            self._keyless = (self._keyless + 1) % self._partitions
        chosen: list[int | None] = []
        for record, number in zip(records, numbers, strict=True):
            partition = self._partition_of(record) if number is None else number
            size_bytes = len(record.key or b"") + len(record.value or b"") + sum(len(name) + len(value or b"") for name, value in record.headers)
            self._guard.add(partition, record.timestamp, size_bytes + RECORD_OVERHEAD_BYTES)
            chosen.append(partition)
        return records, chosen

    def _partition_of(self, record: Record) -> int:
        return self._keyless if record.key is None else partition_of(record.key, self._partitions)

    def await_input(self, file: BinaryIO) -> None:
        """Call it before each read. Raises ClientError if lines are held, and the input stays silent."""
        if not self._guard.is_waiting:
            return
        began_s = time.monotonic()
        with suppress(OSError):  # Windows cannot wait for a file
            ready, _, _ = select.select([file], [], [], max(self._patience_s, 0))
            self._patience_s -= time.monotonic() - began_s
            if not ready:
                self._guard.check()
