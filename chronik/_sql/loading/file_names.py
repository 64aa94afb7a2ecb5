"""Finds where a statement reads files: a path as a table, and calls such as read_csv(…). Says which of them our reader can take over."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from itertools import pairwise
from typing import Any, NamedTuple

import duckdb

from chronik._sql.errors import SqlError
from chronik._sql.loading.csv_options import CsvOptions
from chronik._sql.loading.files import Selection
from chronik._sql.loading.paths import Format, matches_of, maybe_format
from chronik._sql.names import Name, table_names, tokens

_FORMATS: dict[bytes, Format] = {b"read_parquet": "Parquet", b"parquet_scan": "Parquet"}
_FORMATS |= {b"read_csv": "CSV", b"read_csv_auto": "CSV"}
_FORMATS |= {b"read_json": "JSON", b"read_json_auto": "JSON", b"read_ndjson": "JSON", b"read_ndjson_auto": "JSON"}
_OPTION = re.compile(r"\s*(\w+)\s*(?::=|=>|=)(.*)", re.DOTALL)
_DOUBLE_QUOTED = re.compile(r'\s*"([^"]*[./][^"]*)"\s*')
_SWITCHES = ("header", "all_varchar", "null_padding", "hive_partitioning", "hive_types_autocast")
_COPY_INTO_TABLE = re.compile(rb"copy\s*[^\s(]", re.IGNORECASE)
_IN_A_TEXT = re.compile(rb"\.(csv|tsv|json|jsonl|ndjson|parquet)(\.gz|\.zst)?'|\bread_", re.IGNORECASE)
_CSV_NAMES = {"delim": "delimiter", "sep": "delimiter", "delimiter": "delimiter", "quote": "quote", "escape": "escape", "encoding": "encoding"}
_CSV_NAMES |= {"decimal_separator": "decimal", "skip": "skip", "names": "names", "column_names": "names"}
_WITHOUT_EFFECT = ("union_by_name", "sample_size", "maximum_object_size", "max_line_size", "maximum_line_size", "buffer_size", "parallel")
"""Our reader looks at all values, and matches columns by name."""

Evaluate = Callable[[str], Any]
"""The value of an expression. Raises LookupError if it depends on the query."""


class FileName(NamedTuple):
    """The bytes of a statement from `start` to `end`. `alias`: what DuckDB calls the table. `selection`: None if only DuckDB can read it."""

    start: int
    end: int
    alias: str
    selection: Selection | None


def file_names(statement: bytes, topics: Collection[str], evaluate: Evaluate) -> list[FileName]:
    """In the order of the statement."""
    tables = [name for name in table_names(statement, with_paths=True) if not name.is_argument and name.text not in topics]
    found = [*_calls(statement, evaluate), *filter(None, (_maybe_file(name, statement) for name in tables))]
    if _COPY_INTO_TABLE.match(statement):
        found = [one._replace(selection=None) for one in found]
    return sorted(found, key=lambda one: one.start)


def value_of(connection: duckdb.DuckDBPyConnection, expression: str) -> Any:
    """With its connection, this is an `Evaluate`."""
    try:
        return connection.sql(f"select {expression}\n").fetchall()[0][0]
    except duckdb.Error as error:
        raise LookupError(expression) from error


def _maybe_file(name: Name, statement: bytes) -> FileName | None:
    is_string = statement[name.start] == ord("'")
    has_ending = maybe_format(name.text) is not None
    matches = matches_of(name.text) if is_string or has_ending else []
    alias = os.path.basename(name.text.rstrip("/")).lstrip(".").split(".")[0] or "files"
    is_remote = "://" in name.text
    if not (matches or is_remote or (is_string and has_ending)):
        return None
    is_other_format = not has_ending and matches == [name.text] and os.path.isfile(name.text)
    selection = Selection([name.text], has_types_in_folders=True)
    return FileName(name.start, name.end, alias, None if is_remote or is_other_format else selection)


def _calls(statement: bytes, evaluate: Evaluate) -> Iterator[FileName]:
    """A name with its schema, such as main.read_csv, asks for DuckDB's own function."""
    words = list(tokens(statement))
    for index, (start, word) in enumerate(words[:-1]):
        takes_text = word in (b"query", b"query_table")
        if words[index + 1][1] != b"(" or not (word in _FORMATS or takes_text):
            continue
        bounds = _bounds(words[index + 1 :])
        if not bounds or (takes_text and not _IN_A_TEXT.search(statement[start : bounds[-1]])):
            continue
        arguments = [statement[left + 1 : right].decode() for left, right in pairwise(bounds)]
        is_ours = not takes_text and words[index - 1][1] != b"."
        yield FileName(start, bounds[-1] + 1, word.decode(), _maybe_selection(_FORMATS[word], arguments, evaluate) if is_ours else None)


def _bounds(words: list[tuple[int, bytes]]) -> list[int]:
    """The places of a call's parentheses, and of the commas between its arguments. Empty if it is not closed."""
    bounds = [words[0][0]]
    depth = 0
    for start, word in words:
        depth += (word in (b"(", b"[", b"{")) - (word in (b")", b"]", b"}"))
        if not depth:
            return [*bounds, start]
        if depth == 1 and word == b",":
            bounds.append(start)
    return []


def _maybe_selection(found: Format, arguments: list[str], evaluate: Evaluate) -> Selection | None:
    named = [_OPTION.fullmatch(one) for one in arguments[1:] if one.strip()]
    try:
        in_quotes = _DOUBLE_QUOTED.fullmatch(arguments[0])
        paths = in_quotes[1] if in_quotes else evaluate(arguments[0])
        options = {one[1].lower(): evaluate(one[2]) for one in named if one is not None}
    except LookupError:
        return None
    patterns = paths if isinstance(paths, list) else [paths]
    has_plain_switches = all(isinstance(options.get(name, True), int) for name in _SWITCHES)
    if None in named or not has_plain_switches or not patterns or not all(map(_is_local, patterns)):
        return None
    return _with_options(Selection(patterns, found, has_types_in_folders=True, has_times=found != "Parquet"), options)


def _is_local(pattern: object) -> bool:
    """A pipe is not, because it can be read only once."""
    if not isinstance(pattern, str) or "://" in pattern:
        return False
    return os.path.isfile(pattern) or os.path.isdir(pattern) or not os.path.exists(pattern)


def _with_options(selection: Selection, options: Mapping[str, Any]) -> Selection | None:
    """None if an option has no counterpart."""
    rest = {name: value for name, value in options.items() if name not in _WITHOUT_EFFECT and (name, value) != ("auto_detect", True)}
    path_column = rest.pop("filename", False)
    selection = replace(
        selection,
        path_column=path_column if isinstance(path_column, str) else "filename" if path_column else None,
        has_folder_columns=bool(rest.pop("hive_partitioning", True)),
        has_types_in_folders=bool(rest.pop("hive_types_autocast", True)),
    )
    if selection.format == "JSON" and rest.get("format") in ("auto", "array", "newline_delimited", "nd"):
        del rest["format"]
    if selection.format != "CSV":
        return None if rest else selection
    csv = {ours: rest.pop(name) for name, ours in _CSV_NAMES.items() if name in rest}
    if "nullstr" in rest:
        texts = rest.pop("nullstr")
        csv["null"] = texts if isinstance(texts, list) else [texts]
    if rest.pop("all_varchar", False):
        csv["text"] = "*"
    if rest.pop("null_padding", False):
        csv["short_rows"] = "null"
    has_header = rest.pop("header", None)
    try:
        skipped = CsvOptions.of(csv).skip or 0
    except SqlError:  # such as a delimiter of two characters
        return None
    if has_header:
        csv["skip"] = skipped + ("names" in csv)
    is_header_clear = has_header is not None if "names" in csv else has_header is None or bool(has_header)
    return replace(selection, csv=csv) if is_header_clear and not rest else None


def unchecked(statement: bytes, name: FileName) -> str:
    """The warning for a file that our reader has not seen."""
    shown = " ".join(statement[name.start : name.end].decode().split())
    return f"DuckDB reads {shown[:80]} by its own rules, which can round numbers, change dates and leave out columns"
