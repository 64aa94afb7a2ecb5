"""The Python values that the writers of schemas take, and their exact conversions. Each conversion raises UnwritableError instead of rounding.

A time is its ISO text, because Python's own lack nanoseconds.
A text is accepted for a number, and an integer for a text, since a CSV file cannot say which it has.
"""

from __future__ import annotations

import math
import re
from datetime import UTC, date, datetime, time
from decimal import Decimal
from itertools import pairwise
from struct import pack, unpack
from typing import Any, NoReturn

import msgspec
import pyarrow as pa
from pyarrow import types

from chronik._formats.errors import UnwritableError
from chronik._sql.fixing import is_bytes, is_list, parts_of
from chronik._sql.json_values import is_double
from chronik._sql.loading.json_text import decoded, json_texts

exact_json = msgspec.json.Decoder(float_hook=Decimal).decode
NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?")
_FRACTION = re.compile(r"(?<=:\d\d)[.,](\d+)")
_ISO_DAY = re.compile(r"\d{4}-\d\d-\d\d")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_EXPONENT_MAX = 1000


def values_of(array: pa.Array) -> list[Any]:
    """As JSON has them, but with bytes, floats that need not be finite, and keys of any type."""
    array = decoded(array)
    kind = array.type
    if types.is_struct(kind) and len(set(kind.names)) == len(kind.names) > 0:
        columns = [_of_field(name, field) for name, field in zip(kind.names, array.flatten(), strict=True)]
        found: list[Any] = [dict(zip(kind.names, row, strict=True)) for row in zip(*columns, strict=True)]
    elif types.is_map(kind) or is_list(kind):
        offsets, items = parts_of(array)
        inner = list(zip(values_of(items.field(0)), values_of(items.field(1)), strict=True)) if types.is_map(kind) else values_of(items)
        found = [dict(inner[start:end]) if types.is_map(kind) else inner[start:end] for start, end in pairwise(offsets.to_pylist())]
    elif is_bytes(kind) or types.is_floating(kind) or types.is_decimal(kind) or types.is_integer(kind):
        found = array.to_pylist()
    else:
        found = list(map(exact_json, json_texts(array).to_pylist()))
    return [one if is_valid else None for one, is_valid in zip(found, array.is_valid().to_pylist(), strict=True)] if array.null_count else found


def _of_field(name: str, array: pa.Array) -> list[Any]:
    try:
        return values_of(array)
    except UnwritableError as error:
        raise error.inside(name) from None


def refuse(value: Any, wanted: str) -> NoReturn:
    shown = "null" if value is None else repr(value) if isinstance(value, str | bytes | dict | list) else str(value)
    raise UnwritableError(f"{shown[:60]} is not {wanted}")


def of_kind(value: Any, kind: type, wanted: str) -> Any:
    return value if type(value) is kind else refuse(value, wanted)


def as_text(value: Any) -> str:
    """Not a fraction: a file's 1.5 may have become 1.50."""
    return str(value) if type(value) is int else of_kind(value, str, "a text; in a CSV file, keep the column as text with text=COLUMN")


def as_bytes(value: Any) -> bytes:
    return value.encode() if isinstance(value, str) else of_kind(value, bytes, "bytes")


def as_number(value: Any) -> Decimal:
    is_number = type(value) in (int, float, Decimal) or (isinstance(value, str) and NUMBER.fullmatch(value))
    number = Decimal(repr(value) if isinstance(value, float) else value) if is_number else None
    return number if number is not None and number.is_finite() and abs(number.adjusted()) < _EXPONENT_MAX else refuse(value, "a number")


def as_scaled(value: Any, scale: int) -> int:
    """The value times 10 to the power of `scale`."""
    numerator, denominator = as_number(value).as_integer_ratio()
    scaled, rest = divmod(numerator * 10**scale, denominator)
    return refuse(value, f"a number with at most {scale} digits after the point" if scale else "a whole number") if rest else int(scaled)


def as_integer(value: Any, bits: int, is_signed: bool = True) -> int:
    number: int = value if type(value) is int else as_scaled(value, 0)
    lowest = -(1 << bits - 1) if is_signed else 0
    return number if lowest <= number < lowest + (1 << bits) else refuse(value, f"within the range of {bits} bits")


def as_double(value: Any) -> float:
    if isinstance(value, float):
        return value
    number = as_number(value)
    return float(number) if is_double(number) else refuse(value, "a double: it has too many digits")


def as_float(value: Any) -> float:
    """Of 32 bits. It must be the same number, or print as it."""
    number = as_double(value)
    try:
        (narrow,) = unpack("<f", pack("<f", number))
    except OverflowError:
        narrow = 0.0
    is_same = narrow == number or math.isnan(number) or any(float(f"{narrow:.{digits}g}") == number for digits in (6, 7, 8))
    return number if is_same else refuse(value, "a float of 32 bits: it has too many digits")


def as_days(value: Any) -> int:
    """Since 1970. Midnight counts as its day, because pandas has no dates."""
    day = re.sub(r"T00:00:00(\.0+)?$", "", value) if isinstance(value, str) else ""
    try:
        if _ISO_DAY.fullmatch(day):
            return (date.fromisoformat(day) - _EPOCH.date()).days
    except ValueError:
        pass
    return refuse(value, "a date such as 2026-03-31; convert it with strptime")


def as_moment(value: Any, digits: int, is_zoned: bool) -> int:
    """Since 1970, in seconds times 10 to the power of `digits`."""
    example = "a time with its zone, such as 2026-03-31T09:30:00Z" if is_zoned else "a time without a zone, such as 2026-03-31T09:30:00"
    try:
        moment = datetime.fromisoformat(_FRACTION.sub("", value)) if _ISO_DAY.match(value) else None
    except ValueError, TypeError:
        moment = None
    if moment is None or (moment.tzinfo is not None) != is_zoned:
        refuse(value, example)
    since = moment.replace(tzinfo=moment.tzinfo or UTC) - _EPOCH
    return _with_fraction(since.days * 86_400 + since.seconds, value, digits)


def as_time_of_day(value: Any, digits: int) -> int:
    try:
        found = time.fromisoformat(_FRACTION.sub("", value)) if ":" in value else None
    except ValueError, TypeError:
        found = None
    if found is None or found.tzinfo is not None:
        refuse(value, "a time of day such as 09:30:00")
    return _with_fraction(3600 * found.hour + 60 * found.minute + found.second, value, digits)


def _with_fraction(seconds: int, text: str, digits: int) -> int:
    found = _FRACTION.search(text)
    fraction = found[1].rstrip("0") if found else ""
    if len(fraction) > digits:
        refuse(text, f"a time with at most {digits} digits after the seconds; cut it with date_trunc")
    return int(seconds * 10**digits + int(fraction.ljust(digits, "0") or 0))
