"""The columns of an exported table: Delta's type for each type of a topic, and how they grow. No I/O.

The table's schema is all that is kept. The metadata of a field says what its name and type cannot: the name in the data, and what a text stands for.
A new type means that the table is written again, so each column gets the widest of its kind at once.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator

import pyarrow as pa
from pyarrow import types

from chronik._sql.arrays import type_name
from chronik._sql.columns import HEADERS, OF_SCHEMA, RAW, column_names, content_of
from chronik._sql.errors import SqlError
from chronik._sql.far_times import NANOSECONDS
from chronik._sql.fixing import is_bytes, is_list, is_text
from chronik._sql.inference import Form
from chronik._sql.shapes import FIELDS_MAX, TOP_FIELDS_MAX
from chronik._sql.types import DIGITS_MAX, JSON, NULL, UUID, innermost, with_innermost

NAME = b"chronik.field"
MEANING = b"chronik.text"
DECODED = b"chronik.decoded"
INFERRED = b"chronik.inferred"
"""Marks a column that the export may widen by itself. Those that a user has created lack it."""
NO_FIELDS = pa.struct([])
UNDECIDED = (NULL, NO_FIELDS)
"""The types of the items of `[]`, and of `{}`. Nothing else fits them, so the first record that says more decides."""
DAY = pa.field("_day", pa.date32(), metadata={b"chronik.day": b"utc"})
_AS_TEXT = {b"json": JSON, b"time": pa.time64("us"), b"local_timestamp_ns": pa.timestamp("ns"), b"nothing": NULL, b"no_fields": NO_FIELDS}
"""Delta has no such types, and would cut nanoseconds off."""
_FORBIDDEN = re.compile(r"[ ,;{}()=\x00-\x1f]")
"""Spark refuses a table with these in a name."""
_LEADING = {"_partition": pa.int32(), "_offset": pa.int64(), "_timestamp": pa.timestamp("us", "UTC")}
_TRAILING = {"_headers": HEADERS, "_tombstone": pa.bool_(), "_error": pa.string(), "_raw": RAW}
OWN_NAMES = (*_LEADING, "_key", *_TRAILING)
NO_COLUMNS = pa.schema([])


def key_form(schema: pa.Schema) -> Form:
    return _whole_form(schema.field("_key"))


def value_form(schema: pa.Schema) -> Form:
    content = content_of(schema)
    if "_value" in schema.names:
        return _whole_form(schema.field("_value"))
    return Form(_reading_type(pa.struct(content), None), is_decoded=True)


def completed(schema: pa.Schema, key: Form, value: Form | None, computed: Collection[str]) -> pa.Schema:
    """`schema` with the columns that it lacks altogether. `value` is None if there were only tombstones.

    `computed`: the names of the table's further columns, which no record fills.
    """
    content = []
    if value is not None and not content_of(schema):
        content = _grown([], value.type, computed) if types.is_struct(value.type) else [whole_field("_value", value)]
    wanted = [*map(pa.field, _LEADING, _LEADING.values()), whole_field("_key", key), *content, *map(pa.field, _TRAILING, _TRAILING.values())]
    return pa.schema([*schema, *(field for field in wanted if field.name not in schema.names)])


def extended(schema: pa.Schema, key: pa.DataType, value: pa.DataType, computed: Collection[str]) -> pa.Schema:
    """`schema` with the new fields of these types."""
    found = {field.name: field for field in schema}
    found["_key"] = _with_new_fields(found["_key"], key)
    if "_value" in found:
        found["_value"] = _with_new_fields(found["_value"], value)
    elif types.is_struct(value):
        found |= {field.name: field for field in _grown(content_of(schema), value, computed)}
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


def only_adds(old: Iterable[pa.Field], new: Iterable[pa.Field]) -> bool:
    """Whether the files of a table with the `old` columns can stay as they are."""
    return next(changes(old, new), None) is None


def changes(old: Iterable[pa.Field], new: Iterable[pa.Field], prefix: str = "") -> Iterator[str]:
    """What becomes of the `old` columns, in words."""
    later = {field.name: field for field in new}
    for field in old:
        path = prefix + field.name
        other = later.get(field.name)
        if other is None:
            yield f"{path} is replaced"
        elif source_of(field) != source_of(other):
            yield f"{path} is filled from the field {source_of(other)}"
        elif are_nested_alike(field, other):
            yield from changes(innermost(field.type), innermost(other.type), f"{path}.")
        elif reading_type(field) != reading_type(other) or _noted(field, DECODED) != _noted(other, DECODED):
            yield f"{path} becomes {type_name(reading_type(other))}"


def are_nested_alike(one: pa.Field, other: pa.Field) -> bool:
    """Whether both have fields, inside the same lists and maps."""
    return has_fields(one) and has_fields(other) and with_innermost(one.type, NULL) == with_innermost(other.type, NULL)


# -- from the table to the topic ------------------------------------------------------------------------------------


def reading_type(field: pa.Field) -> pa.DataType:
    """The type as which the values of a column are read from records. Its fields have the names of the data."""
    return _reading_type(field.type, _noted(field, MEANING))


def has_fields(field: pa.Field) -> bool:
    return bool(types.is_struct(innermost(field.type)))


def is_inferred(field: pa.Field) -> bool:
    return _noted(field, INFERRED) is not None


def is_verbatim(field: pa.Field) -> bool:
    """Of `_key` or `_value`: whether it has the data as it is."""
    return not _whole_form(field).is_decoded


def _whole_form(field: pa.Field) -> Form:
    kind = _reading_type(field.type, _noted(field, MEANING))
    return Form(kind, is_decoded=kind not in (pa.string(), pa.binary()) or _noted(field, DECODED) is not None)


def _reading_type(kind: pa.DataType, meaning: bytes | None) -> pa.DataType:
    if types.is_struct(kind):
        return pa.struct([(source_of(field), _reading_type(field.type, _noted(field, MEANING))) for field in kind])
    if types.is_map(kind):
        return pa.map_(_reading_type(kind.key_type, None), _reading_type(kind.item_type, meaning))
    if is_list(kind):
        return pa.list_(_reading_type(kind.value_type, meaning))
    if is_text(kind):
        return _AS_TEXT.get(meaning or b"", pa.string())
    return pa.binary() if is_bytes(kind) else kind


def source_of(field: pa.Field) -> str:
    noted = _noted(field, NAME)
    return field.name if noted is None else noted.decode()[1:-1]


def _noted(field: pa.Field, key: bytes) -> bytes | None:
    return (field.metadata or {}).get(key)


# -- from the topic to the table ------------------------------------------------------------------------------------


def retyped(field: pa.Field, seen: pa.DataType) -> pa.Field:
    """The column with the stored type for `seen`. Its name and its other notes stay."""
    kind, meaning = _stored_type(seen)
    notes = {**(field.metadata or {}), MEANING: meaning}
    return pa.field(field.name, kind, metadata={key: note for key, note in notes.items() if note is not None} or None)


def with_type(field: pa.Field, chosen: pa.DataType) -> pa.Field:
    """As `retyped`, but a decimal keeps the digits that a user has chosen."""
    found = retyped(field, chosen)
    return found.with_type(with_innermost(found.type, innermost(chosen))) if types.is_decimal(innermost(chosen)) else found


def with_fields(field: pa.Field, inner: list[pa.Field]) -> pa.Field:
    return field.with_type(with_innermost(field.type, pa.struct(inner)))


def with_source(field: pa.Field, source: str) -> pa.Field:
    """The source is in brackets, because deltalake rewrites metadata that looks like JSON."""
    return field if source == field.name else field.with_metadata({**(field.metadata or {}), NAME: f"<{source}>"})


def is_name_for(name: str, source: str) -> bool:
    """Whether Delta cannot tell the name of a column from that of a field."""
    return name.lower() == _FORBIDDEN.sub("_", source).lower()


def whole_field(name: str, form: Form) -> pa.Field:
    field = _new_field(name, name, form.type)
    return field.with_metadata({**(field.metadata or {}), DECODED: b"yes"}) if form.is_decoded else field


def _grown(fields: list[pa.Field], seen: pa.DataType, computed: Collection[str] | None = None) -> list[pa.Field]:
    """A field that was only null gets no column yet, because its type is unknown. `computed`: None inside a column."""
    is_top = computed is not None
    reserved = set() if computed is None else {DAY.name, *map(str.lower, computed)}
    found = {source_of(field): field for field in fields}
    for one in seen:
        if one.name in found:
            found[one.name] = _with_new_fields(found[one.name], one.type)
        elif one.type != NULL and len(found) < (TOP_FIELDS_MAX if is_top else FIELDS_MAX):
            name = _free_name(one.name, reserved | {field.name.lower() for field in found.values()}, is_top)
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
    return with_source(retyped(pa.field(name, NULL, metadata={INFERRED: b"yes"}), seen), source)


def _stored_type(seen: pa.DataType) -> tuple[pa.DataType, bytes | None]:
    """Also returns the meaning of a text, which may be inside lists and maps."""
    if types.is_struct(seen):
        fields = _grown([], seen)
        if fields:
            return pa.struct(fields), None
        seen = NO_FIELDS
    if types.is_map(seen):
        item, meaning = _stored_type(seen.item_type)
        is_signed = not types.is_unsigned_integer(seen.key_type)
        return (pa.map_(seen.key_type, item), meaning) if is_signed else _stored_type(JSON)
    if types.is_list(seen):
        item, meaning = _stored_type(seen.value_type)
        return pa.list_(pa.field("element", item)), meaning
    if seen in (NANOSECONDS, UUID):
        return pa.string(), None  # read as text, which also holds the years that 64 bits lack
    as_text = pa.time64("us") if types.is_time(seen) else seen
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
