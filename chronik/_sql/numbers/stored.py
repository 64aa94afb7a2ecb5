"""The rows of a load's files as a table whose numbers can get other types."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import pyarrow as pa

from chronik._sql.numbers.digits import Digits, converted, measure, number_types, with_numbers

Store = Callable[[pa.Schema, Iterable[pa.RecordBatch]], pa.Table]
"""Puts batches into a temporary file, and returns them as a table that needs no memory."""


class StoredRows:
    """All rows are known, so a type needs no room for further values."""

    is_all_sampled = True

    def __init__(self, rows: pa.Table, store: Store) -> None:
        self.rows = rows
        self.schema = rows.schema
        self._store = store

    def digits(self) -> list[Digits]:
        return measure(pa.struct(self.schema), (batch.to_struct_array() for batch in self.rows.to_batches()))

    def may_retype(self) -> list[bool]:
        return [True for _ in number_types(pa.struct(self.schema))]

    def retyped(self, numbers: Sequence[pa.DataType]) -> pa.Table:
        schema = pa.schema(with_numbers(pa.struct(self.schema), iter(numbers)))
        batches = (pa.RecordBatch.from_struct_array(converted(batch.to_struct_array(), numbers)) for batch in self.rows.to_batches())
        return self._store(schema, batches)
