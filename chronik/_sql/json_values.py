"""JSON as Python values that have all their digits: a number with a fraction or an exponent is a `Literal` of its text.

Where the JSON carries a schema, a value can also be a `Decimal` or a `Moment`.
"""

from __future__ import annotations

import math
import re
from base64 import b64encode
from collections.abc import Collection, Sequence
from decimal import Decimal
from functools import lru_cache, reduce
from operator import attrgetter, iadd
from typing import Any

import msgspec

from chronik._formats.numbers import NOT_FINITE

Literal = msgspec.Raw
encode = msgspec.json.Encoder(decimal_format="number", enc_hook=lambda moment: moment.number).encode
DECODE_ERRORS = (msgspec.MsgspecError, ValueError, RecursionError)
_EXPONENT_DIGITS_MAX = 6
_STRING_OR_NOT_FINITE = re.compile(rb'"(?:[^"\\]|\\.)*+"?|(NaN|-?Infinity)', re.DOTALL)
_ESCAPED = re.compile(r'["\\\x00-\x1f]')


class Moment:
    """A date or time: the number that the JSON has, and the Arrow type that says what it means."""

    __slots__ = ("number", "type")

    def __init__(self, number: int, kind: Any) -> None:
        self.number = number
        self.type = kind


class Row(msgspec.Struct, gc=False):
    """Some fields of an object, in the order of their names. It costs less than a dict."""


@lru_cache(64)
def decoder(fields: frozenset[str] | None = None, known: frozenset[str] | None = None) -> msgspec.json.Decoder[Any]:
    """With `fields`, it accepts only objects, and returns a `Row`. A name that needs escapes cannot be in one; then it decodes everything.

    With `known`, it fails at an object with any other name.
    """
    if fields is None or any(map(_ESCAPED.search, fields)):
        return msgspec.json.Decoder(float_hook=Literal)
    names = {f"field_{index}": name for index, name in enumerate(sorted(fields))}
    skipped = {f"skipped_{index}": name for index, name in enumerate(known or ()) if name not in fields and not _ESCAPED.search(name)}
    members = [*((one, Any, None) for one in names), *((one, msgspec.Raw, None) for one in skipped)]
    row = msgspec.defstruct("Fields", members, bases=(Row,), rename=names | skipped, forbid_unknown_fields=known is not None)
    return msgspec.json.Decoder(row, float_hook=Literal)


def are_rows(values: Sequence[Any]) -> bool:
    """`values`: of one decoder."""
    return bool(values) and isinstance(values[0], Row)


def columns_of(rows: Sequence[Row], fields: Collection[str]) -> dict[str, list[Any]]:
    """`fields`: those of the decoder."""
    if len(rows[0].__struct_fields__) > len(fields):
        return {name: list(map(attrgetter(f"field_{index}"), rows)) for index, name in enumerate(sorted(fields))}
    cells: list[Any] = reduce(iadd, map(msgspec.structs.astuple, rows), [])  # a third of the time of one pass for each field
    return {name: cells[index :: len(fields)] for index, name in enumerate(sorted(fields))}


def replace_not_finite(data: bytes, literal: bytes) -> bytes:
    """`data` with `literal` in place of NaN and Infinity, which Python's json.dumps writes, but JSON does not have."""
    return _STRING_OR_NOT_FINITE.sub(lambda found: literal if found[1] else found[0], data)


def number_of(value: int | Decimal | Literal) -> Decimal:
    """The exact value. NaN for an exponent that no column can hold."""
    if isinstance(value, int | Decimal):
        return Decimal(value)
    text = bytes(value).decode()
    exponent = text.lower().partition("e")[2]
    return Decimal(text if len(exponent) <= _EXPONENT_DIGITS_MAX else "NaN")


def is_double(number: Decimal) -> bool:
    """Whether the nearest double is printed as this number again."""
    return Decimal(repr(float(number))) == number


def from_typed(value: Any) -> Any:
    """A decoded value of Avro or Protobuf as a JSON value. Bytes become base64; times remain the numbers that they are in the data."""
    if isinstance(value, dict):
        return {name if isinstance(name, str) else encode(name).decode(): from_typed(item) for name, item in value.items()}
    if isinstance(value, list):
        return [from_typed(item) for item in value]
    if isinstance(value, float):
        return Literal(repr(value)) if math.isfinite(value) else NOT_FINITE[repr(value)]
    if isinstance(value, Decimal):
        return Literal(format(value, "f"))
    if isinstance(value, bytes):
        return b64encode(value).decode()
    return value
