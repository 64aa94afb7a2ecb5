"""The one reader of the files that a load names, in whatever form. DuckDB and pyarrow guess types from a sample or the first file, and change values.

Files are read twice: once to check all of them, and once to convert them. What lies between is in a temporary file, so memory does not grow with it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from tempfile import TemporaryDirectory
from typing import NamedTuple, Self

import pyarrow as pa

from chronik._sql.columns import VALUE_BYTES, content_of
from chronik._sql.errors import SqlError
from chronik._sql.loading.csv_files import csv_rows
from chronik._sql.loading.csv_options import CsvOptions
from chronik._sql.loading.iso_times import with_times
from chronik._sql.loading.json_files import json_rows
from chronik._sql.loading.parquet_files import parquet_rows
from chronik._sql.loading.paths import Format, folder_values, format_of, paths_of
from chronik._sql.loading.reading import Reading, Rows
from chronik._sql.shapes import Objects

_INTEGER_DIGITS_MAX = 18


@dataclass(frozen=True, slots=True)
class Selection:
    """Files that make one table.

    `format`: None if their names say it. `csv`: options beyond those of the load. `path_column`: a column for the path of each row's file.
    `has_folder_columns`: folders such as year=2026 are columns. `has_types_in_folders`: such a column may have integers or dates, and not only text.
    `has_times`: texts in ISO 8601 are dates and times in the query.
    """

    patterns: Sequence[str]
    format: Format | None = None
    csv: Mapping[str, object] = field(default_factory=dict)
    path_column: str | None = None
    has_folder_columns: bool = True
    has_types_in_folders: bool = False
    has_times: bool = False


class Contents(NamedTuple):
    """The rows of some files."""

    schema: pa.Schema
    batches: Iterator[pa.RecordBatch]
    is_copy: bool
    """A further column `_value` has the JSON object of each row, as its file has it."""


class Files:
    """Reads files for one load. A context manager. Everything raises SqlError.

    `note` gets what was assumed about a file or left out of it, and `progress` the rows that were read. `key`: the columns of the load's key.
    `columns`: the names that the files have had so far.
    """

    def __init__(
        self, csv: Mapping[str, object], note: Callable[[str], None], progress: Callable[[int], None] = lambda _: None, key: Collection[str] = ()
    ) -> None:
        CsvOptions.of(csv)
        self.columns: set[str] = set()
        self.objects: list[Objects] = []
        """Those of the JSON files so far."""
        self._csv = csv
        self._has_unused_options = bool(csv)
        self._note = note
        self._noted: set[str] = set()
        self._reading = Reading(key, self.note, progress, self.store)
        self._folder = TemporaryDirectory(prefix="chronik-load-", ignore_cleanup_errors=True)
        self._numbers = count()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._folder.cleanup()

    def note(self, text: str) -> None:
        """Once, although a query may name a file twice."""
        if text not in self._noted:
            self._noted.add(text)
            self._note(text)

    def read(self, selection: Selection, may_copy: bool = False) -> Contents:
        """`may_copy`: the load passes whole rows to a topic that takes JSON."""
        with _reading(selection):
            paths = [path for pattern in selection.patterns for path in paths_of(pattern, self.note)]
            found = selection.format or format_of(paths)
            rows = self._rows(paths, found, selection)
        added = self._from_paths(paths, found, selection, rows.schema.names)
        if added and rows.is_whole:
            raise SqlError("query", f"the values of {paths[0]} are whole, so they cannot get the column {next(iter(added))}")
        schema = pa.schema([*rows.schema, *(pa.field(name, values.type) for name, values in added.items())])
        self.columns.update(() if rows.is_whole else schema.names)
        self.objects += rows.objects
        has_only_fields = not added and len(content_of(schema)) == len(schema) and VALUE_BYTES.name not in schema.names
        is_copy = may_copy and found == "JSON" and has_only_fields
        schema = schema.append(VALUE_BYTES) if is_copy else schema
        places = {path: index for index, path in enumerate(paths)}

        def batches() -> Iterator[pa.RecordBatch]:
            with _reading(selection):
                for path, batch, texts in rows.parts:
                    constants = [pa.repeat(values[places[path]], len(batch)) for values in added.values()]
                    copies = [texts.cast(VALUE_BYTES.type)] if is_copy and texts is not None else []
                    yield pa.record_batch([*batch.columns, *constants, *copies], schema=schema)

        return Contents(schema, batches(), is_copy)

    def _rows(self, paths: list[str], found: Format, selection: Selection) -> Rows:
        if found == "CSV":
            self._has_unused_options = False
            return csv_rows(paths, self._options_of(selection), self._reading)
        return json_rows(paths, self._reading) if found == "JSON" else parquet_rows(paths, self._reading)

    def _options_of(self, selection: Selection) -> CsvOptions:
        return CsvOptions.of({**self._csv, **selection.csv})

    def stays_text(self, selection: Selection, column: str) -> bool:
        """Whether the user has asked for that."""
        return selection.format == "CSV" and not self._options_of(selection).text.isdisjoint((column, "*"))

    def _from_paths(self, paths: list[str], found: Format, selection: Selection, taken: Collection[str]) -> dict[str, pa.Array]:
        """Further columns, with a value for each file. The folders above a CSV or JSON file are often no part of the data."""
        values = [folder_values(path) if selection.has_folder_columns else {} for path in paths]
        added = {}
        for name in dict.fromkeys(name for one in values for name in one if name not in taken):
            texts = [one.get(name) for one in values]
            is_above = len(set(texts)) == 1 and all(f"{name}={texts[0]}" in pattern for pattern in selection.patterns)
            if is_above and found != "Parquet":
                self.note(f"{paths[0]} is in a folder {name}=…, but the rows get no column {name}; for that, name the folder above it")
            else:
                column = pa.array(texts, pa.string())
                added[name] = _typed_folders(column) if selection.has_types_in_folders else column
        if selection.path_column in (*taken, *added):
            raise SqlError("query", f"{paths[0]} has a column {selection.path_column} already; choose another name with filename='NAME'")
        return added if selection.path_column is None else added | {selection.path_column: pa.array(paths, pa.string())}

    def check_options_were_used(self) -> None:
        if self._has_unused_options:
            raise SqlError("query", "there are options for CSV, but no file to which they apply; name it as in: from 'orders.csv'")

    def store(self, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> pa.Table:
        path = os.path.join(self._folder.name, f"{next(self._numbers)}.arrow")
        try:
            with pa.OSFile(path, "wb") as file, pa.ipc.new_stream(file, schema) as writer:
                for batch in batches:
                    writer.write_batch(batch)
        except OSError as error:
            raise SqlError("failed", f"the rows cannot be copied into the temporary directory ({error}); name another in TMPDIR") from None
        return pa.ipc.open_stream(pa.memory_map(path)).read_all()


def _typed_folders(texts: pa.Array) -> pa.Array:
    """Only as types that are written as the same texts again."""
    if all(map(_is_integer, texts.drop_null().to_pylist())):
        return texts.cast(pa.int64())
    return texts.cast(pa.date32()) if with_times(texts.type, [texts]) == pa.date32() else texts


def _is_integer(text: str) -> bool:
    digits = text.removeprefix("-")
    return digits.isascii() and digits.isdecimal() and len(digits) <= _INTEGER_DIGITS_MAX and str(int(text)) == text


@contextmanager
def _reading(selection: Selection) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise SqlError("failed", f"cannot read {', '.join(selection.patterns)}: {error}") from None
