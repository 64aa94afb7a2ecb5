"""Converts decoded values to an Arrow array of their column's type, exactly: a value that would change becomes null, and is reported.

Values are Python's. Their own type says what they mean: with JSON they are those of `json_values`, otherwise those of `avro` and `protobuf`.
Each function first tries the whole list at once, and looks at single values only if that fails.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from itertools import accumulate, chain
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from chronik._formats.numbers import decimal_of
from chronik._sql import far_times, json_values, texts
from chronik._sql.connect_types import VARIABLE_DECIMAL_IN_AVRO
from chronik._sql.json_values import Literal, Moment, is_double, number_of
from chronik._sql.types import DIGITS_MAX, JSON, NULL, TIME_MS_MAX, TIME_MS_MIN, UUID, for_sql, unify

Problems = dict[int, str]
"""By index of a value: the path inside it, such as ".city", then ": " and what does not fit."""
SHOWN_CHARS = 60
NO_COLUMN = "there is no column for this field"
_NONE = type(None)
_ARROW_ERRORS = (pa.ArrowException, OverflowError, ValueError, TypeError)
_DOUBLES = msgspec.json.Decoder(list[float | None])
_LONG_NUMBER = re.compile(rb"[0-9.]{16}|[eE]")
"""Every number with at most 15 digits and without an exponent survives as a double."""
_NUMBER = re.compile(texts.NUMBER)
_DAY_MS = 86_400_000
_PER_MS = {"ms": 1, "us": 1000, "ns": 1_000_000}


def convert(values: Sequence[Any], own: pa.DataType, column: pa.DataType) -> tuple[pa.Array, Problems]:
    """The array has the type `for_sql(column)`."""
    if own == NULL:
        return pa.nulls(len(values), for_sql(column)), {}
    if column == JSON:
        return _json(values, own)
    if types.is_struct(column) and (own == JSON or types.is_struct(own)):
        return _structs(values, own, column)
    if types.is_map(column) and (types.is_map(own) or (own == JSON and column.key_type == pa.string())):
        return _maps(values, own, column)
    if types.is_list(column) and (own == JSON or types.is_list(own)):
        return _lists(values, own, column)
    if own == JSON or (own == pa.string() and texts.is_read_from_text(column)):
        return _from_json(values, column)
    if own == VARIABLE_DECIMAL_IN_AVRO and types.is_decimal(column):
        return _one_by_one(values, column, lambda one: _exact_number(_variable_decimal(one), column))
    return _from_typed(values, own, column)


def only_objects(values: Sequence[Any], own: pa.DataType, column: pa.DataType) -> tuple[Sequence[Any], Problems]:
    """The values, with an empty object in place of each that has no fields."""
    if own != JSON and not types.is_struct(own):
        return [{}] * len(values), _one_by_one(values, column, lambda _: None)[1]
    objects, _, problems = _only(values, dict, column)
    return objects, problems


def unknown_fields(objects: Sequence[Mapping[str, Any]], known: set[str]) -> Problems:
    """A field that is null lacks nothing."""
    unknown = set().union(*objects) - known
    if not unknown:
        return {}
    return {
        index: f".{name}: {NO_COLUMN}" for index, one in enumerate(objects) for name, value in one.items() if name in unknown and value is not None
    }


def own_type(own: pa.DataType, name: str) -> pa.DataType:
    """The own type of a field of objects."""
    if own == JSON:
        return JSON
    index = own.get_field_index(name) if types.is_struct(own) else -1
    return own.field(index).type if index >= 0 else NULL


def doubles(values: Sequence[Any]) -> list[float | None] | None:
    """JSON numbers and nulls as doubles; None unless all are exact."""
    try:
        text = json_values.encode(values)
        found = _DOUBLES.decode(text)
    except msgspec.ValidationError, RecursionError:
        return None
    if json_values.encode(found) == text or not _LONG_NUMBER.search(text):
        return found
    return found if all(one is None or is_double(number_of(one)) for one in values) else None


# -- containers ---------------------------------------------------------------------------------------------------


def _only(values: Sequence[Any], kind: type, column: pa.DataType) -> tuple[Sequence[Any], pa.Array | None, Problems]:
    """The values with an empty container in place of others, and the mask of these."""
    if set(map(type, values)) == {kind}:
        return values, None, {}
    problems = {index: _misfit(one, column) for index, one in enumerate(values) if one is not None and type(one) is not kind}
    mask = pa.array([type(one) is not kind for one in values], pa.bool_())
    return [one if type(one) is kind else kind() for one in values], mask, problems


def _structs(values: Sequence[Any], own: pa.DataType, column: pa.DataType) -> tuple[pa.Array, Problems]:
    objects, mask, problems = _only(values, dict, column)
    problems |= unknown_fields(objects, {field.name for field in column})
    children = []
    for field in column:
        name = field.name
        child, inner = convert([one.get(name) for one in objects], own_type(own, name), field.type)
        children.append(child)
        problems |= {index: f".{name}{text}" for index, text in inner.items()}
    if not children:
        return pa.array([{} if type(one) is dict else None for one in values], column), problems
    return pa.StructArray.from_arrays(children, fields=list(for_sql(column)), mask=mask), problems


def _lists(values: Sequence[Any], own: pa.DataType, column: pa.DataType) -> tuple[pa.Array, Problems]:
    lists, mask, problems = _only(values, list, column)
    items, inner = convert(list(chain.from_iterable(lists)), JSON if own == JSON else own.value_type, column.value_type)
    return pa.ListArray.from_arrays(_offsets(lists), items, mask=mask), problems | _of_parents(lists, inner)


def _maps(values: Sequence[Any], own: pa.DataType, column: pa.DataType) -> tuple[pa.Array, Problems]:
    if own != JSON and own.key_type != column.key_type:
        return _one_by_one(values, column, lambda _: None)
    maps, mask, problems = _only(values, dict, column)
    keys = pa.array(list(chain.from_iterable(maps)), column.key_type)
    items, inner = convert([item for one in maps for item in one.values()], JSON if own == JSON else own.item_type, column.item_type)
    return pa.MapArray.from_arrays(_offsets(maps), keys, items, mask=mask), problems | _of_parents(maps, inner)


def _offsets(containers: Sequence[Any]) -> pa.Array:
    return pa.array(list(accumulate(map(len, containers), initial=0)), pa.int32())


def _of_parents(containers: Sequence[Any], problems: Problems) -> Problems:
    if not problems:
        return {}
    parents = [index for index, one in enumerate(containers) for _ in one]
    return {parents[index]: f"[]{text}" for index, text in problems.items()}


# -- single values ------------------------------------------------------------------------------------------------


def _json(values: Sequence[Any], own: pa.DataType) -> tuple[pa.Array, Problems]:
    is_typed = own != JSON
    found = [None if one is None else _json_text(one, is_typed) for one in values]
    problems = {index: ": it is nested too deeply" for index, one in enumerate(values) if one is not None and found[index] is None}
    return pa.ExtensionArray.from_storage(JSON, pa.array(found, pa.binary()).cast(pa.string())), problems


def _json_text(value: Any, is_typed: bool) -> bytes | None:
    try:
        return json_values.encode(json_values.from_typed(value) if is_typed else value)
    except RecursionError:
        return None


def _from_json(values: Sequence[Any], column: pa.DataType) -> tuple[pa.Array, Problems]:
    if column == pa.float64():
        found = doubles(values)
        if found is not None:
            return pa.array(found, column), {}
        return _one_by_one(values, column, lambda one: _exact_number(one, column))
    if column == pa.float32():
        return _one_by_one(values, column, lambda one: _exact_number(one, column))
    if types.is_temporal(column) and Moment in set(map(type, values)):
        return _moments(values, column)
    if texts.is_read_from_text(column):
        return _from_texts(values, column)
    kind = _python_type(column)
    if column == pa.string() or set(map(type, values)) <= {kind, _NONE}:  # Arrow takes no other JSON value for a string
        try:
            return pa.array(values, column), {}
        except _ARROW_ERRORS:
            pass  # that, or an integer is too large
    if kind is int:
        return _one_by_one(values, column, lambda one: _exact_number(one, column))
    return _one_by_one(values, column, lambda one: one if type(one) is kind else None)


def _moments(values: Sequence[Any], column: pa.DataType) -> tuple[pa.Array, Problems]:
    """Each has the type that the schema of its record gave it."""
    array, problems = _from_texts([None if type(one) is Moment else one for one in values], column)
    for own in {one.type for one in values if type(one) is Moment}:
        part, found = _from_typed([one.number if type(one) is Moment and one.type == own else None for one in values], own, column)
        array = pc.coalesce(array, part)
        problems |= found
    return array, problems


def _from_texts(values: Sequence[Any], column: pa.DataType) -> tuple[pa.Array, Problems]:
    """A number fits only a decimal, because JSON does not say which time it means."""
    try:
        return texts.parsed(pa.array(values, pa.string()), column), {}
    except _ARROW_ERRORS:
        pass
    if types.is_decimal(column):
        return _one_by_one(values, column, lambda one: _exact_number(_as_number(one), column))
    return _one_by_one(values, column, lambda one: _from_text(one, column))


def _from_text(value: Any, column: pa.DataType) -> Any:
    try:
        found = texts.parsed(pa.array([value], pa.string()), column)[0]
    except _ARROW_ERRORS:
        return None
    return found.as_py().bytes if column == UUID else found


def _as_number(value: Any) -> Any:
    return Decimal(value) if type(value) is str and _NUMBER.fullmatch(value) else value


def _variable_decimal(value: dict[str, Any]) -> Decimal | None:
    try:
        return decimal_of(value["value"], value["scale"])
    except ValueError, ArithmeticError:
        return None


def _python_type(column: pa.DataType) -> type:
    """The JSON values that a column takes as they are."""
    if types.is_integer(column):
        return int
    if column in (pa.string(), pa.binary()):
        return str
    return bool if column == pa.bool_() else _NONE


def _exact_number(value: Any, column: pa.DataType) -> int | float | Decimal | None:
    """A JSON number as a value of a numeric column; None if the column cannot hold it."""
    if type(value) not in (int, Literal, Decimal):
        return None
    number = number_of(value)
    if types.is_floating(column):
        is_exact = is_double(number) and (column == pa.float64() or pa.scalar(float(number), column).as_py() == float(number))
        return float(number) if is_exact else None
    if not number.is_finite() or (number and not -DIGITS_MAX <= number.adjusted() < DIGITS_MAX):
        return None
    scale = column.scale if types.is_decimal(column) else 0
    numerator, denominator = number.as_integer_ratio()
    unscaled, rest = divmod(numerator * 10**scale, denominator)
    if rest:
        return None
    if types.is_decimal(column):
        return Decimal(f"{unscaled}e-{scale}") if abs(unscaled) < 10**column.precision else None
    lowest = -(1 << column.bit_width - 1) if types.is_signed_integer(column) else 0
    return int(unscaled) if lowest <= unscaled < lowest + (1 << column.bit_width) else None


def _from_typed(values: Sequence[Any], own: pa.DataType, column: pa.DataType) -> tuple[pa.Array, Problems]:
    if own == far_times.NANOSECONDS and column in (far_times.MICROSECONDS, pa.string()):
        return _one_by_one(values, column, far_times.as_text if column == pa.string() else far_times.as_microseconds)
    if types.is_temporal(own) and types.is_integer(column):
        own = pa.int64()  # a table of 0.5.0 has such columns for the times of Debezium
    if types.is_nested(own) or types.is_nested(column) or unify(own, column) == JSON:
        return _one_by_one(values, column, lambda _: None)
    try:
        return _cast(values, own, column), {}
    except _ARROW_ERRORS:
        pass
    problems = {index: _misfit(one, column) for index, one in enumerate(values) if one is not None and not _can_cast(one, own, column)}
    fitting = [None if index in problems else one for index, one in enumerate(values)]
    is_empty = fitting.count(None) == len(fitting)
    return pa.nulls(len(fitting), column) if is_empty else _cast(fitting, own, column), problems


def _cast(values: Sequence[Any], own: pa.DataType, column: pa.DataType) -> pa.Array:
    """Raises one of _ARROW_ERRORS if a value would change."""
    if not types.is_temporal(own):
        array = pa.array(values, own)
        if own == column:
            return array
        is_narrowed = own == pa.float64() and column != own
        cast = array.cast(column)
        if is_narrowed and not cast.cast(own).equals(array):  # Arrow's safe cast rounds here
            raise ValueError("rounded")
        return cast
    return times_of(pa.array(values, pa.int32() if own.bit_width == 32 else pa.int64()), own).cast(column)


def times_of(numbers: pa.Array, kind: pa.DataType) -> pa.Array:
    """Raises ValueError if one is no valid date or time."""
    allowed = _range_of(kind)
    if any(one is not None and one not in allowed for one in pc.min_max(numbers).as_py().values()):
        raise ValueError("out of range")
    return numbers.cast(kind)


def _range_of(kind: pa.DataType) -> range:
    """The numbers that are a valid date or time in both DuckDB and Python."""
    if types.is_date(kind):
        return range(TIME_MS_MIN // _DAY_MS, TIME_MS_MAX // _DAY_MS + 1)
    per_ms = _PER_MS[kind.unit]
    if types.is_time(kind):
        return range(_DAY_MS * per_ms)
    infinity = (1 << 63) - 1  # DuckDB's
    return range(max(TIME_MS_MIN * per_ms, 1 - infinity), min((TIME_MS_MAX + 1) * per_ms, infinity))


def _can_cast(value: Any, own: pa.DataType, column: pa.DataType) -> bool:
    try:
        _cast([value], own, column)
    except _ARROW_ERRORS:
        return False
    return True


def _one_by_one(values: Sequence[Any], column: pa.DataType, exact: Callable[[Any], Any]) -> tuple[pa.Array, Problems]:
    """`exact` returns a value as the column takes it, or None."""
    found = [None if one is None else exact(one) for one in values]
    problems = {index: _misfit(one, column) for index, one in enumerate(values) if one is not None and found[index] is None}
    is_empty = found.count(None) == len(found)
    return pa.nulls(len(found), for_sql(column)) if is_empty else pa.array(found, column), problems


def _misfit(value: Any, column: pa.DataType) -> str:
    text = (_json_text(value, is_typed=True) or b"a deeply nested value").decode()
    shown = text if len(text) <= SHOWN_CHARS else f"{text[:SHOWN_CHARS]}…"
    return f": {shown} does not fit the type {type_name(column)}"


_TYPE_NAMES = {
    "int32": "INTEGER",
    "int64": "BIGINT",
    "uint32": "UINTEGER",
    "uint64": "UBIGINT",
    "string": "VARCHAR",
    "binary": "BLOB",
    "bool": "BOOLEAN",
    str(JSON): "JSON",
    str(UUID): "UUID",
}


def type_name(column: pa.DataType) -> str:
    if types.is_decimal(column):
        return f"DECIMAL({column.precision},{column.scale})"
    if types.is_timestamp(column) and column.tz:
        return "TIMESTAMPTZ"
    name = str(column)
    return _TYPE_NAMES.get(name) or re.split(r"[^a-z]", name)[0].upper()
