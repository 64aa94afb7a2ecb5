"""Makes Arrow batches of the inputs of `write_topic`: DataFrames, Arrow's objects, relations and files."""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, NoReturn

import duckdb
import pyarrow as pa

from chronik._sql.errors import SqlError
from chronik._sql.fixing import fitted
from chronik._sql.loading.file_names import file_names, unchecked
from chronik._sql.loading.files import Files, Selection
from chronik._sql.loading.surprises import seemingly_renamed
from chronik._sql.loading.unknown_types import about_unknown_type, unknown_types
from chronik._sql.relation import is_result, maybe_copy, objects_of
from chronik._sql.shapes import Objects
from chronik._sql.topic_reader import TopicReader
from chronik._sql.types import JSON

BATCH_ROWS = 16_384
_CHANGED_FOR_ARROW = ("variant", "time with time zone", "uhugeint", "bit")
_COPIED = ("_key", "_value", "_timestamp", "_headers", "_schema_id")


class Input(NamedTuple):
    """The rows of a load.

    `foreign`: the columns that come from a file or frame, and not from a topic. `renamed`: by its name in SQL, the name of a field in the data.
    `is_copy`: `_value` has the bytes of the values of a topic or a JSON file, and other fields serve only for the key.
    """

    schema: pa.Schema
    batches: Iterable[pa.RecordBatch]
    foreign: Collection[str] = ()
    renamed: Mapping[str, str] = {}
    is_copy: bool = False
    objects: Sequence[Objects] = ()
    """The JSON objects from which the rows come."""


def input_of(data: Any, files: Files, key: Sequence[str], may_copy: bool) -> Input:
    """`may_copy`: the topic takes JSON. Raises SqlError and TypeError. Reading raises the errors of the library that has the data."""
    paths = data if isinstance(data, list | tuple) else [data]
    if paths and all(isinstance(one, str | os.PathLike) for one in paths):
        schema, batches, is_copy = files.read(Selection(list(map(os.fspath, paths))), may_copy)
        return Input(schema, batches, files.columns, is_copy=is_copy, objects=() if is_copy else files.objects)
    is_relation = isinstance(data, duckdb.DuckDBPyRelation)
    copy = maybe_copy(data) if is_relation and may_copy else None
    if copy is not None:
        return of_copy(copy, key)
    if is_relation:
        query = data.sql_query().encode()
        for name in file_names(query, (), _unknown)[:1]:
            files.note(f"{unchecked(query, name)}. To have the file checked, pass its path")
    reader = of_relation(data) if is_relation else _reader_of(data)
    is_of_topic = is_result(data) if is_relation else isinstance(data, TopicReader)
    foreign = () if is_of_topic else reader.schema.names
    for column, kind in unknown_types(reader.schema).items():
        files.note(about_unknown_type(column, kind))
    return Input(reader.schema, reader, foreign, seemingly_renamed(reader.schema), objects=objects_of(data) if is_relation else ())


def _unknown(expression: str) -> NoReturn:
    raise LookupError(expression)


def of_copy(relation: duckdb.DuckDBPyRelation, key: Sequence[str]) -> Input:
    """`relation`: whole rows with their `_value`, as from `Engine.maybe_copy`. Columns that are not asked for are not decoded."""
    has_key = set(key) <= set(relation.columns)  # otherwise the error lists them all
    wanted = [name for name in relation.columns if name in (*_COPIED, *key) or not has_key]
    reader = of_relation(relation.project(", ".join('"' + name.replace('"', '""') + '"' for name in wanted)))
    return Input(reader.schema, reader, is_copy=True)


def _reader_of(data: Any) -> pa.RecordBatchReader:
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
    raise TypeError(f"the data is a {type(data).__name__}, but must be a DataFrame, an Arrow table or reader, a DuckDB relation, or paths of files")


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
