"""Chooses types for the numbers of a statement's tables with which DuckDB rounds none of them.

No type suits every statement: many digits make DuckDB round in a union, and few make it overflow in a product. So a statement keeps the types
of its tables unless its plan would round. Then other types that hold the same values are tried, and the first with a safe plan is taken.
A sum has 38 digits whatever it adds. So at last the decimals get so many zeros at their end that DuckDB drops nothing else.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import NamedTuple, Protocol

import pyarrow as pa
from pyarrow import types

from chronik._sql.numbers.digits import Digits, number_types, with_numbers
from chronik._sql.numbers.plans import WHOLE_DIGITS_MIN, Planner, Risks, Tables
from chronik._sql.numbers.stand_ins import with_stand_ins
from chronik._sql.types import DIGITS_MAX, SCALE_MIN, SHORT_DIGITS_MAX

ROOMY_DIGITS = 28
"""Two decimals of this size have a common type unless their scales differ by more than 10."""
ROOM_DIGITS = 2
"""The values after a sample may have so many more whole digits than the largest in it."""

Choice = dict[str, list[pa.DataType]]
"""By the name of a table, the types of its numbers."""


class Numbers(Protocol):
    """A table whose types we have chosen."""

    @property
    def schema(self) -> pa.Schema: ...

    @property
    def is_all_sampled(self) -> bool: ...

    def digits(self) -> list[Digits]:
        """Of each number in `schema`. Reads the sample."""

    def may_retype(self) -> list[bool]:
        """Of each number in `schema`."""


class _Number(NamedTuple):
    """One number of a table. `needed`: the digits that another type must have; None if it keeps its own."""

    digits: Digits
    needed: Digits | None


class Fitting:
    """The types for one statement. `others`: the tables that have the user's own types."""

    def __init__(self, planner: Planner, statement: str, params: object, tables: Mapping[str, Numbers], others: Tables) -> None:
        self._planner = planner
        self._written = statement
        self._params = params
        self._tables = tables
        self._others = others
        self._own = {name: list(number_types(pa.struct(table.schema))) for name, table in tables.items()}

    @cached_property
    def risks(self) -> Risks | None:
        """The risks with the tables' own types."""
        return self._risks(self._own) if any(self._own.values()) else None

    def choose(self, note: Callable[[str], None]) -> Choice:
        """Empty if the tables keep their types. `note` gets a rounding that no types prevent. Raises UnknownPlanError."""
        own = self._own
        risks = self.risks
        if risks is None:
            return {}
        cuts_long_numbers = self._cuts_long_numbers(own, risks)
        if not risks.roundings and not cuts_long_numbers:
            return {}
        exact_scale = DIGITS_MAX if cuts_long_numbers else risks.exact_scale  # a plan does not show the digits of doubles
        for choice in self._choices(cuts_long_numbers, risks.exact_scale):
            left = self._risks(choice)
            if left is None or left.overflows > risks.overflows:
                continue
            drops_only_zeros = all(one.kept >= exact_scale for one in left.roundings)
            if drops_only_zeros and not self._cuts_long_numbers(choice, left):
                return {name: kinds for name, kinds in choice.items() if kinds != own[name]}
        note(_warning(risks))
        return {}

    @cached_property
    def _statement(self) -> str:
        return with_stand_ins(self._planner.connection, self._written, self._params, self._tables)

    def _risks(self, choice: Choice) -> Risks | None:
        schemas = {name: pa.schema(with_numbers(pa.struct(self._tables[name].schema), iter(kinds))) for name, kinds in choice.items()}
        return self._planner.risks(self._statement, {**self._others, **schemas})

    def _cuts_long_numbers(self, choice: Choice, risks: Risks) -> bool:
        """A plan does not say which column a cast reads. But the cast is gone if that column is a double already."""
        if not risks.doubles:
            return False
        as_doubles = {
            name: [pa.float64() if number.digits.exceeds_double else kind for number, kind in zip(numbers, choice[name], strict=True)]
            for name, numbers in self._numbers.items()
        }
        without = None if as_doubles == choice else self._risks(as_doubles)
        return without is not None and bool(risks.doubles - without.doubles)

    @cached_property
    def _numbers(self) -> dict[str, list[_Number]]:
        return {name: list(_numbers_of(table)) for name, table in self._tables.items()}

    def _choices(self, with_doubles: bool, exact_scale: int) -> Iterator[Choice]:
        """First each number keeps its scale, with less and less room. A sum has 38 digits in any case, so only a common scale helps there."""

        def type_of(number: _Number, digits_min: int, scale_min: int) -> pa.DataType:
            return number.digits.type if _is_short_decimal(number.digits.type) else _type_of(number, digits_min, scale_min, with_doubles)

        def choice(digits_min: int, scale_min: int) -> Choice:
            return {name: [type_of(one, digits_min, scale_min) for one in numbers] for name, numbers in self._numbers.items()}

        scales = sorted({one.needed.scale for numbers in self._numbers.values() for one in numbers if one.needed is not None})
        yield choice(ROOMY_DIGITS, 0)
        for scale in [0, *scales[1:]]:
            yield choice(SHORT_DIGITS_MAX + 1, scale)
            yield choice(1, scale)
        yield {name: [_type_of(one, SHORT_DIGITS_MAX + 1, exact_scale, with_doubles) for one in numbers] for name, numbers in self._numbers.items()}


def _numbers_of(table: Numbers) -> Iterator[_Number]:
    for digits, may_retype in zip(table.digits(), table.may_retype(), strict=True):
        is_decimal = types.is_decimal(digits.type) and not types.is_decimal256(digits.type)
        if not may_retype or not (is_decimal or digits.type == pa.float64()):
            yield _Number(digits, None)
        else:
            yield _Number(digits, digits if table.is_all_sampled else _with_room(digits))


def _is_short_decimal(kind: pa.DataType) -> bool:
    """Such a type leaves room for its neighbours, so only its sum needs another."""
    return bool(types.is_decimal(kind) and kind.precision <= SHORT_DIGITS_MAX)


def _with_room(sampled: Digits) -> Digits:
    """A later value that has still more digits is reported, like any that does not fit its column."""
    scale = sampled.scale if types.is_decimal(sampled.type) else max(sampled.scale, SCALE_MIN)
    declared = sampled.type.precision - scale if _is_short_decimal(sampled.type) else 0
    whole = min(max(sampled.whole + ROOM_DIGITS, WHOLE_DIGITS_MIN, declared), DIGITS_MAX - scale)
    return Digits(sampled.type, max(whole, sampled.whole), scale)


def _type_of(number: _Number, digits_min: int, scale_min: int, with_doubles: bool) -> pa.DataType:
    needed = number.needed
    if needed is None or needed.whole + needed.scale > DIGITS_MAX or (types.is_floating(needed.type) and not with_doubles):
        return number.digits.type
    has_room = needed.whole + scale_min <= DIGITS_MAX
    scale = max(needed.scale, scale_min) if has_room else needed.scale
    return pa.decimal128(max(needed.whole + scale, digits_min), scale)


def _warning(risks: Risks) -> str:
    if not risks.roundings:
        return "the query combines numbers of more than 15 digits with doubles, which can round them; cast both to one decimal type, or to text"
    scale, kept = max(risks.roundings)
    return (
        f"the query combines decimals with {scale} and {kept} digits after the point, and DuckDB rounds both to {kept}. "
        f"To keep all digits, cast those with fewer to DECIMAL({DIGITS_MAX},{scale})"
    )
