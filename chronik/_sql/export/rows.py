"""Converts records to the rows of an exported table, and stored rows to those of its new columns."""

from __future__ import annotations

from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.columns import Columns
from chronik._sql.debezium import filled, left_out, values_at
from chronik._sql.export import layout, raw
from chronik._sql.export.recasting import recast_rows
from chronik._sql.fixing import fitted
from chronik._sql.records import Records
from chronik._sql.topic_reader import columns_for
from chronik._sql.writers import Writers

_OF_PLACE = ("_partition", "_offset", "_timestamp", "_headers", "_tombstone")
_OF_MISFIT = ("_error", "_raw")


class Rows(NamedTuple):
    """`errors`: by row, what does not fit. `has_unsplit_values`: most of the values have fields, but are in the column `_value`."""

    batch: pa.RecordBatch
    errors: dict[int, str]
    has_unsplit_values: bool = False


def rows_of(writers: Writers, records: Records, schema: pa.Schema) -> Rows:
    """Raises SqlError and BatchError."""
    columns = Columns(writers, layout.key_form(schema), layout.value_form(schema))
    names = columns_for(schema, columns.schema)
    batch, errors = columns.convert(records, [names[name] for name in schema.names])
    arrays = [fitted(array, field.type) for array, field in zip(batch.columns, schema, strict=True)]
    return Rows(pa.RecordBatch.from_arrays(arrays, schema=schema), errors)


def refitted(writers: Writers, batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """The rows of `batch` with the columns of `schema`. Those that did not fit are read again. Raises SqlError and LossError."""
    kept = recast_rows(batch, schema)
    indexes = raw.rows_with_bytes(batch, with_values="_value" not in schema.names)
    if not len(indexes):
        return kept
    again = rows_of(writers, raw.records_of(batch.take(indexes)), schema).batch
    new_rows = pc.index_in(pa.arange(0, len(batch)), value_set=indexes.cast(pa.int64()))
    arrays = [_updated(name, kept[name], again[name].take(new_rows), new_rows.is_valid()) for name in schema.names]
    rows = pa.RecordBatch.from_arrays(arrays, schema=schema)
    for path, mask in left_out(rows).items():  # the record lacks a value that an upsert has kept
        old = values_at(kept, path)
        rows = filled(rows, path, pc.and_(mask, old.is_valid()), old)
    return rows


def _updated(name: str, old: pa.Array, new: pa.Array, was_read: pa.Array) -> pa.Array:
    """A value stays if it cannot be read again, as when its schema was deleted."""
    if name in _OF_PLACE:
        return old
    is_new = was_read if name in _OF_MISFIT else new.is_valid()
    rows = pa.arange(0, len(old))
    return pa.concat_arrays([old, new]).take(pc.if_else(is_new, pc.add(rows, len(old)), rows))
