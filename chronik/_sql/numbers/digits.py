"""Measures the digits that the numbers of a table have, and gives them other types. No I/O.

A table's numbers are its columns and inner fields of integers, doubles and decimals, in their order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from chronik._sql.fixing import fitted, is_list, parts_of
from chronik._sql.types import DIGITS_MAX, is_number

DOUBLE_DIGITS = 15
"""A double holds every number with so many digits."""


@dataclass(slots=True)
class Digits:
    """What the values of one number of a table need."""

    type: pa.DataType
    whole: int = 0
    """The most digits before the point."""
    scale: int = 0
    """The most digits after it."""

    @property
    def exceeds_double(self) -> bool:
        return not types.is_floating(self.type) and self.whole + self.scale > DOUBLE_DIGITS

    def add(self, values: pa.Array) -> None:
        for number in (Decimal(str(one)) for one in _longest(values) if one is not None):
            if not number.is_finite():
                self.whole = DIGITS_MAX + 1
                continue
            self.whole = max(self.whole, number.adjusted() + 1)
            self.scale = max(self.scale, -int(number.as_tuple().exponent))


def _longest(values: pa.Array) -> list[int | float | Decimal | None]:
    """The values that may have the most digits. Arrow has no minimum of its short decimals."""
    if types.is_floating(values.type):
        return list(pc.unique(values.cast(pa.float64())).to_pylist())
    wide = values.cast(pa.decimal128(DIGITS_MAX, values.type.scale)) if types.is_decimal(values.type) else values
    return list(pc.min_max(wide).as_py().values())


def measure(kind: pa.DataType, rows: Iterable[pa.Array]) -> list[Digits]:
    """`rows`: arrays of the type `kind`."""
    found = [Digits(one, scale=one.scale if types.is_decimal(one) else 0) for one in number_types(kind)]
    for array in rows:
        for digits, values in zip(found, _number_arrays(array), strict=True):
            digits.add(values)
    return found


def number_types(kind: pa.DataType) -> Iterator[pa.DataType]:
    if types.is_struct(kind):
        for field in kind:
            yield from number_types(field.type)
    elif types.is_map(kind) or is_list(kind):
        yield from number_types(kind.item_type if types.is_map(kind) else kind.value_type)
    elif is_number(kind):
        yield kind


def _number_arrays(array: pa.Array) -> Iterator[pa.Array]:
    if types.is_struct(array.type):
        for field in array.flatten():
            yield from _number_arrays(field)
    elif types.is_map(array.type):
        yield from _number_arrays(parts_of(array)[1].field(1))
    elif is_list(array.type):
        yield from _number_arrays(array.flatten())
    elif is_number(array.type):
        yield array


def with_numbers(kind: pa.DataType, numbers: Iterator[pa.DataType]) -> pa.DataType:
    """`kind` with these types for its numbers."""
    if types.is_struct(kind):
        return pa.struct([field.with_type(with_numbers(field.type, numbers)) for field in kind])
    if types.is_map(kind):
        return pa.map_(kind.key_type, with_numbers(kind.item_type, numbers))
    if is_list(kind):
        return pa.list_(with_numbers(kind.value_type, numbers))
    return next(numbers) if is_number(kind) else kind


def converted(rows: pa.Array, numbers: Sequence[pa.DataType]) -> pa.Array:
    """A double becomes the decimal that it prints as, so it takes the way through a text."""
    pairs = zip(number_types(rows.type), numbers, strict=True)
    steps = (pa.string() if types.is_floating(old) and new != old else new for old, new in pairs)
    return fitted(fitted(rows, with_numbers(rows.type, steps)), with_numbers(rows.type, iter(numbers)))
