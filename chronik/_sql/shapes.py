"""Infers the type of JSON values from a sample, and from what a JSON Schema declares."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from decimal import Decimal
from functools import reduce
from itertools import chain
from typing import Any, NamedTuple

import pyarrow as pa

from chronik._formats.text_types import Meanings
from chronik._sql.arrays import doubles
from chronik._sql.json_values import Literal, Moment, is_double, number_of
from chronik._sql.types import DEPTH_MAX, DIGITS_MAX, JSON, NULL, SCALE_MIN, decimal, unify

FIELDS_MAX = 200
TOP_FIELDS_MAX = 2000
"""An object with more names uses them as data, and is JSON."""
NESTED_FIELDS_MAX = 1000
"""The same, for the names at all levels of a nested object."""
_INT64 = range(-(1 << 63), 1 << 63)


class Objects(NamedTuple):
    """The names of the JSON objects at one place."""

    names: frozenset[str]
    absent: frozenset[str]
    """Those that some of the objects lack."""
    nulled: frozenset[str]
    """Those that some have as null."""
    are_rows: bool
    """They are whole values, and inside no other."""

    def without(self, excluded: Collection[str]) -> Objects:
        """The same rows after a query has dropped these columns, whose names are in lower case."""
        gone = {name for name in self.names if self.are_rows and name.lower() in excluded}
        return Objects(self.names - gone, self.absent - gone, self.nulled - gone, self.are_rows)


class Shape:
    """What is known about the values at one place. Its size does not grow with their number."""

    def __init__(self, depth: int = 0) -> None:
        self.kinds: set[type] = set()
        self.meaning: str | None = None
        self._depth = depth
        self._is_open = depth > DEPTH_MAX
        self._fields: dict[str, Shape] = {}
        self._item: Shape | None = None
        self._objects = 0
        self._names: Counter[str] = Counter()
        """By name, the objects that have it."""
        self._not_null = 0
        self._fits_int64 = True
        self._fits_double = True
        self._whole_digits = 0
        self._scale = 0
        self._times: set[pa.DataType] = set()

    def field(self, name: str) -> Shape:
        if name not in self._fields:
            self._fields[name] = Shape(self._depth + 1)
            if len(self._fields) > (FIELDS_MAX if self._depth else TOP_FIELDS_MAX):
                self.open()
        return self._fields[name]

    def item(self) -> Shape:
        if self._item is None:
            self._item = Shape(self._depth + 1)
        return self._item

    def open(self) -> None:
        """The values can be anything."""
        self._is_open = True

    @property
    def is_open(self) -> bool:
        return self._is_open

    def add(self, values: Sequence[Any]) -> None:
        """`values`: as `json_values.decoder` returns them."""
        kinds = set(map(type, values))
        self._not_null += len(values) - (values.count(None) if type(None) in kinds else 0)
        kinds.discard(type(None))
        self.kinds |= kinds
        if self._is_open:
            return
        if dict in kinds:
            self._add_objects([one for one in values if type(one) is dict])
        if list in kinds:
            self.item().add(list(chain.from_iterable(one for one in values if type(one) is list)))
        if int in kinds:
            self._add_integers([one for one in values if type(one) is int])
        if Literal in kinds:
            self._add_fractions([one for one in values if type(one) is Literal])
        if Decimal in kinds:
            self._fits_double = False
            for number in (one for one in values if type(one) is Decimal):
                self._note_digits(number.adjusted() + 1, -int(number.as_tuple().exponent))
        if Moment in kinds:
            self._times.update(one.type for one in values if type(one) is Moment)

    def _add_objects(self, objects: list[dict[str, Any]]) -> None:
        self._objects += len(objects)
        for name, count in Counter(chain.from_iterable(objects)).items():
            field = self.field(name)
            if self._is_open:
                return
            self._names[name] += count
            field.add([one.get(name) for one in objects])

    def _add_integers(self, numbers: list[int]) -> None:
        lowest = min(numbers)
        highest = max(numbers)
        self._fits_int64 &= lowest in _INT64 and highest in _INT64
        self._whole_digits = max(self._whole_digits, Decimal(max(-lowest, highest)).adjusted() + 1)
        if self._fits_double and max(-lowest, highest) > 1 << 53:
            self._fits_double = all(is_double(Decimal(one)) for one in numbers)

    def _add_fractions(self, literals: list[Literal]) -> None:
        self._fits_double = self._fits_double and doubles(literals) is not None
        for text in set(map(bytes, literals)):
            whole, _, fraction = text.lstrip(b"-").partition(b".")
            if fraction.isdigit():
                self._note_digits(len(whole), len(fraction))
                continue
            number = number_of(Literal(text))
            exponent = number.as_tuple().exponent
            if isinstance(exponent, int):
                self._note_digits(number.adjusted() + 1, -exponent)
            else:
                self._note_digits(DIGITS_MAX + 1, 0)

    def _note_digits(self, whole_digits: int, scale: int) -> None:
        if whole_digits > self._whole_digits:
            self._whole_digits = whole_digits
        if scale > self._scale:
            self._scale = scale

    def type(self) -> pa.DataType:
        if self._is_open or (self._depth and self._size() > NESTED_FIELDS_MAX):
            return JSON
        if not self.kinds:
            return NULL
        if self.kinds == {dict}:
            return pa.struct({name: field.type() for name, field in self._fields.items()})
        if self.kinds == {list}:
            return pa.list_(self.item().type())
        if self.kinds == {str}:
            return pa.string()
        if self.kinds == {bool}:
            return pa.bool_()
        if self.kinds == {int}:
            return pa.int64() if self._fits_int64 else decimal(self._whole_digits, 0)
        if self.kinds == {Moment}:
            return reduce(unify, self._times)
        if self.kinds == {Decimal}:
            return decimal(self._whole_digits, self._scale)
        if self.kinds <= {int, Literal, Decimal}:
            return pa.float64() if self._fits_double else self._decimal()
        return JSON

    def meanings(self) -> Meanings | str | None:
        """What a schema has declared for texts, here and inside."""
        if self._item is not None:
            return self._item.meanings()
        fields = {name: field.meanings() for name, field in self._fields.items()}
        return self.meaning or {name: one for name, one in fields.items() if one}

    def objects(self) -> Iterator[Objects]:
        """Those here and inside that become structs."""
        if self._is_open:
            return
        if self._fields and self.kinds == {dict}:
            absent = frozenset(name for name in self._fields if self._names[name] < self._objects)
            nulled = frozenset(name for name, field in self._fields.items() if field._not_null < self._names[name])
            yield Objects(frozenset(self._fields), absent, nulled, are_rows=not self._depth)
        for inner in (*self._fields.values(), *filter(None, [self._item])):
            yield from inner.objects()

    def _size(self) -> int:
        inner = [*self._fields.values(), *filter(None, [self._item])]
        return 1 if self._is_open else 1 + sum(one._size() for one in inner)

    def _decimal(self) -> pa.DataType:
        has_room = self._whole_digits + SCALE_MIN < DIGITS_MAX
        return decimal(self._whole_digits, max(self._scale, SCALE_MIN) if has_room else self._scale)
