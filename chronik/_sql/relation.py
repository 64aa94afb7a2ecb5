"""The relation that `chronik.sql` returns: DuckDB's, but it combines with other results, prints the fields of a topic, and advises in errors."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, wraps
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from duckdb import ConversionException, DuckDBPyConnection, DuckDBPyRelation, InvalidInputException

from chronik._sql.errors import SqlWarning
from chronik._sql.pitfalls import WHOLE_ROWS
from chronik._sql.shapes import Objects
from chronik._sql.types import DIGITS_MAX

_UNPRINTED = ("_headers", "_tombstone", "_error", "_raw", "_schema_id", "_schema_name")
"""DuckDB leaves out the middle of a table that is too wide. These would be printed in place of the fields."""
_COMBINING = ("join", "cross", "union", "union_by_name", "except_", "intersect")
_OF_SETS = ("union", "except_", "intersect")
_COMPARING = ("distinct", "except_", "intersect")
_READING = ("fetchall", "fetchnumpy", "df", "pl", "to_arrow_table", "show")


Copy = Callable[[], DuckDBPyRelation | None]
"""See `Engine.maybe_copy`."""


class _Origin(NamedTuple):
    """`hints`: likely causes if a value cannot be converted, which DuckDB finds only when it reads."""

    connection: DuckDBPyConnection
    hints: Sequence[str]
    objects: Sequence[Objects]
    copy: Copy


_ORIGINS: WeakKeyDictionary[DuckDBPyRelation, _Origin] = WeakKeyDictionary()


def adopt(connection: DuckDBPyConnection, other: DuckDBPyRelation) -> DuckDBPyRelation:
    """A relation of any connection as one of `connection`. DuckDB cannot read across connections, so its rows are read into memory."""
    typed = [f"#{number}::{kind} as {_quoted(name)}" for number, (name, kind) in enumerate(zip(other.columns, other.types, strict=True), 1)]
    return connection.from_arrow(other.to_arrow_table()).project(", ".join(typed)).set_alias(other.alias)


def as_result(
    connection: DuckDBPyConnection, relation: DuckDBPyRelation, hints: Sequence[str], objects: Sequence[Objects], copy: Copy = lambda: None
) -> DuckDBPyRelation:
    """Give `relation` a subclass that uses only its public methods. If a version of DuckDB does not allow that, it stays as it is."""
    with suppress(TypeError):
        _ORIGINS[relation] = _Origin(connection, hints, objects, copy)
        relation.__class__ = _result_class()
    return relation


def is_result(relation: DuckDBPyRelation) -> bool:
    return type(relation) is not DuckDBPyRelation and relation in _ORIGINS


def maybe_copy(relation: DuckDBPyRelation) -> DuckDBPyRelation | None:
    return _ORIGINS[relation].copy() if is_result(relation) else None


def objects_of(relation: DuckDBPyRelation) -> Sequence[Objects]:
    return _ORIGINS[relation].objects if is_result(relation) else ()


@cache
def _result_class() -> type:
    members: dict[str, Any] = {"__slots__": (), "__str__": _advising(_printed), "__repr__": _advising(_printed)}
    members |= {name: _combining(getattr(DuckDBPyRelation, name)) for name in _COMBINING if hasattr(DuckDBPyRelation, name)}
    members |= {name: _advising(getattr(DuckDBPyRelation, name)) for name in _READING if hasattr(DuckDBPyRelation, name)}
    members |= {name: _comparing(members.get(name) or getattr(DuckDBPyRelation, name)) for name in _COMPARING if hasattr(DuckDBPyRelation, name)}
    return type("DuckDBPyRelation", (DuckDBPyRelation,), members)


def _advising(read: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(read)
    def method(self: DuckDBPyRelation, *arguments: Any, **options: Any) -> Any:
        try:
            return read(self, *arguments, **options)
        except ConversionException as error:
            error.args = ("\n".join([str(error), *_ORIGINS[self].hints]),)
            raise

    return method


def _comparing(compare: Callable[..., DuckDBPyRelation]) -> Callable[..., DuckDBPyRelation]:
    @wraps(compare)
    def method(self: DuckDBPyRelation, *arguments: Any, **options: Any) -> DuckDBPyRelation:
        if _has_whole_rows(self):
            warnings.warn(WHOLE_ROWS, SqlWarning, stacklevel=2)
        return compare(self, *arguments, **options)

    return method


def _has_whole_rows(relation: DuckDBPyRelation) -> bool:
    return {"_partition", "_offset", "_timestamp", *_UNPRINTED[:4]} <= set(relation.columns)


def _combining(combine: Callable[..., DuckDBPyRelation]) -> Callable[..., DuckDBPyRelation]:
    @wraps(combine)
    def method(self: DuckDBPyRelation, *arguments: Any, **options: Any) -> DuckDBPyRelation:
        connection, hints, objects, _ = _ORIGINS[self]
        try:
            combined = _combined(combine, self, arguments, options)
        except InvalidInputException:  # DuckDB has no public way to ask for the connection of a relation
            if not arguments:
                raise
            combined = _combined(combine, self, [adopt(connection, arguments[0]), *arguments[1:]], options)
        return as_result(connection, combined, hints, objects)

    return method


def _combined(combine: Callable[..., DuckDBPyRelation], one: DuckDBPyRelation, arguments: Sequence[Any], options: dict[str, Any]) -> DuckDBPyRelation:
    """A set operation is made again if DuckDB would round the decimals of one side to those of the other."""
    combined = combine(one, *arguments, **options)
    if combine.__name__ not in _OF_SETS or not arguments:
        return combined
    sides = one, arguments[0]
    wanted = [max(_scale(left), _scale(right)) for left, right in zip(*(side.types for side in sides), strict=True)]
    rounded = {number: scale for number, (scale, kind) in enumerate(zip(wanted, combined.types, strict=True), 1) if 0 <= _scale(kind) < scale}
    return combine(*(_with_scales(side, rounded) for side in sides)) if rounded else combined


def _scale(kind: Any) -> int:
    """-1 unless it is a decimal."""
    return int(dict(kind.children)["scale"]) if kind.id == "decimal" else -1


def _with_scales(relation: DuckDBPyRelation, scales: Mapping[int, int]) -> DuckDBPyRelation:
    """`scales`: by the number of a column."""
    casts = {number: f"::decimal({DIGITS_MAX}, {scale})" for number, scale in scales.items()}
    return relation.project(", ".join(f"#{number}{casts.get(number, '')} as {_quoted(name)}" for number, name in enumerate(relation.columns, 1)))


def _printed(relation: DuckDBPyRelation) -> str:
    """Whole rows of a topic are printed with their offset, key and fields."""
    names = relation.columns
    if not _has_whole_rows(relation) or len(set(names)) < len(names):
        return DuckDBPyRelation.__str__(relation)
    hidden = [name for name in names if name in ("_partition", "_timestamp", *_UNPRINTED)]
    shown = relation.project(", ".join(_quoted(name) for name in names if name not in hidden))
    return f"{str(shown).rstrip()}\nFurther columns: {', '.join(hidden)}\n"


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
