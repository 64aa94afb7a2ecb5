"""Gives a column the type that a schema or the header of `chronik.Topic` declares for its texts.

A declaration counts only if all values of the sample bear it out. Otherwise the column stays as it was inferred, and holds them all.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any

import pyarrow as pa
from pyarrow import types

from chronik._formats.text_types import ANY_NAME, TYPES_HEADER, Meanings, Path, read_types
from chronik._sql.arrays import convert, own_type
from chronik._sql.records import Records, read_headers
from chronik._sql.types import DECIMALS, DEPTH_MAX, JSON, UUID, innermost

_TYPES = {
    "date": [pa.date32()],
    "timestamp": [pa.timestamp("us", "UTC"), pa.timestamp("us")],
    "time": [pa.time64("us")],
    "uuid": [UUID],
    "decimal": DECIMALS,
}
"""The first that holds all values is taken."""
_HEADER_NAME = TYPES_HEADER.encode()


class Meaning:
    """What is declared for the values at one place, and for the fields inside them. The items of a list have the place of the list."""

    def __init__(self) -> None:
        self._fields: dict[str, Meaning] = {}
        self._declared: set[str] = set()
        self._refuted: set[pa.DataType] = set()
        self._has_lists = False

    def declare(self, meanings: Meanings | str | None) -> None:
        """An unknown meaning is ignored."""
        if isinstance(meanings, dict):
            for name, inner in meanings.items():
                self._at((name,)).declare(inner)
        elif meanings in _TYPES:
            self._declared.add(meanings)

    def declare_from_headers(self, records: Records) -> None:
        if not records.may_contain(_HEADER_NAME):
            return
        by_ending = {one[one.index(_HEADER_NAME) :]: one for one in records.headers if one is not None and _HEADER_NAME in one}
        for content in {dict(read_headers(one)).get(TYPES_HEADER) for one in by_ending.values()}:
            for path, meaning in read_types(content or b""):
                self._at(path[:DEPTH_MAX]).declare(meaning)

    def _at(self, path: Path) -> Meaning:
        return self._fields.setdefault(path[0], Meaning())._at(path[1:]) if path else self

    def add(self, values: Sequence[Any], own: pa.DataType) -> None:
        """`values`: as a writer of the type `own` decodes them."""
        if not self._declared and not self._fields:
            return
        while list in set(map(type, values)):
            self._has_lists = True
            values = list(chain.from_iterable(one if type(one) is list else [one] for one in values))
        own = innermost(own)
        self._refuted.update(kind for kind in self._candidates() if convert(values, own, kind)[1])
        objects = [one for one in values if type(one) is dict]
        for name, field in self._fields.items():
            if name == ANY_NAME:
                field.add([item for one in objects for item in one.values()], JSON)
            else:
                field.add([one.get(name) for one in objects], own_type(own, name))

    def typed(self, inferred: pa.DataType) -> pa.DataType:
        """`inferred` with the declared types."""
        if types.is_list(inferred):
            return pa.list_(self.typed(inferred.value_type))
        is_mixed = inferred == JSON and self._has_lists
        candidates = self._candidates()
        if candidates and not is_mixed:
            return candidates[0]
        if types.is_struct(inferred) and self._fields:
            return pa.struct({field.name: self._of_field(field) for field in inferred})
        return inferred

    def typed_paths(self, path: Path = ()) -> Iterator[Path]:
        """The places whose declaration holds."""
        if self._candidates():
            yield path
        for name, field in self._fields.items():
            yield from field.typed_paths((*path, name))

    def _of_field(self, field: pa.Field) -> pa.DataType:
        meaning = self._fields.get(field.name) or self._fields.get(ANY_NAME)
        return field.type if meaning is None else meaning.typed(field.type)

    def _candidates(self) -> list[pa.DataType]:
        return [kind for name, kinds in _TYPES.items() if name in self._declared for kind in kinds if kind not in self._refuted]
