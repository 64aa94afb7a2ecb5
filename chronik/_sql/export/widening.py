"""Chooses new types for the columns that records do not fit. A type is taken only if every stored value fits it.

By itself, the export widens numbers, and gives a type to a column that has no values yet. It does nothing else, because one wrong record
would otherwise spoil a column. A rebuild also falls back to JSON, and gives texts their declared types.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
from pyarrow import types

from chronik._sql.arrays import convert, own_type
from chronik._sql.export import layout
from chronik._sql.export.stored import Place, Stored
from chronik._sql.hints import Hints, hinted_field
from chronik._sql.types import DECIMALS, JSON, NULL, innermost, is_number, unify, with_innermost


@dataclass(frozen=True, slots=True)
class Evidence:
    """What records have at one place. `seen`: the inferred type. `groups`: their values, each list with the own type of its writer."""

    seen: pa.DataType
    groups: Sequence[tuple[Sequence[Any], pa.DataType]] = ()

    def inside(self, name: str) -> Evidence:
        groups = [([one.get(name) for one in _objects(values, own)], own_type(innermost(own), name)) for values, own in self.groups]
        return Evidence(_field_type(self.seen, name), groups)

    def misfits(self, field: pa.Field) -> int:
        column = layout.reading_type(field)
        return sum(len(convert(values, own, column)[1]) for values, own in self.groups)


class Widening:
    """Revises columns. A column with a hint keeps its type, and so does one that a user has created, unless the table is rebuilt."""

    def __init__(self, stored: Stored, hints: Hints, is_rebuild: bool) -> None:
        self._stored = stored
        self._hints = hints
        self._is_rebuild = is_rebuild

    def revised_fields(self, fields: Sequence[pa.Field], evidence: Evidence, place: Place = (), prefix: str = "") -> list[pa.Field]:
        """`prefix`: that of their paths in hints."""
        sources = map(layout.source_of, fields)
        return [
            self.revised(field, evidence.inside(source), (*place, field.name), prefix + source) for field, source in zip(fields, sources, strict=True)
        ]

    def revised(self, field: pa.Field, evidence: Evidence, place: Place, path: str) -> pa.Field:
        if path in self._hints:
            return field
        if layout.has_fields(field):
            field = layout.with_fields(field, self.revised_fields(list(innermost(field.type)), evidence, place, f"{path}."))
        has_hints_inside = any(one.startswith(f"{path}.") for one in self._hints)
        is_fixed = not (self._is_rebuild or layout.is_inferred(field))
        if is_fixed or (has_hints_inside and layout.has_fields(field)):
            return field
        misfits = evidence.misfits(field)
        if misfits:
            return self._wider(field, evidence, place, misfits)
        return self._declared(field, evidence, place) if self._is_rebuild else field

    def _wider(self, field: pa.Field, evidence: Evidence, place: Place, misfits: int) -> pa.Field:
        """The type that leaves the fewest values out. Of equal ones, it is the first."""
        candidates = [layout.retyped(field, kind) for kind in self._candidates(layout.reading_type(field), evidence.seen, place)]
        counted = sorted(((evidence.misfits(one), one) for one in candidates), key=lambda pair: pair[0])
        better = (one for count, one in counted if count < misfits)
        return next((one for one in better if self._stored.fits(place, one)), field)

    def _candidates(self, old: pa.DataType, seen: pa.DataType, place: Place) -> Iterator[pa.DataType]:
        is_undecided = innermost(old) in layout.UNDECIDED
        if seen != NULL and (is_undecided or self._stored.is_empty(place)):
            yield seen
        if is_number(innermost(old)) and (self._is_rebuild or innermost(seen) != pa.string()):
            yield from (with_innermost(old, kind) for kind in _wider_numbers(innermost(old), innermost(seen)))
        if self._is_rebuild:
            yield from (unify(old, seen), seen, JSON)

    def _declared(self, field: pa.Field, evidence: Evidence, place: Place) -> pa.Field:
        """Text and JSON hold anything, so no record would ever show that they should be another type."""
        holds_anything = innermost(layout.reading_type(field)) in (pa.string(), JSON)
        says_more = innermost(evidence.seen) not in (JSON, *layout.UNDECIDED)
        if not (holds_anything and says_more):
            return field
        seen = innermost(evidence.seen)
        for kind in [seen, *DECIMALS] if types.is_decimal(seen) else [seen]:
            new = layout.retyped(field, with_innermost(evidence.seen, kind))
            if layout.only_adds([field], [new]):
                break
            if not evidence.misfits(new) and self._stored.fits(place, new):
                return new
        return field


def bound(fields: Sequence[pa.Field], seen: pa.DataType, stored: Stored, place: Place = ()) -> list[pa.Field]:
    """Lets each column that a user has created be filled from the field whose name Delta takes for the same, as `ID` from `id`."""
    names = innermost(seen).names if types.is_struct(innermost(seen)) else []
    sources = set(map(layout.source_of, fields))
    found = []
    for field in fields:
        own_place = (*place, field.name)
        is_unbound = not layout.is_inferred(field) and layout.source_of(field) not in names
        similar = [name for name in names if name not in sources and layout.is_name_for(field.name, name)] if is_unbound else []
        new = layout.with_source(field, similar[0]) if similar and stored.is_empty(own_place) else field
        if layout.has_fields(new):
            new = layout.with_fields(new, bound(list(innermost(new.type)), _field_type(seen, layout.source_of(new)), stored, own_place))
        found.append(new)
    return found


def with_hints(fields: Sequence[pa.Field], hints: Hints, prefix: str = "") -> list[pa.Field]:
    return [_with_hints(field, hints, prefix + layout.source_of(field)) for field in fields]


def _with_hints(field: pa.Field, hints: Hints, path: str) -> pa.Field:
    if path in hints:
        return layout.with_type(field, hinted_field(layout.reading_type(field), hints, path))
    return layout.with_fields(field, with_hints(list(innermost(field.type)), hints, f"{path}.")) if layout.has_fields(field) else field


def _wider_numbers(old: pa.DataType, seen: pa.DataType) -> list[pa.DataType]:
    """A decimal never becomes a double, whose sums are not exact."""
    both = [unify(old, seen)] if is_number(seen) else []
    double = [] if types.is_decimal(old) else [pa.float64()]
    decimals = [seen, *DECIMALS] if types.is_decimal(seen) else DECIMALS
    return [kind for kind in (*both, *double, *decimals) if is_number(kind)]


def _field_type(seen: pa.DataType, name: str) -> pa.DataType:
    return own_type(innermost(seen), name) if types.is_struct(innermost(seen)) else NULL


def _objects(values: Sequence[Any], own: pa.DataType) -> Iterator[dict[str, Any]]:
    """Also those inside lists and maps."""
    for value in values:
        if type(value) is list:
            yield from _objects(value, own.value_type if types.is_list(own) else own)
        elif type(value) is dict and types.is_map(own):
            yield from _objects(list(value.values()), own.item_type)
        elif type(value) is dict:
            yield value
