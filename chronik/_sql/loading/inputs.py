"""Makes Arrow batches of the inputs of `write_topic`: DataFrames, Arrow's objects, relations and files."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterator
from typing import Any

import duckdb
import pyarrow as pa

from chronik._sql.errors import SqlError
from chronik._sql.fixing import fitted
from chronik._sql.loading.files import Files
from chronik._sql.types import JSON

BATCH_ROWS = 16_384
_CHANGED_FOR_ARROW = ("variant", "time with time zone", "uhugeint", "bit")
_GUESSING = re.compile(r"\bread_(csv|json|ndjson)\w*\s*\(|\.(csv|tsv|json|jsonl|ndjson)(\.gz)?['\"]", re.IGNORECASE)
_NAMES_TYPES = re.compile(r"\b(all_varchar|columns|read_\w+_objects)\b", re.IGNORECASE)


def batches_of(data: Any, files: Files, warn: Callable[[str], None]) -> pa.RecordBatchReader:
    """Raises SqlError and TypeError. Reading raises the errors of the library that has the data."""
    if isinstance(data, str | os.PathLike):
        return files.reader(os.fspath(data))
    if isinstance(data, duckdb.DuckDBPyRelation):
        if guesses_types(data.sql_query()):
            warn("DuckDB guesses the types of this CSV or JSON file, and may change long numbers and dates; pass the file's path instead")
        return of_relation(data)
    pandas = sys.modules.get("pandas")
    if pandas is not None and isinstance(data, pandas.DataFrame):
        from chronik._sql.loading.frames import table_of  # it needs pandas

        return table_of(data).to_reader()
    polars = sys.modules.get("polars")
    if polars is not None and isinstance(data, polars.LazyFrame | polars.DataFrame):
        data = data.lazy().collect()
        for name, kind in data.schema.items():
            if kind == polars.Object:  # Arrow would get their addresses in memory
                raise SqlError("query", f"column {name} has Python objects; convert it, for example with map_elements(str, polars.String)")
    if hasattr(data, "to_frame"):
        raise TypeError(f"the data is a {type(data).__name__}, which has no columns; pass its to_frame()")
    if hasattr(data, "__arrow_c_stream__"):
        return data if isinstance(data, pa.RecordBatchReader) else pa.RecordBatchReader.from_stream(data)
    raise TypeError(f"the data is a {type(data).__name__}, but must be a DataFrame, an Arrow table or reader, a DuckDB relation, or a file's path")


def guesses_types(query: str) -> bool:
    return _GUESSING.search(query) is not None and _NAMES_TYPES.search(query) is None


def of_relation(relation: duckdb.DuckDBPyRelation) -> pa.RecordBatchReader:
    """DuckDB gives Arrow its JSON as text, which would become a string in the record."""
    kinds = relation.types
    names = relation.columns
    reader = relation.to_arrow_reader(BATCH_ROWS)
    schema = pa.schema([(name, _with_json(field.type, kind, name)) for name, field, kind in zip(names, reader.schema, kinds, strict=True)])

    def batches() -> Iterator[pa.RecordBatch]:
        for batch in reader:
            yield pa.RecordBatch.from_arrays(list(map(fitted, batch.columns, schema.types)), schema=schema)

    return pa.RecordBatchReader.from_batches(schema, batches())


def _with_json(kind: pa.DataType, own: Any, column: str) -> pa.DataType:
    """`own`: DuckDB's type."""
    if own.id in _CHANGED_FOR_ARROW:
        raise SqlError("query", f"column {column} has the type {own}, which would be changed; cast it to text or JSON")
    if str(own) == "JSON":
        return JSON
    if own.id == "struct":
        return pa.struct([(field.name, _with_json(field.type, child, column)) for field, (_, child) in zip(kind, own.children, strict=True)])
    if own.id == "map":
        return pa.map_(kind.key_type, _with_json(kind.item_type, own.children[1][1], column))
    return pa.list_(_with_json(kind.value_type, own.children[0][1], column)) if own.id in ("list", "array") else kind
