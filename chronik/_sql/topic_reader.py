"""The result of `chronik.read_topic`: a reader of Arrow batches that knows its position."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.columns import content_of
from chronik._sql.errors import SqlError
from chronik._sql.fixing import fitted
from chronik._sql.position import Position
from chronik._sql.table import Table

UNDECIDED = {b"chronik.undecided": b"yes"}
"""The metadata of a schema for which there were no records. Passed to a later reader, it fixes no columns."""
_PLACE = ("_partition", "_offset")


class TopicReader(pa.ipc.RecordBatchStreamReader):  # type: ignore[misc]
    """A `pyarrow.RecordBatchReader` with a position.

    Arrow's readers take no attributes, and only those of files can have subclasses. So the batches pass through Arrow's stream format.
    """

    def __init__(self, table: Table, names: Sequence[str], schema: pa.Schema, condition: pc.Expression | None) -> None:
        self._stream = _Stream(table, names, schema, condition)
        super().__init__(pa.PythonFile(self._stream, "r"))

    @property
    def position(self) -> str:
        """For `read_topic(after=…)`: it continues after the batches that this reader has returned so far."""
        return str(self._stream.position)


class _Stream:
    """A file that makes each batch when its first byte is read. `names`: the table's columns for the fields of `schema`."""

    closed = False

    def __init__(self, table: Table, names: Sequence[str], schema: pa.Schema, condition: pc.Expression | None) -> None:
        self.position = Position.before(table.topic, table.spans)
        self._end = Position.before(table.topic, {})
        self._names = names
        self._schema = schema
        self._batches: Iterator[pa.RecordBatch] = table.reader(list(dict.fromkeys([*names, *_PLACE])), condition)
        self._rest = schema.serialize()
        self._failure: BaseException | None = None

    def read(self, size: int) -> pa.Buffer:
        if size and not self._rest:
            self._rest = self._next_message()
        found = self._rest[:size]
        self._rest = self._rest[size:]
        return found

    def close(self) -> None:
        self._failure = SqlError("query", "the reader is closed")

    def _next_message(self) -> pa.Buffer:
        """A scan that has failed seems to be at its end, so the failure is kept."""
        if self._failure is not None:
            raise self._failure
        try:
            batch = next(self._batches, None)
            if batch is None:
                self.position = self._end
                return pa.py_buffer(b"")
            message = self._fitted(batch).serialize()
        except BaseException as error:
            self._failure = error
            raise
        self.position = self.position.past(last_offsets(batch["_partition"], batch["_offset"]))
        return message

    def _fitted(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        if not self._names:
            return batch.select([])
        arrays = []
        for name, field in zip(self._names, self._schema, strict=True):
            if batch[name].null_count and not field.nullable:
                raise SqlError("failed", f"a record has no {field.name}, which the schema requires; make that field nullable")
            try:
                arrays.append(fitted(batch[name], field.type))
            except pa.ArrowException as error:
                raise SqlError("query", f"column {field.name} cannot have the type {field.type}: {error}") from None
        return pa.RecordBatch.from_arrays(arrays, schema=self._schema)


def columns_for(fixed: pa.Schema, own: pa.Schema) -> dict[str, str]:
    """For each name in `fixed`, that in the schema of a table which was made for it. They differ if SQL cannot tell two names apart."""
    fields = zip(content_of(fixed), content_of(own), strict=False)
    return {name: name for name in fixed.names} | {given.name: made.name for given, made in fields}


def last_offsets(partitions: pa.Array, offsets: pa.Array) -> dict[int, int]:
    """By partition. The rows of each are in their order."""
    runs = pc.run_end_encode(partitions)
    return dict(zip(runs.values.to_pylist(), offsets.take(pc.subtract(runs.run_ends, 1)).to_pylist(), strict=True))
