"""Writes `values` as a Protobuf message. The library's parser of JSON builds it, after each value was checked against its field."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.json_format import ParseDict, ParseError
from google.protobuf.message_factory import GetMessageClass

from chronik._sql.loading import values
from chronik._sql.loading.json_text import UnwritableError
from chronik._sql.protobuf import is_repeated

_SCALARS: dict[int, Callable[[Any], Any]] = {
    FieldDescriptor.CPPTYPE_INT32: lambda value: values.as_integer(value, 32),
    FieldDescriptor.CPPTYPE_INT64: lambda value: values.as_integer(value, 64),
    FieldDescriptor.CPPTYPE_UINT32: lambda value: values.as_integer(value, 32, is_signed=False),
    FieldDescriptor.CPPTYPE_UINT64: lambda value: values.as_integer(value, 64, is_signed=False),
    FieldDescriptor.CPPTYPE_FLOAT: lambda value: _spelled(values.as_float(value)),
    FieldDescriptor.CPPTYPE_DOUBLE: lambda value: _spelled(values.as_double(value)),
    FieldDescriptor.CPPTYPE_BOOL: lambda value: values.of_kind(value, bool, "true or false"),
    FieldDescriptor.CPPTYPE_STRING: values.as_text,
    FieldDescriptor.CPPTYPE_ENUM: lambda value: value if isinstance(value, str) else values.as_integer(value, 32),
}
_NOT_FINITE = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}


def protobuf_writer(descriptor: Any) -> Callable[[Any], bytes]:
    """The function raises UnwritableError."""
    message_class = GetMessageClass(descriptor)

    def write(value: Any) -> bytes:
        try:
            message: Any = ParseDict(_message(descriptor, value), message_class(), descriptor_pool=descriptor.file.pool)
        except ParseError as error:
            raise UnwritableError(str(error)) from None
        for name in message.FindInitializationErrors():
            raise UnwritableError("the schema requires this column", name)
        return bytes(message.SerializeToString())

    return write


def _message(descriptor: Any, value: Any) -> Any:
    name = descriptor.full_name
    if descriptor.file.name == "google/protobuf/wrappers.proto":
        return _item(descriptor.fields[0], value)
    if descriptor.file.name == "google/protobuf/struct.proto":
        return _dynamic(value)
    if name == "google.protobuf.Timestamp":
        seconds, nanoseconds = divmod(values.as_moment(value, 9, is_zoned=True), 10**9)
        return f"{(datetime(1970, 1, 1) + timedelta(seconds=seconds)).isoformat()}.{nanoseconds:09}Z"
    if name == "confluent.type.Decimal":
        return _decimal(values.as_number(value))
    if name == "google.protobuf.Duration" and isinstance(value, dict):
        return f"{Decimal(value.get('seconds') or 0) + Decimal(value.get('nanos') or 0).scaleb(-9):f}s"
    found = {}
    for key, item in values.of_kind(value, dict, "a message").items():
        if item is None:
            continue
        if key not in descriptor.fields_by_name:
            raise UnwritableError(f"message {name} has no such field; leave the column out, or register a version that has it", key)
        try:
            found[key] = _field(descriptor.fields_by_name[key], item)
        except UnwritableError as error:
            raise error.inside(key) from None
    return found


def _field(field: Any, value: Any) -> Any:
    if field.message_type and field.message_type.GetOptions().map_entry:
        key_field, item_field = field.message_type.fields
        items = values.of_kind(value, dict, "a map").items()
        return {_key_text(_item(key_field, key)): _item(item_field, item) for key, item in items}
    return [_item(field, one) for one in values.of_kind(value, list, "a list")] if is_repeated(field) else _item(field, value)


def _item(field: Any, value: Any) -> Any:
    if field.message_type:
        return _message(field.message_type, value)
    return b64encode(values.as_bytes(value)).decode() if field.type == field.TYPE_BYTES else _SCALARS[field.cpp_type](value)


def _key_text(key: object) -> str:
    return str(key).lower() if isinstance(key, bool) else str(key)


def _spelled(number: float) -> float | str:
    return _NOT_FINITE.get(repr(number), number)


def _dynamic(value: Any) -> Any:
    """A Struct has only doubles."""
    if isinstance(value, dict):
        return {values.as_text(key): _dynamic(item) for key, item in value.items()}
    if isinstance(value, list):
        return list(map(_dynamic, value))
    return value if value is None or isinstance(value, str | bool) else values.as_double(value)


def _decimal(number: Decimal) -> dict[str, Any]:
    scale = max(0, -int(number.as_tuple().exponent))
    scaled = values.as_scaled(number, scale)
    data = scaled.to_bytes(scaled.bit_length() // 8 + 1, signed=True)
    return {"value": b64encode(data).decode(), "precision": len(str(abs(scaled))), "scale": scale}
