"""The columns of an exported table: Delta's type for each type of a topic, and how they grow. No I/O.

The table's schema is all that is kept. The metadata of a field says what its name and type cannot: the name in the data, and what a text stands for.
A column never changes its type, so each gets the widest of its kind at once.
"""

from __future__ import annotations

import re
from collections.abc import Collection

import pyarrow as pa
from pyarrow import types

from chronik._sql.columns import HEADERS, OF_SCHEMA, RAW, column_names, content_of
from chronik._sql.errors import SqlError
from chronik._sql.far_times import NANOSECONDS
from chronik._sql.fixing import is_bytes, is_list, is_text
from chronik._sql.inference import Form
from chronik._sql.shapes import FIELDS_MAX, TOP_FIELDS_MAX
from chronik._sql.types import DIGITS_MAX, JSON, NULL

NAME = b"chronik.field"
MEANING = b"chronik.text"
DECODED = b"chronik.decoded"
_AS_TEXT = {b"json": JSON, b"time": pa.time64("us"), b"local_timestamp_ns": pa.timestamp("ns")}
"""Delta has no such types, and would cut nanoseconds off."""
_FORBIDDEN = re.compile(r"[ ,;{}()=\x00-\x1f]")
"""Spark refuses a table with these in a name."""
_LEADING = {"_partition": pa.int32(), "_offset": pa.int64(), "_timestamp": pa.timestamp("us", "UTC")}
_TRAILING = {"_headers": HEADERS, "_tombstone": pa.bool_(), "_error": pa.string(), "_raw": RAW}
OWN_NAMES = (*_LEADING, "_key", *_TRAILING)
NO_COLUMNS = pa.schema([])


def key_form(schema: pa.Schema) -> Form:
    return _whole_form(schema.field("_key"))


def value_form(schema: pa.Schema) -> Form | None:
    """None while the table has no column for values."""
    content = content_of(schema)
    if not content:
        return None
    if "_value" in schema.names:
        return _whole_form(schema.field("_value"))
    return Form(_reading_type(pa.struct(content), None), is_decoded=True)


def completed(schema: pa.Schema, key: Form, value: Form | None) -> pa.Schema:
    """`schema` with the columns that it lacks altogether. `value` is None if there were only tombstones."""
    content = []
    if value is not None and not content_of(schema):
        fields = _grown([], value.type, is_top=True) if types.is_struct(value.type) else []
        content = fields or [_whole_field("_value", value)]
    wanted = [*map(pa.field, _LEADING, _LEADING.values()), _whole_field("_key", key), *content, *map(pa.field, _TRAILING, _TRAILING.values())]
    return pa.schema([*schema, *(field for field in wanted if field.name not in schema.names)])


def widened(schema: pa.Schema, key: pa.DataType, value: pa.DataType) -> pa.Schema:
    """`schema` with the new fields of these types."""
    found = {field.name: field for field in schema}
    found["_key"] = _with_new_fields(found["_key"], key)
    if "_value" in found:
        found["_value"] = _with_new_fields(found["_value"], value)
    elif types.is_struct(value):
        found |= {field.name: field for field in _grown(content_of(schema), value, is_top=True)}
    return pa.schema(found.values())


def with_schema_columns(schema: pa.Schema) -> pa.Schema:
    """For a topic whose values name schemas."""
    return pa.schema([*schema, *(pa.field(name, kind) for name, kind in OF_SCHEMA.items() if name not in schema.names)])


def check_usable(schema: pa.Schema) -> None:
    """A user may have created the table, or changed it. Raises SqlError."""
    own = _LEADING | _TRAILING | OF_SCHEMA
    for field in schema:
        if not field.nullable:
            raise SqlError("query", f"column {field.name} of the table is NOT NULL, but a record may lack it; drop that constraint")
        if field.name in own and _reading_type(field.type, None) != own[field.name]:
            raise SqlError("query", f"column {field.name} of the table has the type {field.type}, but needs {own[field.name]}")
    if "_value" in schema.names and len(content_of(schema)) > 1:
        raise SqlError("query", "the table has _value and columns for its fields; it can have only one of the two")


# -- from the table to the topic ------------------------------------------------------------------------------------


def _whole_form(field: pa.Field) -> Form:
    kind = _reading_type(field.type, _noted(field, MEANING))
    return Form(kind, is_decoded=kind not in (pa.string(), pa.binary()) or _noted(field, DECODED) is not None)


def _reading_type(kind: pa.DataType, meaning: bytes | None) -> pa.DataType:
    if types.is_struct(kind):
        return pa.struct([(_source(field), _reading_type(field.type, _noted(field, MEANING))) for field in kind])
    if types.is_map(kind):
        return pa.map_(_reading_type(kind.key_type, None), _reading_type(kind.item_type, meaning))
    if is_list(kind):
        return pa.list_(_reading_type(kind.value_type, meaning))
    if is_text(kind):
        return _AS_TEXT.get(meaning or b"", pa.string())
    return pa.binary() if is_bytes(kind) else kind


def _source(field: pa.Field) -> str:
    noted = _noted(field, NAME)
    return field.name if noted is None else noted.decode()[1:-1]


def _noted(field: pa.Field, key: bytes) -> bytes | None:
    return (field.metadata or {}).get(key)


# -- from the topic to the table ------------------------------------------------------------------------------------


def _whole_field(name: str, form: Form) -> pa.Field:
    field = _new_field(name, name, form.type)
    return field.with_metadata({**(field.metadata or {}), DECODED: b"yes"}) if form.is_decoded else field


def _grown(fields: list[pa.Field], seen: pa.DataType, is_top: bool = False) -> list[pa.Field]:
    """A field that was only null gets no column yet, because its type is unknown."""
    found = {_source(field): field for field in fields}
    for one in seen:
        if one.name in found:
            found[one.name] = _with_new_fields(found[one.name], one.type)
        elif one.type != NULL and len(found) < (TOP_FIELDS_MAX if is_top else FIELDS_MAX):
            name = _free_name(one.name, {field.name.lower() for field in found.values()}, is_top)
            found[one.name] = _new_field(name, one.name, one.type)
    return list(found.values())


def _with_new_fields(field: pa.Field, seen: pa.DataType) -> pa.Field:
    kind = field.type
    if types.is_struct(kind) and types.is_struct(seen):
        return field.with_type(pa.struct(_grown(list(kind), seen)))
    if types.is_map(kind) and types.is_map(seen):
        return field.with_type(pa.map_(kind.key_field, _with_new_fields(kind.item_field, seen.item_type)))
    if types.is_list(kind) and types.is_list(seen):
        return field.with_type(pa.list_(_with_new_fields(kind.value_field, seen.value_type)))
    return field


def _free_name(source: str, taken: Collection[str], is_top: bool) -> str:
    """Delta ignores case. The field that came first keeps its name."""
    stem = _FORBIDDEN.sub("_", source)
    name = stem
    number = 0
    while not name or name.lower() in taken or (is_top and column_names([name]) != [name]):
        number += 1
        name = f"{stem}_{number}"
    return name


def _new_field(name: str, source: str, seen: pa.DataType) -> pa.Field:
    """The source is in brackets, because deltalake rewrites metadata that looks like JSON."""
    kind, meaning = _stored_type(seen)
    notes = {NAME: None if name == source else f"<{source}>", MEANING: meaning}
    return pa.field(name, kind, metadata={key: note for key, note in notes.items() if note is not None} or None)


def _stored_type(seen: pa.DataType) -> tuple[pa.DataType, bytes | None]:
    """Also returns the meaning of a text, which may be inside lists and maps."""
    if types.is_struct(seen):
        fields = _grown([], seen)
        return (pa.struct(fields), None) if fields else _stored_type(JSON)
    if types.is_map(seen):
        item, meaning = _stored_type(seen.item_type)
        is_signed = not types.is_unsigned_integer(seen.key_type)
        return (pa.map_(seen.key_type, item), meaning) if is_signed else _stored_type(JSON)
    if types.is_list(seen):
        item, meaning = _stored_type(seen.value_type)
        return pa.list_(pa.field("element", item)), meaning
    if seen == NANOSECONDS:
        return pa.string(), None  # read as text, which also holds the years that 64 bits lack
    as_text = JSON if seen == NULL else pa.time64("us") if types.is_time(seen) else seen
    for meaning, kind in _AS_TEXT.items():
        if as_text == kind:
            return pa.string(), meaning
    return _widest(seen), None


def _widest(seen: pa.DataType) -> pa.DataType:
    if seen == pa.uint64():
        return pa.decimal128(DIGITS_MAX, 0)
    if types.is_integer(seen):
        return pa.int64()
    if types.is_floating(seen):
        return pa.float64()
    if types.is_decimal(seen):
        return pa.decimal128(DIGITS_MAX, seen.scale)
    return pa.timestamp("us", seen.tz) if types.is_timestamp(seen) else seen
