"""Columns that someone else has fixed: the types with which they are read, and the way from those to the given names and layouts."""

from __future__ import annotations

from dataclasses import replace

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from chronik._sql.columns import column_names
from chronik._sql.errors import SqlError
from chronik._sql.inference import Form
from chronik._sql.texts import uuid_texts
from chronik._sql.types import JSON, NULL, UUID, sql_names

_PLAIN = (JSON, UUID, pa.float32(), pa.float64(), pa.bool_(), pa.date32())


def is_text(kind: pa.DataType) -> bool:
    return bool(types.is_string(kind) or types.is_large_string(kind) or types.is_string_view(kind))


def is_bytes(kind: pa.DataType) -> bool:
    return bool(types.is_binary(kind) or types.is_large_binary(kind) or types.is_binary_view(kind) or types.is_fixed_size_binary(kind))


def is_list(kind: pa.DataType) -> bool:
    return bool(types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind))


def key_form(schema: pa.Schema, inferred: Form) -> Form:
    return _whole_form(schema.field("_key"), inferred) if "_key" in schema.names else inferred


def value_form(content: list[pa.Field], inferred: Form) -> Form:
    """`content`: the columns for the value, which are `_value` or its fields."""
    inferred = replace(inferred, has_schemas=True)  # so that the columns for these can be asked for
    if not content:
        return inferred
    if all(field.name != "_value" for field in content):
        return replace(inferred, type=_reading_type(pa.struct(content), inferred.type, ""), is_decoded=True)
    if len(content) > 1:
        raise SqlError("query", "the schema has _value and columns for its fields; keep one of the two")
    return _whole_form(content[0], inferred)


def _whole_form(field: pa.Field, inferred: Form) -> Form:
    """Text and bytes are the data as it is, unless a schema says that it has such a type."""
    kind = _reading_type(field.type, inferred.type, field.name)
    plain = (pa.string(), pa.binary())
    return replace(inferred, type=kind, is_decoded=kind not in plain or (inferred.is_decoded and inferred.type in plain))


def _reading_type(kind: pa.DataType, inferred: pa.DataType, path: str) -> pa.DataType:
    """`kind` in the layout that `arrays.convert` makes, and with the names that its fields have in the data."""
    if types.is_struct(kind):
        known = {field.name: field.type for field in inferred} if types.is_struct(inferred) else {}
        names = sql_names(list(known)) if path else column_names(list(known))
        renamed = {name: source for name, source in zip(names, known, strict=True) if name not in known}
        sources = [renamed.get(field.name, field.name) for field in kind]
        if not sources or len(set(sources)) < len(sources):
            raise SqlError("query", f"the schema needs fields with different names{' in ' + path if path else ''}")
        inner = [_reading_type(field.type, known.get(source, NULL), field.name) for field, source in zip(kind, sources, strict=True)]
        return pa.struct(dict(zip(sources, inner, strict=True)))
    if types.is_map(kind):
        item = inferred.item_type if types.is_map(inferred) else NULL
        return pa.map_(_reading_type(kind.key_type, NULL, path), _reading_type(kind.item_type, item, path))
    if types.is_list(kind) or types.is_large_list(kind):
        return pa.list_(_reading_type(kind.value_type, inferred.value_type if types.is_list(inferred) else NULL, path))
    if is_text(kind):
        return pa.string()
    if is_bytes(kind) and not types.is_fixed_size_binary(kind):
        return pa.binary()
    if types.is_timestamp(kind) and kind.unit != "s":
        return pa.timestamp(kind.unit, kind.tz and "UTC")
    is_time = types.is_time(kind) and kind.unit != "s"
    if is_time or types.is_integer(kind) or types.is_decimal128(kind) or kind in _PLAIN:
        return kind
    raise SqlError("query", f"the schema gives {path} the type {kind}, which no column of a topic can have; see `reader.schema` for one that fits")


def fitted(array: pa.Array, kind: pa.DataType) -> pa.Array:
    """`array` with the type `kind`. Fields of structs are matched by their place, where a cast would use their names. Raises ArrowException."""
    if array.type == kind:
        return array
    if array.type == UUID and is_text(kind):
        return fitted(uuid_texts(array), kind)
    if array.type == pa.struct([]) and is_text(kind):
        return pc.if_else(array.is_valid(), pa.scalar("{}", kind), None)
    if isinstance(array, pa.ExtensionArray):
        return fitted(array.storage, kind)
    if isinstance(kind, pa.BaseExtensionType):
        return pa.ExtensionArray.from_storage(kind, fitted(array, kind.storage_type))
    if types.is_dictionary(array.type):
        return fitted(array.dictionary, kind).take(array.indices)
    if not types.is_nested(kind):
        return array.cast(kind)
    mask = array.is_null() if array.null_count else None
    if types.is_struct(kind):
        return pa.StructArray.from_arrays([fitted(array.field(index), one.type) for index, one in enumerate(kind)], fields=list(kind), mask=mask)
    if types.is_fixed_size_list(array.type):
        return fitted(array.cast(pa.list_(array.type.value_type)), kind)
    offsets, items = parts_of(array)
    if types.is_map(kind):
        return pa.MapArray.from_arrays(offsets, fitted(items.field(0), kind.key_type), fitted(items.field(1), kind.item_type), kind, mask=mask)
    maker = pa.LargeListArray if types.is_large_list(kind) else pa.ListArray
    return maker.from_arrays(offsets, fitted(items, kind.value_type), kind, mask=mask)


def parts_of(lists: pa.Array) -> tuple[pa.Array, pa.Array]:
    """The offsets from 0 and the items of lists or maps, which may be a slice."""
    offsets = lists.offsets
    start = offsets[0].as_py()
    return pc.subtract(offsets, offsets[0]), lists.values[start : offsets[-1].as_py()]
