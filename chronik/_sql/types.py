"""The types of columns: which one holds the values of two others, and what fields are called in SQL.

Types are Arrow's. JSON holds any value with all its digits, so it is the last resort. The null type stands for "no value was seen".
Until `for_sql`, the fields of structs have the names of the data.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

import pyarrow as pa
from pyarrow import types

JSON = pa.json_()
NULL = pa.null()
UUID = pa.uuid()
TIMESTAMP_MS = pa.timestamp("ms", "UTC")
TIME_MS_MAX = 253_402_300_799_999
"""The end of the year 9999. Python's datetime cannot hold later times."""
TIME_MS_MIN = -62_135_596_800_000
DIGITS_MAX = 38
SHORT_DIGITS_MAX = 18
"""DuckDB computes with 64 bits if no operand has more digits, so a product of such decimals soon overflows."""
SCALE_MIN = 9
"""A decimal gets at least so many digits after the point if there is room, for values after the sample."""
DECIMALS = [pa.decimal128(DIGITS_MAX, scale) for scale in (SCALE_MIN, 18, 28, 32, 0)]
"""For decimals whose scale nobody has declared, in the order of preference. Python divides with 28 digits."""
DEPTH_MAX = 20
"""Values that are nested deeper are JSON."""
_UNITS = ("s", "ms", "us", "ns")


def unify(one: pa.DataType, other: pa.DataType) -> pa.DataType:
    """The type of a field that has these types in two schemas. Conversions to it check each value."""
    if one == other or other == NULL:
        return one
    if one == NULL:
        return other
    if types.is_struct(one) and types.is_struct(other):
        fields = {field.name: field.type for field in one}
        for field in other:
            fields[field.name] = unify(fields.get(field.name, NULL), field.type)
        return pa.struct(fields)
    if types.is_map(one) and types.is_map(other):
        return pa.map_(one.key_type, unify(one.item_type, other.item_type)) if one.key_type == other.key_type else JSON
    if types.is_list(one) and types.is_list(other):
        return pa.list_(unify(one.value_type, other.value_type))
    if is_number(one) and is_number(other):
        return _unify_numbers(one, other)
    if {one, other} == {pa.string(), pa.binary()}:
        return pa.binary()
    both_timestamps = types.is_timestamp(one) and types.is_timestamp(other) and one.tz == other.tz
    if both_timestamps or (types.is_time(one) and types.is_time(other)):
        return max(one, other, key=lambda kind: _UNITS.index(kind.unit))
    return JSON


def is_number(kind: pa.DataType) -> bool:
    return bool(types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind))


def decimal(whole_digits: int, scale: int) -> pa.DataType:
    """With room for more whole digits. JSON if no decimal has so many."""
    return pa.decimal128(DIGITS_MAX, scale) if whole_digits + scale <= DIGITS_MAX else JSON


def measured_decimal(whole_digits: int, scale: int) -> pa.DataType:
    """For values that are all known. With 38 digits, DuckDB would round any decimal with a longer fraction that it meets."""
    return pa.decimal128(max(whole_digits + scale, SHORT_DIGITS_MAX + 1), scale)


def _unify_numbers(one: pa.DataType, other: pa.DataType) -> pa.DataType:
    both = (one, other)
    if any(map(types.is_floating, both)):
        return JSON if any(map(types.is_decimal, both)) else pa.float64()
    if all(map(types.is_integer, both)) and pa.uint64() not in both:
        return pa.int64()
    whole_digits = max(kind.precision - kind.scale if types.is_decimal(kind) else 20 for kind in both)
    scale = max(kind.scale if types.is_decimal(kind) else 0 for kind in both)
    return pa.decimal128(min(whole_digits + scale, DIGITS_MAX), scale)


def settled(kind: pa.DataType) -> pa.DataType:
    """`kind` with JSON where nothing is known about the values."""
    if types.is_struct(kind):
        return pa.struct({field.name: settled(field.type) for field in kind}) if kind.num_fields else JSON
    if types.is_map(kind):
        return pa.map_(kind.key_type, settled(kind.item_type))
    if types.is_list(kind):
        return pa.list_(settled(kind.value_type))
    return JSON if kind == NULL else kind


def innermost(kind: pa.DataType) -> pa.DataType:
    """The type inside lists and maps."""
    while types.is_list(kind) or types.is_map(kind):
        kind = kind.item_type if types.is_map(kind) else kind.value_type
    return kind


def with_innermost(kind: pa.DataType, inner: pa.DataType) -> pa.DataType:
    if types.is_map(kind):
        return pa.map_(kind.key_type, with_innermost(kind.item_type, inner))
    return pa.list_(with_innermost(kind.value_type, inner)) if types.is_list(kind) else inner


def without_uuids(kind: pa.DataType) -> pa.DataType:
    """`kind` with text in their place. polars would show them as bytes, and pandas refuses lists of them."""
    inner = innermost(kind)
    if types.is_struct(inner):
        return with_innermost(kind, pa.struct({field.name: without_uuids(field.type) for field in inner}))
    return with_innermost(kind, pa.string()) if inner == UUID else kind


def for_sql(kind: pa.DataType) -> pa.DataType:
    """`kind` with the names that its fields have in SQL."""
    if types.is_struct(kind):
        names = sql_names([field.name for field in kind])
        return pa.struct({name: for_sql(field.type) for name, field in zip(names, kind, strict=True)})
    if types.is_map(kind):
        return pa.map_(kind.key_type, for_sql(kind.item_type))
    if types.is_list(kind):
        return pa.list_(for_sql(kind.value_type))
    return kind


def renamed_fields(path: tuple[str, ...], kind: pa.DataType) -> Iterator[tuple[tuple[str, ...], str]]:
    """The fields inside `kind` that `for_sql` renames: their path in SQL, which begins with `path`, and their name in the data."""
    kind = innermost(kind)
    if types.is_struct(kind):
        for name, field in zip(sql_names(kind.names), kind, strict=True):
            if name != field.name:
                yield (*path, name), field.name
            yield from renamed_fields((*path, name), field.type)


def sql_names(names: Sequence[str], reserved: Collection[str] = ()) -> list[str]:
    """SQL ignores case. Of names that it cannot tell apart, the one with lower case first is kept, and the others get _1, _2 and so on.

    The result does not depend on the order of `names`, and so not on which record was read first.
    """
    taken = set(reserved)
    found: dict[str, str] = {}
    clashing = []
    for name in sorted(names, key=str.swapcase):
        if name and "\0" not in name and name.lower() not in taken:
            found[name] = name
            taken.add(name.lower())
        else:
            clashing.append(name)
    for name in clashing:
        stem = name.replace("\0", "_")
        number = 1
        while f"{stem}_{number}".lower() in taken:
            number += 1
        found[name] = f"{stem}_{number}"
        taken.add(found[name].lower())
    return [found[name] for name in names]
