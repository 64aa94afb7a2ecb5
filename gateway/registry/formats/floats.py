"""Binary floating-point fields of Avro and Protobuf, which cannot hold every decimal number."""

from __future__ import annotations

import math
import struct
from decimal import Decimal

from gateway.registry.errors import DataError

_SINGLE = struct.Struct("<f")


def _single(number: float) -> float:
    try:
        return float(_SINGLE.unpack(_SINGLE.pack(number))[0])
    except OverflowError:
        return math.copysign(math.inf, number)


def shortest_single(stored: float) -> float:
    """The number with the fewest digits that has the same 32 bits: 0.1, not 0.10000000149011612."""
    return next((short for digits in range(1, 10) if _single(short := float(f"{stored:.{digits}g}")) == stored), stored)


def nearest_float(value: float | Decimal, kind: str, path: str) -> float:
    """The content of a field of the `kind` "float" or "double". Raises DataError if the number is beyond its range."""
    typed = Decimal(str(value))
    stored = _single(float(typed)) if kind == "float" else float(typed)
    if typed.is_finite() and not math.isfinite(stored):
        raise DataError(f"{path}: a {kind} cannot hold {str(typed)[:60]}; it is too large")
    return stored


def exact_float(value: float | Decimal, kind: str, path: str) -> float:
    """`nearest_float`, but raises DataError if one of the given digits would be lost."""
    typed = Decimal(str(value))
    stored = nearest_float(value, kind, path)
    if not typed.is_finite() or Decimal(repr(stored)) == typed:
        return stored
    shown = shortest_single(stored) if kind == "float" else stored
    if typed in (Decimal(repr(shown)), Decimal(f"{stored:.{len(typed.as_tuple().digits)}g}")):
        return stored
    raise DataError(f"{path}: a {kind} cannot hold {str(typed)[:60]}; write {shown}, or use a decimal type")
