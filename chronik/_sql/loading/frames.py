"""Converts a DataFrame of pandas to Arrow.

pyarrow gives a column of Python objects the type of its first values, and changes the others to fit: a time after a date loses its hours.
So such columns are checked.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from itertools import chain
from typing import Any

import pandas  # type: ignore[import-untyped]
import pyarrow as pa
from pandas.api.types import infer_dtype, is_bool, is_integer_dtype, is_list_like, is_object_dtype  # type: ignore[import-untyped]
from pyarrow import types

from chronik._sql.errors import SqlError

_OF_ONE_KIND = ("empty", "string", "bytes", "boolean", "integer", "floating", "mixed-integer-float", "decimal")
"""pyarrow converts these exactly, or fails."""


def table_of(frame: pandas.DataFrame) -> pa.Table:
    """Raises SqlError."""
    levels = [level for level in range(frame.index.nlevels) if _is_data(frame, level)]
    frame = frame.reset_index(levels, allow_duplicates=True) if levels else frame
    return pa.table([_array_of(name, column) for name, column in frame.items()], names=list(map(str, frame.columns)))


def _is_data(frame: pandas.DataFrame, level: int) -> bool:
    """Whether a level of the index is more than the numbers of the rows, or the copy of a column."""
    index = frame.index.get_level_values(level)
    if index.name is None:
        return not is_integer_dtype(index)
    return not any(name == index.name and index.equals(pandas.Index(column)) for name, column in frame.items())


def _array_of(name: object, column: pandas.Series) -> pa.Array:
    try:
        array = pa.array(column, from_pandas=True)
    except (pa.ArrowException, OverflowError, TypeError) as error:
        raise SqlError("query", f"column {name} has no single type ({error}); convert it, for example with astype('string')") from None
    is_categorical = isinstance(column.dtype, pandas.CategoricalDtype)
    values = column.cat.categories if is_categorical else column
    if is_object_dtype(values):
        for given, changed in _changes(values.tolist(), array.type.value_type if is_categorical else array.type):
            advice = "give its values one type, for example with astype('string') or pandas.to_datetime"
            raise SqlError("query", f"column {name} has Python objects of which {given!r} would become {changed!r}; {advice}")
    return array


def _changes(values: list[Any], kind: pa.DataType) -> Iterator[tuple[Any, Any]]:
    """The values, at any depth, that `kind` does not hold as they are, and what becomes of each."""
    if types.is_struct(kind):
        for field in kind:
            yield from _changes([one.get(field.name) for one in values if isinstance(one, dict)], field.type)
    elif types.is_list(kind):
        untyped = (one for one in values if is_list_like(one) and is_object_dtype(getattr(one, "dtype", object)))
        yield from _changes(list(chain.from_iterable(untyped)), kind.value_type)
    elif infer_dtype(values) not in _OF_ONE_KIND:
        converted = pa.array(values, kind, from_pandas=True).to_pylist()
        yield from (pair for pair in zip(values, converted, strict=True) if not _is_kept(*pair))


def _is_kept(given: Any, converted: Any) -> bool:
    if converted is None:
        return True
    if isinstance(given, datetime) and isinstance(converted, datetime):
        is_zone_kept = (given.tzinfo is None) == (converted.tzinfo is None)
        return is_zone_kept and not given - converted  # == is false across zones in an hour that is repeated
    return bool(given == converted) and is_bool(given) == is_bool(converted)
