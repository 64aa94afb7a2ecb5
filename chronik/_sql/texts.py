"""Reads the texts that stand for decimals, times, dates and UUIDs, exactly. The functions raise ArrowException or ValueError."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from chronik._sql.types import DIGITS_MAX, UUID

NUMBER = r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]{1,6})?"
"""As in JSON. A text such as 007 is no number, because it would lose its zeros."""
_UUID = r"^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$"
_CLOCK = r"^[0-9]{2}:[0-9]{2}"


def is_read_from_text(column: pa.DataType) -> bool:
    return bool(types.is_temporal(column) or types.is_decimal(column) or column == UUID)


def parsed(texts: pa.Array, column: pa.DataType) -> pa.Array:
    """Times are in ISO 8601, with a zone if the column has one. A decimal must be without an exponent here."""
    if column == UUID:
        return _uuids(texts)
    if types.is_time(column):
        _check(texts, _CLOCK)
        return pc.binary_join_element_wise("1970-01-01T", texts, "").cast(pa.timestamp(column.unit)).cast(column)
    if types.is_decimal(column):
        _check(texts, _short_number(column.scale))
    return texts.cast(column)


def uuid_texts(uuids: pa.Array) -> pa.Array:
    return pa.array([None if one is None else str(one) for one in uuids.to_pylist()], pa.string())


def _uuids(texts: pa.Array) -> pa.Array:
    _check(texts, _UUID)
    digits = pc.replace_substring(texts, "-", "").to_pylist()
    return pa.array([None if one is None else bytes.fromhex(one) for one in digits], UUID)


def _short_number(scale: int) -> str:
    """A pattern for those that have at most 38 digits at this scale. Beyond these, Arrow overflows silently."""
    whole = rf"0|[1-9][0-9]{{0,{DIGITS_MAX - scale - 1}}}" if scale < DIGITS_MAX else "0"
    fraction = rf"(\.[0-9]{{1,{scale}}})?" if scale > 0 else ""
    return rf"^-?({whole}){fraction}$"


def _check(texts: pa.Array, pattern: str) -> None:
    if pc.match_substring_regex(texts, pattern).false_count:
        raise ValueError("a text has another form")
