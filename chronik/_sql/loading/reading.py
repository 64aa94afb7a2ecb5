"""Defines the input and the result of a load's readers of CSV, JSON and Parquet."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import pyarrow as pa

from chronik._sql.errors import SqlError
from chronik._sql.shapes import Objects


class Reading(NamedTuple):
    """The means of a reader.

    `key`: columns whose text must stay as it is written. `note` gets what was assumed or left out, and `progress` the rows that were read.
    `store` puts batches into a temporary file, and returns them as a table that needs no memory.
    """

    key: Collection[str]
    note: Callable[[str], None]
    progress: Callable[[int], None]
    store: Callable[[pa.Schema, Iterable[pa.RecordBatch]], pa.Table]


class Part(NamedTuple):
    """Rows of one file."""

    path: str
    batch: pa.RecordBatch
    texts: pa.Array | None = None
    """The JSON object of each row, as the file has it."""


class Rows(NamedTuple):
    """The table that some files make. `parts` can be read once. `is_whole`: its one column `_value` has whole values, and is not the files' own."""

    schema: pa.Schema
    parts: Iterator[Part]
    is_whole: bool = False
    objects: Sequence[Objects] = ()
    """Those of JSON files whose fields are the columns."""


def names_of(by_path: Mapping[str, Sequence[str]], note: Callable[[str], None]) -> list[str]:
    """The columns of several files, which are matched by their names. Raises SqlError if a file seems to be another table."""
    names: dict[str, None] = {}
    for path, own in by_path.items():
        if names and names.keys().isdisjoint(own):
            raise SqlError("failed", f"{path} has other columns than {next(iter(by_path))}; load it on its own")
        names |= dict.fromkeys(own)
    lacking: dict[str, str] = {}
    for path, own in by_path.items():
        lacking = dict.fromkeys(names.keys() - own, path) | lacking
    for name in filter(lacking.__contains__, names):
        note(f"column {name} is null in the rows of files that lack it, such as {lacking[name]}")
    return list(names)
