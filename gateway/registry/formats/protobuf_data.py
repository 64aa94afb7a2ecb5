"""Converts between Protobuf messages and JSON types. This is the library's mapping. Only the form STANDARD rounds or hides anything."""

from __future__ import annotations

from base64 import b64encode
from decimal import Decimal, InvalidOperation
from typing import Any

from google.protobuf import json_format
from google.protobuf.message import Message

from chronik._formats import exact_json
from gateway.registry.errors import DataError
from gateway.registry.formats.floats import exact_float, nearest_float
from gateway.registry.formats.json_form import JsonForm

INTEGER_DIGITS_MAX = 20
_STRUCT, _WRAPPERS, _ANY = (f"google/protobuf/{name}.proto" for name in ("struct", "wrappers", "any"))


class _Printer(json_format._Printer):  # type: ignore[name-defined,misc]
    """The library has no public way to show an Any whose type is unknown."""

    def _AnyMessageToJsonObject(self, message: Any) -> Any:
        if message.type_url and _packed_type(message.type_url, self.descriptor_pool) is None:
            return {"@type": message.type_url, "@base64": b64encode(message.value).decode()}
        return super()._AnyMessageToJsonObject(message)


def to_json(message: Any, pool: Any, form: JsonForm) -> Any:
    """Changes `message`. The readable forms report the size of the fields that the schema lacks."""
    if form is JsonForm.STANDARD:
        _set_defaults(message)
        return _Printer(always_print_fields_with_no_presence=True, descriptor_pool=pool)._MessageToJsonObject(message)
    size_bytes = len(message.SerializePartialToString())
    message.DiscardUnknownFields()
    unknown_bytes = size_bytes - len(message.SerializePartialToString())
    value = _Printer(always_print_fields_with_no_presence=True, preserving_proto_field_name=True, descriptor_pool=pool)._MessageToJsonObject(message)
    return value | {"@unknown_bytes": unknown_bytes} if unknown_bytes else value


def _set_defaults(message: Any) -> None:
    """Java's printer also shows the defaults of proto2's optional fields."""
    for field in message.DESCRIPTOR.fields:
        is_plain = field.has_presence and not field.message_type and not field.containing_oneof
        if is_plain and not message.HasField(field.name):
            setattr(message, field.name, field.default_value)
    for field, value in message.ListFields():
        if not field.message_type:
            continue
        if field.message_type.GetOptions().map_entry:
            inner = value.values() if field.message_type.fields_by_name["value"].message_type else ()
        else:
            inner = [value] if isinstance(value, Message) else value
        for one in inner:
            _set_defaults(one)


def from_json(value: Any, message: Any, pool: Any, form: JsonForm) -> Any:
    return json_format.ParseDict(_message(value, message.DESCRIPTOR, "$", form), message, descriptor_pool=pool)


def _packed_type(url: str, pool: Any) -> Any:
    try:
        return pool.FindMessageTypeByName(url.rpartition("/")[2])
    except KeyError:
        return None


def _message(value: Any, kind: Any, path: str, form: JsonForm) -> Any:
    """`value` with each number as its field stores it. Other mistakes are left to the library."""
    if kind.file.name == _STRUCT:
        return _doubles(value, path, form)
    if kind.file.name == _WRAPPERS:
        return _item(value, kind.fields[0], path, form)
    if not isinstance(value, dict):
        return value
    if kind.file.name == _ANY and (kind := _packed_type(str(value.get("@type")), kind.file.pool)) is None:
        return value
    if kind.file.name in (_STRUCT, _WRAPPERS, _ANY):
        return value | {"value": _message(value.get("value"), kind, path, form)}
    fields = {name: field for field in kind.fields for name in (field.name, field.json_name)}
    fields |= {f"[{field.full_name}]": field for field in kind.file.pool.FindAllExtensions(kind)}
    return {name: _field(item, fields[name], f"{path}.{name}", form) if name in fields else item for name, item in value.items()}


def _field(value: Any, field: Any, path: str, form: JsonForm) -> Any:
    if isinstance(value, list):
        return [_item(item, field, f"{path}[{index}]", form) for index, item in enumerate(value)]
    if isinstance(value, dict) and field.message_type and field.message_type.GetOptions().map_entry:
        return {key: _item(item, field.message_type.fields_by_name["value"], f"{path}[{key}]", form) for key, item in value.items()}
    return _item(value, field, path, form)


def _item(value: Any, field: Any, path: str, form: JsonForm) -> Any:
    if field.message_type:
        return _message(value, field.message_type, path, form)
    if form is JsonForm.STANDARD:  # what Java's parser accepts besides
        if field.type == field.TYPE_STRING and isinstance(value, int | Decimal):
            return exact_json.dumps(value)
        if field.type == field.TYPE_BOOL and value in ("true", "false"):
            return value == "true"
    if value is None or field.cpp_type in (field.CPPTYPE_STRING, field.CPPTYPE_BOOL) or (field.enum_type and isinstance(value, str)):
        return value
    try:
        number = Decimal(str(value))
    except InvalidOperation:
        raise DataError(f"{path}: {str(value)[:60]} is not a number") from None
    if field.cpp_type in (field.CPPTYPE_FLOAT, field.CPPTYPE_DOUBLE):
        return _float(number, "float" if field.cpp_type == field.CPPTYPE_FLOAT else "double", path, form) if number.is_finite() else str(number)
    if not number.is_finite() or number.adjusted() >= INTEGER_DIGITS_MAX or number != number.to_integral_value():
        raise DataError(f"{path}: {str(value)[:60]} is not an integer of at most 64 bits")
    return int(number)


def _doubles(value: Any, path: str, form: JsonForm) -> Any:
    if isinstance(value, dict):
        return {name: _doubles(item, f"{path}.{name}", form) for name, item in value.items()}
    if isinstance(value, list):
        return [_doubles(item, f"{path}[{index}]", form) for index, item in enumerate(value)]
    return _float(value, "double", path, form) if isinstance(value, Decimal) or type(value) is int else value


def _float(value: float | Decimal, kind: str, path: str, form: JsonForm) -> float:
    return (nearest_float if form is JsonForm.STANDARD else exact_float)(value, kind, path)
