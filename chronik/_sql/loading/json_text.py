"""Writes the values of an Arrow array as JSON with all their digits, a column at a time. No I/O.

Times are ISO 8601 texts, and bytes are base64. What JSON cannot hold raises UnwritableError.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Collection, Iterator
from decimal import Decimal
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from chronik._formats.errors import UnwritableError
from chronik._sql.errors import SqlError
from chronik._sql.fixing import is_bytes, is_list, is_text, parts_of
from chronik._sql.json_values import DECODE_ERRORS, encode
from chronik._sql.types import JSON

TEXT = pa.large_string()
_PLAIN_BYTES = bytes(byte for byte in range(32, 256) if byte not in b'"\\')
_DIGITS = {"s": 0, "ms": 3, "us": 6, "ns": 9}
_ISO_YEAR = r"^\d{4}-"
_INFINITIES = pa.array([(1 << 63) - 1, 1 - (1 << 63)])
_CHECK = msgspec.json.Decoder(msgspec.Raw).decode

Pieces = list[str | pa.Array]
"""Literal texts and arrays of texts, which are joined row by row."""
Omitted = Callable[[pa.DataType], Collection[str]]
"""Takes the type of a struct. Returns the fields that are left out where they are null."""


def no_names(_: pa.DataType) -> Collection[str]:
    return ()


def json_texts(array: pa.Array, omitted: Omitted = no_names) -> pa.Array:
    """A null is the text `null`."""
    return _joined(_pieces(array, omitted), len(array))


def plain_texts(array: pa.Array, omitted: Omitted = no_names) -> pa.Array:
    """Texts and times without quotes, and other values as JSON. Nulls stay."""
    array = decoded(array)
    texts = _bare_texts(array)
    return pc.if_else(array.is_valid(), json_texts(array, omitted), None) if texts is None else texts


def as_json(array: pa.Array, place: str) -> pa.Array:
    """A column of the type JSON. Nulls stay. Raises SqlError."""
    try:
        texts = pc.if_else(array.is_valid(), json_texts(array), None)
    except UnwritableError as error:
        raise SqlError("failed", f"{place}: {error}") from None
    return pa.ExtensionArray.from_storage(JSON, texts.cast(pa.string()))


def leaf_types(kind: pa.DataType) -> Iterator[pa.DataType]:
    """Those of its single values, in their order."""
    if isinstance(kind, pa.BaseExtensionType) and kind.storage_type.num_fields:
        kind = kind.storage_type
    if not types.is_nested(kind):
        yield kind
    for index in range(kind.num_fields):
        yield from leaf_types(kind.field(index).type)


def decoded(array: pa.Array) -> pa.Array:
    """Without the layouts that only save memory."""
    if types.is_dictionary(array.type):
        return array.dictionary.cast(TEXT).take(array.indices) if is_text(array.type.value_type) else array.dictionary_decode()
    if types.is_run_end_encoded(array.type):
        return pc.run_end_decode(array)
    if types.is_fixed_size_list(array.type):
        return array.cast(pa.large_list(array.type.value_type))
    return array


def _pieces(array: pa.Array, omitted: Omitted) -> Pieces:
    array = decoded(array)
    if array.null_count == len(array):
        return ["null"]
    pieces = _of_values(array, omitted)
    if not array.null_count:
        return pieces
    return [pc.if_else(array.is_valid(), _joined(pieces, len(array)), pa.scalar("null", TEXT))]


def _of_values(array: pa.Array, omitted: Omitted) -> Pieces:
    """The pieces of null rows mean nothing."""
    kind = array.type
    texts = _bare_texts(array)
    if texts is not None:
        return ['"', _escaped(texts), '"']
    if types.is_integer(kind) or types.is_boolean(kind):
        return [array.cast(TEXT)]
    if types.is_decimal(kind):
        return [_printed(array, f"the scale of {kind} is too large; convert the column to a decimal with a smaller one")]
    if types.is_floating(kind):
        return [_floats(array)]
    if types.is_struct(kind):
        return _objects(array, omitted)
    if types.is_map(kind) or is_list(kind):
        return _containers(array, omitted)
    if is_bytes(kind):
        return ['"', _each(array, lambda data: b64encode(data).decode()), '"']
    if isinstance(kind, pa.JsonType):
        return [_checked_json(array.storage)]
    if isinstance(kind, pa.Bool8Type):
        return _of_values(array.storage.cast(pa.bool_()), omitted)
    raise UnwritableError(f"the type {kind} has no form in JSON; cast the column to text")


def _bare_texts(array: pa.Array) -> pa.Array | None:
    """None unless JSON has the values as strings. Bytes have no such text."""
    kind = array.type
    if is_text(kind):
        return array.cast(TEXT)
    if types.is_timestamp(kind) or types.is_date(kind):
        is_zoned = types.is_timestamp(kind) and kind.tz is not None
        texts = (array.cast(pa.timestamp(kind.unit)) if is_zoned else array).cast(TEXT)
        if pc.match_substring_regex(texts, _ISO_YEAR).false_count or _has_infinity(array):
            raise UnwritableError("a date is infinite, or outside the years 0 to 9999; cast the column to text")
        return _joined([pc.replace_substring(texts, " ", "T"), "Z" if is_zoned else ""], len(array))
    if types.is_time(kind):
        return _printed(array, "a time of day is 24:00:00 or later, or negative; make these values null, or cast the column to text in SQL")
    if types.is_duration(kind):
        return _each(array.cast(pa.int64()), lambda count: f"{'-' * (count < 0)}PT{Decimal(abs(count)).scaleb(-_DIGITS[kind.unit]):f}S")
    if types.is_interval(kind):
        return _each(array, lambda one: f"P{one.months}M{one.days}DT{Decimal(one.nanoseconds).scaleb(-9):f}S")
    return _each(array, str) if isinstance(kind, pa.UuidType) else None


def _has_infinity(times: pa.Array) -> bool:
    """Look for DuckDB's infinities. As nanoseconds, they look like times in 1677 and 2262."""
    return types.is_timestamp(times.type) and bool(pc.is_in(times.cast(pa.int64()), _INFINITIES).true_count)


def _printed(array: pa.Array, problem: str) -> pa.Array:
    """Cast to text. Arrow gives a value that it cannot print a remark such as `<value out of range: -1>`, and no error."""
    texts = array.cast(TEXT)
    if pc.starts_with(texts, "<").true_count:
        raise UnwritableError(problem)
    return texts


def _each(array: pa.Array, text_of: Callable[[Any], str]) -> pa.Array:
    return pa.array([None if one is None else text_of(one) for one in array.to_pylist()], TEXT)


def _escaped(texts: pa.Array) -> pa.Array:
    """Most columns have nothing to escape, which one pass over their bytes shows."""
    special = set(bytes(data_of(texts)).translate(None, _PLAIN_BYTES))
    for character in sorted(map(chr, special), key=lambda one: one != "\\"):
        texts = pc.replace_substring(texts, character, encode(character).decode()[1:-1])
    return texts


def _floats(array: pa.Array) -> pa.Array:
    """A whole number keeps its point, so that it is read as a float again."""
    if pc.is_finite(array.cast(pa.float64())).false_count:
        raise UnwritableError("JSON has no NaN or infinity; make these values null, or cast the column to text")
    texts = (array.cast(pa.float32()) if array.type == pa.float16() else array).cast(TEXT)
    has_point = pc.or_(pc.match_substring(texts, "."), pc.match_substring(texts, "e"))
    if not has_point.false_count:
        return texts
    return _joined([texts, pc.if_else(has_point, pa.scalar("", TEXT), pa.scalar(".0", TEXT))], len(texts))


def _objects(array: pa.Array, omitted: Omitted) -> Pieces:
    names = array.type.names
    if len(set(names)) < len(names):
        raise UnwritableError("two columns have this name; rename one", next(name for name in names if names.count(name) > 1))
    optional = omitted(array.type)
    pieces: Pieces = []
    for name, field in zip(names, array.flatten(), strict=True):
        try:
            member: Pieces = [f",{encode(name).decode()}:", *_pieces(field, omitted)]
        except UnwritableError as error:
            raise error.inside(name) from None
        if name in optional and field.null_count:
            member = [pc.if_else(field.is_valid(), _joined(member, len(field)), pa.scalar("", TEXT))]
        pieces += member
    return ["{", *_without_first_comma(pieces, len(array)), "}"]


def _without_first_comma(members: Pieces, count: int) -> Pieces:
    if not members:
        return []
    if isinstance(members[0], str):
        return [members[0][1:], *members[1:]]
    return [pc.utf8_ltrim(_joined(members, count), ",")]


def _containers(array: pa.Array, omitted: Omitted) -> Pieces:
    offsets, items = parts_of(array)
    is_map = types.is_map(array.type)
    pieces = ['"', _escaped(plain_texts(items.field(0))), '":', *_pieces(items.field(1), omitted)] if is_map else _pieces(items, omitted)
    lists = pa.LargeListArray.from_arrays(offsets, _joined(pieces, len(items)))
    return ["{" if is_map else "[", pc.binary_join(lists, pa.scalar(",", TEXT)), "}" if is_map else "]"]


def _checked_json(texts: pa.Array) -> pa.Array:
    """DuckDB also takes NaN and trailing commas for JSON."""
    for text in filter(lambda one: one is not None, texts.to_pylist()):
        try:
            _CHECK(text)
        except DECODE_ERRORS as error:
            raise UnwritableError(f"{text[:60]} is not JSON: {error}") from None
    return texts.cast(TEXT)


def _joined(pieces: Pieces, count: int) -> pa.Array:
    merged: Pieces = []
    for piece in pieces:
        if isinstance(piece, str) and merged and isinstance(merged[-1], str):
            merged[-1] += piece
        else:
            merged.append(piece)
    if len(merged) == 1:
        return pa.repeat(pa.scalar(merged[0], TEXT), count) if isinstance(merged[0], str) else merged[0]
    return pc.binary_join_element_wise(*(pa.scalar(one, TEXT) if isinstance(one, str) else one for one in [*merged, ""]))


def data_of(values: pa.Array) -> memoryview:
    """The bytes of all elements of a large string or binary array."""
    _, offsets, data = values.buffers()
    bounds = memoryview(offsets).cast("B")[8 * values.offset : 8 * (values.offset + len(values) + 1)].cast("q")
    return memoryview(data or b"").cast("B")[bounds[0] : bounds[-1]]
