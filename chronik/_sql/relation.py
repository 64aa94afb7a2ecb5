"""The relation that `chronik.sql` returns: DuckDB's, but it can be combined with other results, and prints the fields of a topic."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import cache, wraps
from typing import Any
from weakref import WeakKeyDictionary

from duckdb import DuckDBPyConnection, DuckDBPyRelation, InvalidInputException

_UNPRINTED = ("_headers", "_tombstone", "_error", "_raw", "_schema_id", "_schema_name")
"""DuckDB leaves out the middle of a table that is too wide. These would be printed in place of the fields."""
_COMBINING = ("join", "cross", "union", "union_by_name", "except_", "intersect")
_CONNECTIONS: WeakKeyDictionary[DuckDBPyRelation, DuckDBPyConnection] = WeakKeyDictionary()


def adopt(connection: DuckDBPyConnection, other: DuckDBPyRelation) -> DuckDBPyRelation:
    """A relation of any connection as one of `connection`. DuckDB cannot read across connections, so its rows are read into memory."""
    typed = [f"#{number}::{kind} as {_quoted(name)}" for number, (name, kind) in enumerate(zip(other.columns, other.types, strict=True), 1)]
    return connection.from_arrow(other.to_arrow_table()).project(", ".join(typed)).set_alias(other.alias)


def as_result(connection: DuckDBPyConnection, relation: DuckDBPyRelation) -> DuckDBPyRelation:
    """Give `relation` a subclass that uses only its public methods. If a version of DuckDB does not allow that, it stays as it is."""
    with suppress(TypeError):
        _CONNECTIONS[relation] = connection
        relation.__class__ = _result_class()
    return relation


@cache
def _result_class() -> type:
    members = {"__slots__": (), "__str__": _printed, "__repr__": _printed, **{name: _combining(name) for name in _COMBINING}}
    return type("DuckDBPyRelation", (DuckDBPyRelation,), members)


def _combining(name: str) -> Callable[..., DuckDBPyRelation]:
    combine = getattr(DuckDBPyRelation, name)

    @wraps(combine)
    def method(self: DuckDBPyRelation, *arguments: Any, **options: Any) -> DuckDBPyRelation:
        connection = _CONNECTIONS[self]
        try:
            combined = combine(self, *arguments, **options)
        except InvalidInputException:  # DuckDB has no public way to ask for the connection of a relation
            if not arguments:
                raise
            combined = combine(self, adopt(connection, arguments[0]), *arguments[1:], **options)
        return as_result(connection, combined)

    return method


def _printed(relation: DuckDBPyRelation) -> str:
    """Whole rows of a topic are printed with their offset, key and fields."""
    names = relation.columns
    if not {"_partition", "_offset", "_timestamp", *_UNPRINTED[:4]} <= set(names) or len(set(names)) < len(names):
        return DuckDBPyRelation.__str__(relation)
    hidden = [name for name in names if name in ("_partition", "_timestamp", *_UNPRINTED)]
    shown = relation.project(", ".join(_quoted(name) for name in names if name not in hidden))
    return f"{str(shown).rstrip()}\nFurther columns: {', '.join(hidden)}\n"


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
