"""Holds rows until their commit."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from functools import cached_property
from typing import IO

import pyarrow as pa

from chronik._sql.errors import SqlError

MEMORY_BYTES = 64 << 20


class Spool(ExitStack):
    """A list of batches, which may have different columns. The first are in memory, and the others in a file that ends with the process."""

    def __init__(self) -> None:
        super().__init__()
        self.size_bytes = 0
        self._in_memory: list[pa.RecordBatch] = []
        self._in_file: list[range] = []
        self._schemas: list[pa.Schema] = []

    def add(self, batch: pa.RecordBatch) -> None:
        """Raises SqlError."""
        if self.size_bytes < MEMORY_BYTES:
            self._in_memory.append(batch)
        else:
            self._write(batch)
        self.size_bytes += batch.get_total_buffer_size()
        if not self._schemas or not self._schemas[-1].equals(batch.schema, check_metadata=True):
            self._schemas.append(batch.schema)

    def has_only(self, schema: pa.Schema) -> bool:
        return all(schema.equals(one, check_metadata=True) for one in self._schemas)

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        yield from self._in_memory
        for place in self._in_file:
            self._file.seek(place.start)
            yield from pa.ipc.open_stream(self._file.read(len(place)))

    @cached_property
    def _file(self) -> IO[bytes]:
        return self.enter_context(tempfile.TemporaryFile())

    def _write(self, batch: pa.RecordBatch) -> None:
        data = pa.BufferOutputStream()
        with pa.ipc.new_stream(data, batch.schema, options=pa.ipc.IpcWriteOptions(compression="zstd")) as writer:
            writer.write_batch(batch)
        try:
            start = self._file.seek(0, os.SEEK_END)
            self._file.write(data.getvalue())
            self._file.flush()
        except OSError as error:
            advice = "Free some space there, or name another directory in TMPDIR"
            raise SqlError("failed", f"the rows cannot be kept in {tempfile.gettempdir()} until their commit: {error}. {advice}") from None
        self._in_file.append(range(start, self._file.tell()))
