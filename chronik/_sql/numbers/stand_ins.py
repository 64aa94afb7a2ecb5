"""Replaces the parts of a statement for which DuckDB gives no plan, files and parameters, by others of the same types."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any

import duckdb

from chronik._sql.errors import SqlError
from chronik._sql.loading.file_names import file_names, value_of
from chronik._sql.names import tokens
from chronik._sql.numbers.casts import casting_texts

_PARAMETER = re.compile(rb"\?(\d*)|\$(\w++)(?!\$)")
_MAY_READ_FILES = "current_setting('enable_external_access')"
_AFTER_TABLE = frozenset(
    b"; , ) select where group having order limit offset window qualify union except intersect on using "
    b"join inner left right full cross natural semi anti asof positional pivot unpivot tablesample".split()
)

Replacement = tuple[int, int, str]
"""The start and end of some bytes of a statement, and the text that takes their place."""


def with_stand_ins(connection: duckdb.DuckDBPyConnection, statement: str, params: object, tables: Collection[str]) -> str:
    """`tables`: names that are no files. It stops at a mistake, which the statement itself will report."""
    data = casting_texts(statement.encode())
    with suppress(duckdb.Error, LookupError, SqlError):
        data = _replaced(data, list(_parameters(data, params)))
        if value_of(connection, _MAY_READ_FILES):
            data = _replaced(data, list(_files(connection, data, tables)))
    return data.decode()


def no_rows(relation: duckdb.DuckDBPyRelation) -> str:
    """A query with the same columns. The relation is not run, because some can be read only once."""
    columns = (f"null::{kind} as {_quoted(name)}" for name, kind in zip(relation.columns, relation.types, strict=True))
    return f"select {', '.join(columns)} limit 0"


def _parameters(statement: bytes, params: object) -> Iterator[Replacement]:
    values: dict[str, Any]
    if isinstance(params, Mapping):
        values = {str(name).lower(): value for name, value in params.items()}
    elif isinstance(params, Sequence):
        values = {str(number): value for number, value in enumerate(params, 1)}
    else:
        return
    numbers = count(1)
    for start, _ in tokens(statement):
        if found := _PARAMETER.match(statement, start):
            name = (found[1] or found[2] or b"").decode().lower() or str(next(numbers))
            yield start, found.end(), f"({duckdb.ConstantExpression(values[name])})"


def _files(connection: duckdb.DuckDBPyConnection, statement: bytes, tables: Collection[str]) -> Iterator[Replacement]:
    """Each becomes a query under the name by which DuckDB calls the file. A pipe or URL stays, since it may not be read twice."""
    for name in file_names(statement, tables, partial(value_of, connection)):
        if name.selection is not None:
            relation = connection.sql(f"from {statement[name.start : name.end].decode()}")
            alias = "" if _has_alias(statement[name.end :]) else f" as {_quoted(name.alias)}"
            yield name.start, name.end, f"({no_rows(relation)}){alias}"


def _has_alias(rest: bytes) -> bool:
    """`rest`: what follows a table in a statement."""
    word = next((word for _, word in tokens(rest)), b";")
    return word not in _AFTER_TABLE


def _replaced(statement: bytes, replacements: Sequence[Replacement]) -> bytes:
    for start, end, text in reversed(replacements):
        statement = statement[:start] + text.encode() + statement[end:]
    return statement


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
