"""Converts between Avro data and JSON types.

This is Avro's JSON encoding, with the changes of a `JsonForm`. fastavro reads and writes the primitives. Its own walk has no limits: five bytes
can be an array of a billion nulls.
"""

from __future__ import annotations

import math
import re
import struct
from decimal import Context, Decimal, Inexact, InvalidOperation
from io import BytesIO
from typing import Any

from fastavro.io.binary_decoder import BinaryDecoder
from fastavro.io.binary_encoder import BinaryEncoder

from chronik._formats import exact_json
from gateway.registry.errors import DataError
from gateway.registry.formats.api import Budget
from gateway.registry.formats.avro_types import Names, Type, branches, name_of, resolve
from gateway.registry.formats.floats import exact_float, nearest_float, shortest_single
from gateway.registry.formats.json_form import JsonForm

VALUES_MAX = 2_000_000
DIGITS_MAX = 1000
LONG_DIGITS_MAX = 19
_NOT_FINITE = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}
_DECIMAL_TEXT = re.compile(r"-?[0-9]+(\.[0-9]+)?")
_Decoder: Any = BinaryDecoder
_Encoder: Any = BinaryEncoder


def decode(data: bytes, schema: Any, names: Names, form: JsonForm) -> Any:
    if schema == "bytes":  # serializers write these without their length
        return data.decode("latin-1")
    try:
        return _Reader(data, names, form).read_all(schema)
    except (EOFError, ValueError, TypeError, IndexError, ArithmeticError, struct.error) as error:
        raise DataError(f"it is not Avro of this schema ({str(error) or 'it ends too early'})") from None


def encode(value: Any, schema: Any, names: Names, form: JsonForm) -> bytes:
    writer = _Writer(names, form)
    writer.write(value, schema, "$", False)
    return bytes(value, "latin-1") if schema == "bytes" else writer.output.getvalue()


def is_default(value: Any, schema: Any, names: Names) -> bool:
    try:
        _Writer(names, JsonForm.READABLE).write(value, schema, "$", True)
    except (DataError, RecursionError):
        return False
    return True


def _is_decimal(schema: Type) -> bool:
    sizes = schema.get("precision"), schema.get("scale", 0), schema.get("size", 0)
    return str(schema.get("logicalType")) == "decimal" and all(isinstance(size, int) and 0 <= size <= DIGITS_MAX for size in sizes)


def _is_wrapped(choices: list[Type]) -> bool:
    return len([one for one in choices if one["type"] != "null"]) > 1


class _Reader:
    def __init__(self, data: bytes, names: Names, form: JsonForm) -> None:
        self._form = form
        self._data = data
        self._input = BytesIO(data)
        self._decoder = _Decoder(self._input)
        self._names = names
        self._budget = Budget(min(VALUES_MAX, 10_000 + 20 * len(data)))

    def read_all(self, schema: Any) -> Any:
        value = self.read(schema)
        if left := len(self._data) - self._input.tell():
            raise ValueError(f"{left} of its bytes are left over")
        if self._form is JsonForm.STANDARD and isinstance(schema, list) and value is not None:
            (value,) = value.values()  # Confluent's proxy sees only the value of a union that is the whole schema
        return value

    def read(self, schema: Any) -> Any:
        self._budget.spend()
        schema = resolve(schema, self._names)
        match schema["type"]:
            case "record":
                return {field["name"]: self.read(field["type"]) for field in schema["fields"]}
            case "union":
                choices = branches(schema, self._names)
                chosen = choices[self._size()]
                value = self.read(chosen)
                is_named = self._form is not JsonForm.READABLE or _is_wrapped(choices)
                return {name_of(chosen): value} if value is not None and is_named else value
            case "array":
                return [self.read(schema["items"]) for count in iter(self._block, 0) for _ in range(count)]
            case "map":
                return {self.read("string"): self.read(schema["values"]) for count in iter(self._block, 0) for _ in range(count)}
            case "enum":
                return schema["symbols"][self._size()]
            case "string":
                return self._decoder.read_fixed(self._size()).decode()
            case "bytes" | "fixed":
                data = self._decoder.read_fixed(schema["size"] if schema["type"] == "fixed" else self._size())
                if _is_decimal(schema) and self._form is not JsonForm.STANDARD:
                    return format(Decimal(f"{int.from_bytes(data, signed=True)}e-{schema.get('scale', 0)}"), "f")
                return data.decode("latin-1")
            case "int" | "long":
                whole = self._long()
                whole.to_bytes(4 if schema["type"] == "int" else 8, signed=True)  # checks the range
                return whole
            case "float" | "double":
                number = shortest_single(self._decoder.read_float()) if schema["type"] == "float" else self._decoder.read_double()
                return number if math.isfinite(number) else _NOT_FINITE[str(number)]
            case "boolean":
                return (False, True)[self._decoder.read_fixed(1)[0]]
        return None

    def _long(self) -> int:
        position = self._input.tell()
        if min(self._data[position : position + 10], default=0x80) >= 0x80:
            raise ValueError(f"there is no number at byte {position}")
        return int(self._decoder.read_long())

    def _size(self) -> int:
        size = self._long()
        if size < 0:
            raise ValueError("a size or index is negative")
        return size

    def _block(self) -> int:
        count = self._long()
        if count < 0:
            self._long()  # the bytes of the block
        return abs(count)


class _Writer:
    def __init__(self, names: Names, form: JsonForm) -> None:
        self._is_standard = form is JsonForm.STANDARD
        self.output = BytesIO()
        self._encoder = _Encoder(self.output)
        self._names = names
        self._budget = Budget(VALUES_MAX)

    def write(self, value: Any, schema: Any, path: str, default: bool) -> None:
        """`default`: the value is from a schema, where a decimal is given as bytes."""
        self._budget.spend()
        schema = resolve(schema, self._names)
        kind = schema["type"]
        if kind == "union":
            self._union(value, branches(schema, self._names), path, default)
        elif kind == "record" and isinstance(value, dict):
            self._record(value, schema, path, default)
        elif (kind, type(value)) in (("array", list), ("map", dict)):
            if value:
                self._encoder.write_long(len(value))
            for key, item in value.items() if kind == "map" else enumerate(value):
                if kind == "map":
                    self._encoder.write_utf8(key)
                self.write(item, schema["values" if kind == "map" else "items"], f"{path}[{key}]", default)
            self._encoder.write_long(0)
        elif kind in ("float", "double") and not default and isinstance(value, int | float | Decimal) and not isinstance(value, bool):
            self._scalar((nearest_float if self._is_standard else exact_float)(value, kind, path), schema, default)
        elif self._is_standard and kind in ("int", "long") and _is_whole(value):
            self.write(int(value), schema, path, default)
        else:
            if self._is_standard and not default and _is_decimal_as_text(value, schema):
                advice = "send its bytes as a text or its value as a number, or set rest_proxy_forms to 0.3.0"
                raise DataError(f'{path}: the bytes of the text "{value[:60]}" exceed the precision of the decimal; {advice}')
            try:
                self._scalar(value, schema, default)
            except (ValueError, TypeError, ArithmeticError):
                wanted = "decimal" if _is_decimal(schema) else name_of(schema)
                raise DataError(f"{path}: {exact_json.dumps(value, exact_json.COMPACT)[:60]} does not fit the type {wanted}") from None

    def _scalar(self, value: Any, schema: Type, default: bool) -> None:
        kind = schema["type"]
        if kind in ("int", "long") and type(value) is int:
            value.to_bytes(4 if kind == "int" else 8, signed=True)  # checks the range
            self._encoder.write_long(value)
        elif kind in ("float", "double") and (type(value) in (int, float) or value in _NOT_FINITE.values()):
            (self._encoder.write_float if kind == "float" else self._encoder.write_double)(float(value))
        elif kind == "boolean" and isinstance(value, bool):
            self._encoder.write_boolean(value)
        elif kind == "string" and isinstance(value, str):
            self._encoder.write_utf8(value)
        elif kind == "enum":
            self._encoder.write_long(schema["symbols"].index(value))
        elif kind in ("bytes", "fixed"):
            is_bytes = default or not _is_decimal(schema) or (self._is_standard and isinstance(value, str))
            data = bytes(value, "latin-1") if is_bytes else _decimal_bytes(value, schema)
            if kind == "fixed" and len(data) != schema["size"]:
                raise ValueError
            (self._encoder.write_fixed if kind == "fixed" else self._encoder.write_bytes)(data)
        elif kind != "null" or value is not None:
            raise ValueError

    def _record(self, value: dict[str, Any], schema: Type, path: str, default: bool) -> None:
        known = {field["name"] for field in schema["fields"]}
        unknown = value.keys() - known
        may_drop = default or (self._is_standard and known <= value.keys())  # beside a missing field, an unknown one is likely its misspelling
        if unknown and not may_drop:
            raise DataError(f"{path}.{min(unknown)}: {schema['name']} has no such field")
        for field in schema["fields"]:
            name = field["name"]
            if name not in value and "default" not in field:
                raise DataError(f"{path}.{name}: the field is missing, and has no default")
            self.write(value.get(name, field.get("default")), field["type"], f"{path}.{name}", default or name not in value)

    def _union(self, value: Any, choices: list[Type], path: str, default: bool) -> None:
        """Use the first branch that fits. The form that `_Reader` returns is tried first."""
        plain = [(index, value) for index, one in enumerate(choices) if (one["type"] == "null") == (value is None)]
        wrapped = []
        if isinstance(value, dict) and len(value) == 1 and not default:
            wrapped = [(index, value[name_of(one)]) for index, one in enumerate(choices) if name_of(one) in value]
        start = self.output.tell()
        reasons = []
        for index, inner in wrapped + plain if self._is_standard or _is_wrapped(choices) else plain + wrapped:
            try:
                self._encoder.write_long(index)
                self.write(inner, choices[index], path, default)
                return
            except DataError as error:
                reasons.append(str(error))
                self.output.truncate(self.output.seek(start))
        raise DataError("; ".join(reasons)[:500] or f"{path}: the union has no type for this value")


def _is_whole(value: Any) -> bool:
    """A number such as 1.0 or 1e3, of a size that `int` can convert at once."""
    return isinstance(value, Decimal) and value.is_finite() and value.adjusted() < LONG_DIGITS_MAX and value == value.to_integral_value()


def _is_decimal_as_text(value: Any, schema: Type) -> bool:
    """Whether a text can only be meant as digits, because its bytes are no decimal of this type."""
    if not (isinstance(value, str) and _is_decimal(schema) and _DECIMAL_TEXT.fullmatch(value)):
        return False
    return bool(int.from_bytes(value.encode()) >= 10 ** schema["precision"])


def _decimal_bytes(value: Any, schema: Type) -> bytes:
    exact = Context(prec=schema["precision"], traps=[Inexact, InvalidOperation])
    unscaled = int(exact.quantize(exact.scaleb(Decimal(str(value)), schema.get("scale", 0)), Decimal(1)))
    return unscaled.to_bytes(schema["size"] if schema["type"] == "fixed" else unscaled.bit_length() // 8 + 1, signed=True)
