"""The rules by which the `values` of a load become Protobuf. Nothing is rounded or dropped."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message_factory import GetMessageClass

from chronik._formats.errors import UnwritableError
from chronik._formats.numbers import json_float
from chronik._formats.protobuf import fields_of
from chronik._formats.protobuf_reader import ProtobufReader, key_text
from chronik._formats.protobuf_writer import ProtobufWriter
from chronik._sql.loading import values

_SCALARS: dict[int, Callable[[Any], Any]] = {
    FieldDescriptor.CPPTYPE_INT32: lambda value: values.as_integer(value, 32),
    FieldDescriptor.CPPTYPE_INT64: lambda value: values.as_integer(value, 64),
    FieldDescriptor.CPPTYPE_UINT32: lambda value: values.as_integer(value, 32, is_signed=False),
    FieldDescriptor.CPPTYPE_UINT64: lambda value: values.as_integer(value, 64, is_signed=False),
    FieldDescriptor.CPPTYPE_FLOAT: lambda value: json_float(values.as_float(value)),
    FieldDescriptor.CPPTYPE_DOUBLE: lambda value: json_float(values.as_double(value)),
    FieldDescriptor.CPPTYPE_BOOL: lambda value: values.of_kind(value, bool, "true or false"),
    FieldDescriptor.CPPTYPE_STRING: values.as_text,
    FieldDescriptor.CPPTYPE_ENUM: lambda value: value if isinstance(value, str) else values.as_integer(value, 32),
}


class ProtobufRowWriter(ProtobufWriter):
    """Writes the rows of a load. It takes the well-known types as a query returns them."""

    missing_text = "the schema requires this column"

    def scalar(self, field: Any, value: Any) -> Any:
        return b64encode(values.as_bytes(value)).decode() if field.type == field.TYPE_BYTES else _SCALARS[field.cpp_type](value)

    def double(self, value: Any) -> float:
        return values.as_double(value)

    def key(self, field: Any, key: Any) -> str:
        return values.as_text(key) if field is None else key_text(self.scalar(field, key))

    def misfit(self, value: Any, wanted: str) -> Any:
        values.refuse(value, wanted)

    def message(self, descriptor: Any, value: Any) -> Any:
        match descriptor.full_name:
            case "google.protobuf.Timestamp":
                seconds, nanoseconds = divmod(values.as_moment(value, 9, is_zoned=True), 10**9)
                return f"{(datetime(1970, 1, 1) + timedelta(seconds=seconds)).isoformat()}.{nanoseconds:09}Z"
            case "confluent.type.Decimal":
                return _decimal(values.as_number(value))
            case "google.protobuf.Duration" if isinstance(value, dict):
                parts = self.fields(descriptor, value)
                return f"{parts.get('seconds', 0) + Decimal(parts.get('nanos', 0)).scaleb(-9):f}s"
            case "google.protobuf.Any" | "google.protobuf.FieldMask" if isinstance(value, dict):
                return _from_fields(descriptor, value)
        return super().message(descriptor, value)

    def fields(self, descriptor: Any, value: dict[str, Any]) -> dict[str, Any]:
        given = {name: item for name, item in value.items() if item is not None}
        for name in given:
            if name not in descriptor.fields_by_name and name not in fields_of(descriptor):
                advice = "leave the column out, or register a version that has it"
                raise UnwritableError(f"message {descriptor.full_name} has no such field; {advice}", name)
        return super().fields(descriptor, given)


def _from_fields(descriptor: Any, value: dict[str, Any]) -> Any:
    try:
        return ProtobufReader().read(GetMessageClass(descriptor)(**value))
    except TypeError, ValueError:
        return values.refuse(value, f"a valid {descriptor.full_name}")


def _decimal(number: Decimal) -> dict[str, Any]:
    scale = max(0, -int(number.as_tuple().exponent))
    scaled = values.as_scaled(number, scale)
    data = scaled.to_bytes(scaled.bit_length() // 8 + 1, signed=True)
    return {"value": b64encode(data).decode(), "precision": len(str(abs(scaled))), "scale": scale}
