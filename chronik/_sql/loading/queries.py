"""Runs the query of a load. Our reader takes the place of DuckDB's for the files that it names, and whole rows are stored as they were."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import count

import duckdb
import pyarrow as pa
from pyarrow import types

from chronik._sql.engine import Engine
from chronik._sql.errors import SqlError
from chronik._sql.loading.file_names import FileName, file_names, unchecked, value_of
from chronik._sql.loading.files import Files, Selection
from chronik._sql.loading.inputs import Input, of_copy, of_relation
from chronik._sql.loading.iso_times import with_times
from chronik._sql.loading.json_text import as_json, leaf_types, plain_texts
from chronik._sql.names import selects_whole_rows, split_statements
from chronik._sql.numbers.stored import StoredRows
from chronik._sql.types import DIGITS_MAX, JSON, renamed_fields, sql_names


class Query:
    """The statements of one load. Use it while the engine is `running`. Everything raises SqlError."""

    def __init__(self, engine: Engine, files: Files) -> None:
        self._engine = engine
        self._files = files
        self._numbers = count(1)
        self._renamed: dict[str, str] = {}
        """By its name in SQL, the name of each column of a file that has another there."""
        self._is_copy = False
        """The last statement selects whole objects of JSON files, whose texts are in the column `_value`."""

    def rows(self, text: str, key: Sequence[str], may_copy: bool) -> Input:
        """Those of the last statement. `may_copy`: the topic takes JSON, so such values need not be encoded again."""
        *earlier, last = split_statements(text) or [""]
        for statement in earlier:
            self._engine.sql(self._with_views(statement)[0])
        statement, is_whole_file = self._with_views(last, may_copy)
        self._files.check_options_were_used()
        copy = self._engine.maybe_copy(statement) if may_copy else None
        if copy is not None:
            return of_copy(copy, key)
        prepared = self._engine.prepare(statement)
        kinds = [one.type for one in self._engine.connection.extract_statements(prepared)]
        if kinds[-1:] != [duckdb.StatementType.SELECT]:  # other statements return a count
            raise SqlError("query", "the last statement has no rows for --into; end with a query, such as: from 'orders.csv'")
        relation = self._engine.connection.sql(prepared)
        if self._is_copy:
            return of_copy(relation, key)
        reader = of_relation(relation)
        objects = self._engine.objects(self._files.objects)
        if not is_whole_file:
            return Input(reader.schema, reader, self._files.columns, self._engine.renamed() | self._renamed, objects=objects)
        names = [self._renamed.get(name, name) for name in reader.schema.names]
        schema = pa.schema(zip(names, reader.schema.types, strict=True))
        return Input(schema, (batch.rename_columns(names) for batch in reader), self._files.columns, objects=objects)

    def _with_views(self, statement: str, may_copy: bool = False) -> tuple[str, bool]:
        """Views of the checked rows replace the files. Also returns whether it selects whole rows of one."""
        data = statement.encode()
        names = file_names(data, self._engine.topics(), partial(value_of, self._engine.connection))
        is_whole_file = len(names) == 1 and selects_whole_rows(data, names[0].start, names[0].end)
        views: dict[bytes, str] = {}
        parts = []
        end = 0
        for name in names:
            if name.selection is None:
                self._files.note(f"{unchecked(data, name)}. To have a local file checked, write from 'FILE', with options in --csv")
                continue
            written = data[name.start : name.end]
            if written not in views:
                views[written] = self._add_view(name, name.selection, is_whole_file, may_copy)
            parts += [data[end : name.start], views[written].encode()]
            end = name.end
        return b"".join([*parts, data[end:]]).decode(), is_whole_file

    def _add_view(self, name: FileName, selection: Selection, is_whole_file: bool, may_copy: bool) -> str:
        """Returns its full name. It has a schema of its own, so that it can be called as DuckDB calls the file: orders for shop/orders.csv."""
        own, batches, self._is_copy = self._files.read(selection, may_copy and is_whole_file)
        names = sql_names(own.names)
        self._renamed |= {new: old for new, old in zip(names, own.names, strict=True) if new != old}
        kinds = list(map(_type_in_sql, own.types))
        for field, kind in zip(own, kinds, strict=True):
            if kind != field.type and kind in (JSON, pa.large_string()) and not is_whole_file:
                form = "JSON" if kind == JSON else "text"
                self._files.note(f"SQL would change the values of column {field.name}, so the query sees them as {form}")
        schema = pa.schema(zip(names, kinds, strict=True))

        def converted() -> Iterator[pa.RecordBatch]:
            for batch in batches:
                yield pa.record_batch(list(map(_for_sql, batch.columns, kinds, own.names)), schema=schema)

        folder = f"file {next(self._numbers)}"
        view = '"memory"."{}"."{}"'.format(folder, name.alias.replace('"', '""'))
        rows = self._files.store(schema, converted())
        columns = ", ".join(self._columns_with_times(rows, selection)) if selection.has_times else "*"
        if columns != "*" and any(map(_may_mix_times_and_numbers, kinds)):  # a cast in the view would fix the types of these numbers
            typed = of_relation(self._engine.connection.from_arrow(rows).project(columns))
            rows = self._files.store(typed.schema, typed)
            columns = "*"
        self._engine.add_rows(f"rows of {folder}", StoredRows(rows, self._files.store))
        self._engine.connection.execute(f'create schema "memory"."{folder}"; create view {view} as select {columns} from "rows of {folder}"')
        return view

    def _columns_with_times(self, rows: pa.Table, selection: Selection) -> Iterator[str]:
        """An expression for each column."""
        for name, column in zip(rows.schema.names, rows.columns, strict=True):
            quoted = '"' + name.replace('"', '""') + '"'
            own_name = self._renamed.get(name, name)
            kind = column.type if self._files.stays_text(selection, own_name) else with_times(column.type, column.chunks)
            if kind == column.type:
                yield quoted
                continue
            if not self._is_copy and any(types.is_timestamp(leaf) or types.is_time(leaf) for leaf in leaf_types(kind)):
                change = "which are written with microseconds, and in UTC if they have a zone"
                self._files.note(f"column {own_name} has times, {change}. To keep their texts, write from 'FILE'")
            (in_sql,) = self._engine.connection.from_arrow(pa.table({"column": pa.nulls(0, kind)})).types
            yield f"{quoted}::{in_sql} as {quoted}"


def _may_mix_times_and_numbers(kind: pa.DataType) -> bool:
    leaves = list(leaf_types(kind))
    return pa.string() in leaves and any(types.is_floating(leaf) or types.is_decimal(leaf) for leaf in leaves)


def _type_in_sql(kind: pa.DataType) -> pa.DataType:
    """DuckDB cuts the nanoseconds of durations off, lacks some numbers, and renames some fields. Such a column gets its form in JSON."""
    if types.is_duration(kind):
        return pa.large_string()
    if types.is_float16(kind):
        return pa.float32()
    if types.is_decimal256(kind) and kind.precision <= DIGITS_MAX:
        return pa.decimal128(kind.precision, kind.scale)
    is_foreign = any(types.is_duration(leaf) or types.is_float16(leaf) or types.is_decimal256(leaf) for leaf in leaf_types(kind))
    return JSON if is_foreign or any(renamed_fields((), kind)) else kind


def _for_sql(array: pa.Array, kind: pa.DataType, name: str) -> pa.Array:
    if array.type == kind:
        return array
    if kind == JSON:
        return as_json(array, f"column {name}")
    return plain_texts(array) if types.is_duration(array.type) else array.cast(kind)
