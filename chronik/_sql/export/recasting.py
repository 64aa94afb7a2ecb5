"""Gives stored values the new type of their column, exactly. No I/O.

A value takes the way that a JSON value of a record takes. So it fits a type if and only if such a record would.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, time
from typing import Any

import pyarrow as pa
from pyarrow import types

from chronik._sql import json_values
from chronik._sql.arrays import convert
from chronik._sql.export import layout
from chronik._sql.fixing import fitted, parts_of
from chronik._sql.types import JSON, innermost


class LossError(Exception):
    """A value does not fit the new type. The text begins with its path."""


def recast_rows(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """The rows with the columns of `schema`, of which the new ones are null. Raises LossError."""
    return pa.RecordBatch.from_arrays(_recast_all(batch.columns, list(batch.schema), list(schema), len(batch)), schema=schema)


def recast(array: pa.Array, old: pa.Field, new: pa.Field) -> pa.Array:
    """Raises LossError."""
    if layout.are_nested_alike(old, new):
        return _recast_inside(array, list(innermost(old.type)), new.type)
    own = layout.reading_type(old)
    column = layout.reading_type(new)
    if own == column:
        return fitted(array, new.type)
    values = [_as_json_value(one, own) for one in array.to_pylist()]
    converted, problems = convert(values, JSON, column)
    if problems:
        raise LossError(new.name + next(iter(problems.values())))
    return fitted(converted, new.type)


def _recast_all(arrays: Sequence[pa.Array], old: list[pa.Field], new: list[pa.Field], count: int) -> list[pa.Array]:
    stored = {field.name: (array, field) for array, field in zip(arrays, old, strict=True)}
    return [recast(*stored[field.name], field) if field.name in stored else pa.nulls(count, field.type) for field in new]


def _recast_inside(array: pa.Array, old: list[pa.Field], kind: pa.DataType) -> pa.Array:
    """`array`: structs with the fields `old`, which may be inside lists and maps."""
    mask = array.is_null() if array.null_count else None
    if types.is_struct(kind):
        return pa.StructArray.from_arrays(_recast_all(array.flatten(), old, list(kind), len(array)), fields=list(kind), mask=mask)
    offsets, items = parts_of(array)
    if types.is_map(kind):
        return pa.MapArray.from_arrays(offsets, items.field(0), _recast_inside(items.field(1), old, kind.item_type), kind, mask=mask)
    return pa.ListArray.from_arrays(offsets, _recast_inside(items, old, kind.value_type), kind, mask=mask)


def _as_json_value(value: Any, own: pa.DataType) -> Any:
    """`own`: the type as which it was read."""
    if value is None:
        return None
    if own in (JSON, layout.NO_FIELDS):
        return json_values.decoder().decode(value)
    if types.is_struct(own):
        return {field.name: _as_json_value(item, field.type) for field, item in zip(own, value.values(), strict=True) if item is not None}
    if types.is_map(own):
        return {str(key): _as_json_value(item, own.item_type) for key, item in value}
    if types.is_list(own):
        return [_as_json_value(item, own.value_type) for item in value]
    if isinstance(value, date | time):
        return value.isoformat()
    return value if isinstance(value, bytes) else json_values.from_typed(value)
