"""Reads the files of a load. CSV and JSON are read by our own rules, because DuckDB and pyarrow guess types from a sample and change values.

Each is read twice: once to check all of it, and once to convert it. What lies between is in a temporary file, so memory does not grow with it.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from pathlib import PurePath
from tempfile import TemporaryDirectory
from typing import Self
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.dataset as ds

from chronik._sql.errors import SqlError
from chronik._sql.loading.csv_columns import CsvColumn
from chronik._sql.loading.csv_options import CsvOptions
from chronik._sql.loading.csv_rows import CsvFile
from chronik._sql.loading.json_files import json_batches

_CSV = re.compile(r"\.(csv|tsv|txt)(\.gz|\.zst)?$", re.IGNORECASE)
_JSON = re.compile(r"\.(json|jsonl|ndjson)(\.gz|\.zst)?$", re.IGNORECASE)


def is_text_file(name: str) -> bool:
    return bool(_CSV.search(name) or _JSON.search(name))


def paths_of(pattern: str) -> list[str]:
    path = os.path.expanduser(pattern)
    return [path] if os.path.isfile(path) else sorted(filter(os.path.isfile, glob.glob(path, recursive=True)))


def _folder_columns(paths: list[str]) -> list[str]:
    """Partitioned data has some of its columns only in the names of its folders, as in year=2026/part-0.parquet."""
    folders = (folder for path in paths for folder in PurePath(path).parent.parts)
    return list(dict.fromkeys(unquote(folder.partition("=")[0]) for folder in folders if "=" in folder))


def _parquet_schema(path: str) -> pa.Schema:
    """pandas stores an index of consecutive numbers only as a note of its own."""
    schema = ds.dataset(path).schema
    for index in (schema.pandas_metadata or {}).get("index_columns", ()):
        if isinstance(index, dict) and index.get("name") not in (None, *schema.names):
            raise SqlError("query", f"{path} has {index['name']} only as an index of pandas; pass pandas.read_parquet(…) instead of the path")
    return schema


@contextmanager
def _reading(pattern: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise SqlError("failed", f"cannot read {pattern}: {error}") from None


class Files:
    """A context manager. `note` gets what was assumed about a file; `progress` the rows that were read. Everything raises SqlError."""

    def __init__(self, csv: Mapping[str, object], note: Callable[[str], None], progress: Callable[[int], None] = lambda _: None) -> None:
        self._options = CsvOptions.of(csv)
        self._has_unused_options = bool(csv)
        self._note = note
        self._progress = progress
        self._folder = TemporaryDirectory(prefix="chronik-load-", ignore_cleanup_errors=True)
        self._numbers = count()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._folder.cleanup()

    def reader(self, pattern: str) -> pa.RecordBatchReader:
        if is_text_file(pattern):
            with _reading(pattern):
                return pa.RecordBatchReader.from_batches(*self._rows(pattern))
        if not pattern.lower().endswith(".parquet"):
            raise SqlError("query", f"{pattern} must end in .csv, .tsv, .txt, .json, .jsonl, .ndjson or .parquet")
        paths = self._paths(pattern)
        schema = pa.unify_schemas(list(map(_parquet_schema, paths)), promote_options="default")
        in_folders = pa.schema({name: pa.string() for name in _folder_columns(paths) if name not in schema.names})
        dataset = ds.dataset(paths, pa.unify_schemas([schema, in_folders]), partitioning=ds.HivePartitioning(in_folders))
        return dataset.scanner(batch_readahead=1, fragment_readahead=1).to_reader()

    def table(self, pattern: str) -> pa.Table:
        """Of CSV or JSON files."""
        with _reading(pattern):
            return self._stored(*self._rows(pattern))

    def _rows(self, pattern: str) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
        paths = self._paths(pattern)
        schema, batches = self._csv(paths) if _CSV.search(pattern) else json_batches(paths, self._note, self._progress)
        for name in _folder_columns(paths):
            if name not in schema.names:
                self._note(f"{pattern} is in folders {name}=…, but the rows get no column {name}; load each folder with a query that adds it")
        return schema, batches

    def check_options_were_used(self) -> None:
        if self._has_unused_options:
            raise SqlError("query", "there are options for CSV, but no file to which they apply; name it as in: from 'orders.csv'")

    def _paths(self, pattern: str) -> list[str]:
        paths = paths_of(pattern)
        if not paths:
            raise SqlError("not_found", f"there is no file {pattern}")
        return paths

    def _csv(self, paths: list[str]) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
        self._has_unused_options = False
        files = [CsvFile(path, self._options, self._note) for path in paths]
        names = files[0].names
        for other in files:
            if other.names != names:
                raise SqlError("failed", f"{other.path} has other columns than {paths[0]}; load it on its own")
        for name in self._options.text - {*names, "*"}:
            raise SqlError("query", f"the option text names {name}, but the columns of {paths[0]} are {', '.join(names)}")
        columns = [CsvColumn(name, self._options, files[0].delimiter) for name in names]

        def checked() -> Iterable[pa.RecordBatch]:
            rows = 0
            for file in files:
                for cells, place_of in file.batches():
                    yield pa.record_batch([column.add(texts, place_of) for column, texts in zip(columns, cells, strict=True)], names)
                    rows += len(cells[0])
                    self._progress(rows)

        texts = self._stored(pa.schema(dict.fromkeys(names, pa.string())), checked())
        schema = pa.schema({column.name: column.decide(self._note) for column in columns})
        converted = ([column.convert(one) for column, one in zip(columns, batch.columns, strict=True)] for batch in texts.to_batches())
        return schema, (pa.record_batch(arrays, schema=schema) for arrays in converted)

    def _stored(self, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> pa.Table:
        path = os.path.join(self._folder.name, f"{next(self._numbers)}.arrow")
        with pa.OSFile(path, "wb") as file, pa.ipc.new_file(file, schema) as writer:
            for batch in batches:
                writer.write_batch(batch)
        return pa.ipc.open_file(pa.memory_map(path)).read_all()
