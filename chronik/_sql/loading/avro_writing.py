"""Compiles an Avro schema into a function that writes `values`. Source: the Avro specification, 1.12.

fastavro is not used: it cuts fractions of times and floats, drops unknown fields, and takes a time without a zone for local time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from struct import pack
from typing import Any

from chronik._kafka.records.builder import varint
from chronik._sql.avro import branch_names
from chronik._sql.loading import values
from chronik._sql.loading.json_text import UnwritableError

Write = Callable[[Any], bytes]
"""Raises UnwritableError."""
_DIGITS = {"millis": 3, "micros": 6, "nanos": 9}
_NATURAL = {bool: {"boolean"}, int: {"int", "long"}, float: {"double", "float"}, str: {"string"}, bytes: {"bytes"}}
"""A union tries the branches of a value's own kind first."""


def _sized(data: bytes) -> bytes:
    return varint(len(data)) + data


_PRIMITIVES: dict[str, Write] = {
    "null": lambda value: b"" if value is None else values.refuse(value, "null"),
    "boolean": lambda value: bytes([values.of_kind(value, bool, "true or false")]),
    "int": lambda value: varint(values.as_integer(value, 32)),
    "long": lambda value: varint(values.as_integer(value, 64)),
    "float": lambda value: pack("<f", values.as_float(value)),
    "double": lambda value: pack("<d", values.as_double(value)),
    "bytes": lambda value: _sized(values.as_bytes(value)),
    "string": lambda value: _sized(values.as_text(value).encode()),
}


def avro_writer(document: Any, references: Iterable[Any]) -> Write:
    """The schema must be valid. `references`: each after those that it needs."""
    if document in ("bytes", {"type": "bytes"}):  # serializers write these without their length
        return values.as_bytes
    compiler = _Compiler()
    for other in references:
        compiler.compile(other, "")
    return compiler.compile(document, "")


class _Compiler:
    def __init__(self) -> None:
        self._named: dict[str, Write] = {}

    def compile(self, schema: Any, namespace: str) -> Write:
        if isinstance(schema, list):
            return _union(schema, [self.compile(one, namespace) for one in schema])
        if isinstance(schema, str):
            name = f"{namespace}.{schema}" if f"{namespace}.{schema}" in self._named else schema
            return _PRIMITIVES.get(schema) or (lambda value: self._named[name](value))
        kind = schema["type"]
        if kind in ("record", "error", "enum", "fixed"):
            return self._define(schema, namespace)
        if kind == "array":
            return _array(self.compile(schema["items"], namespace))
        if kind == "map":
            return _map(self.compile(schema["values"], namespace))
        if kind == "bytes" and schema.get("logicalType") == "decimal":
            return lambda value: _sized(_decimal(value, schema))
        return _with_times(self.compile(kind, namespace), f"{kind} {schema.get('logicalType')}")

    def _define(self, schema: dict[str, Any], namespace: str) -> Write:
        name = schema["name"]
        if "." not in name:
            name = f"{schema.get('namespace', namespace) or ''}.{name}".lstrip(".")
        self._named[name] = _PRIMITIVES["null"]  # its fields may name it
        if schema["type"] == "enum":
            self._named[name] = _enum(schema["symbols"])
        elif schema["type"] == "fixed":
            self._named[name] = _fixed(schema)
        else:
            self._named[name] = _record(schema["fields"], [self.compile(one["type"], name.rpartition(".")[0]) for one in schema["fields"]])
        return self._named[name]


def _record(fields: list[dict[str, Any]], writes: list[Write]) -> Write:
    """A field without a column gets its default."""
    names = {field["name"] for field in fields}
    defaults = [_default(field) for field in fields]

    def write(value: Any) -> bytes:
        row = values.of_kind(value, dict, "a record")
        for name in row.keys() - names:
            if row[name] is not None:
                raise UnwritableError("the schema has no such field; leave the column out, or register a version that has it", name)
        parts = []
        for field, default, write_field in zip(fields, defaults, writes, strict=True):
            name = field["name"]
            try:
                parts.append(write_field(row.get(name, default)))
            except UnwritableError as error:
                raise (error.inside(name) if name in row else UnwritableError("the schema requires this column", name)) from None
        return b"".join(parts)

    return write


def _default(field: dict[str, Any]) -> Any:
    """A schema writes bytes as the first 256 characters."""
    default = field.get("default")
    kind = field["type"][0] if isinstance(field["type"], list) and field["type"] else field["type"]
    described = kind if isinstance(kind, dict) else {"type": kind}
    if not isinstance(default, str) or described["type"] not in ("bytes", "fixed"):
        return default
    data = default.encode("latin-1")
    is_decimal = described.get("logicalType") == "decimal"
    return values.exact_json(f"{int.from_bytes(data, signed=True)}e-{described.get('scale', 0)}") if is_decimal else data


def _union(schemas: list[Any], writes: list[Write]) -> Write:
    """A value may name its branch, as the rows of a query do: a struct with one field that is not null."""
    filled = {index: one for index, one in enumerate(schemas) if one != "null"}
    by_name = {name: index for index, name in branch_names(filled).items()} if len(filled) > 1 else {}
    orders = {kind: sorted(filled, key=lambda index: str(filled[index]) not in natural) for kind, natural in _NATURAL.items()}

    def write(value: Any) -> bytes:
        if value is None and "null" in schemas:
            return varint(schemas.index("null"))
        if isinstance(value, dict) and value.keys() <= by_name.keys():
            given = [name for name in value if value[name] is not None]
            if len(given) == 1:
                return varint(by_name[given[0]]) + writes[by_name[given[0]]](value[given[0]])
        for index in orders.get(type(value), filled):
            try:
                return varint(index) + writes[index](value)
            except UnwritableError:
                if len(filled) == 1:
                    raise
        return values.refuse(value, f"one of the types {', '.join(by_name) or 'null'}")

    return write


def _array(write_item: Write) -> Write:
    return lambda value: _block([write_item(one) for one in values.of_kind(value, list, "a list")])


def _map(write_item: Write) -> Write:
    write_key = _PRIMITIVES["string"]
    return lambda value: _block([write_key(key) + write_item(one) for key, one in values.of_kind(value, dict, "a map").items()])


def _block(items: list[bytes]) -> bytes:
    return b"".join([varint(len(items)), *items, b"\0"]) if items else b"\0"


def _enum(symbols: list[str]) -> Write:
    return lambda value: varint(symbols.index(value)) if value in symbols else values.refuse(value, f"one of {', '.join(symbols)}")


def _fixed(schema: dict[str, Any]) -> Write:
    size = schema["size"]
    if schema.get("logicalType") == "decimal":
        return lambda value: _decimal(value, schema, size)
    return lambda value: data if len(data := values.as_bytes(value)) == size else values.refuse(value, f"{size} bytes long")


def _decimal(value: Any, schema: dict[str, Any], size: int | None = None) -> bytes:
    scaled = values.as_scaled(value, schema.get("scale", 0))
    needed = (scaled + (scaled < 0)).bit_length() // 8 + 1
    if abs(scaled) >= 10 ** schema["precision"] or needed > (size or needed):
        values.refuse(value, f"a decimal of {schema['precision']} digits")
    return scaled.to_bytes(size or needed, signed=True)


def _with_times(write_plain: Write, types: str) -> Write:
    """`types`: the primitive and the logical one. An integer is taken as the number in the data."""
    name, _, unit = types.rpartition("-")
    digits = _DIGITS.get(unit, 0)
    count: Callable[[Any], int]
    if types == "int date":
        count = values.as_days
    elif types in ("int time-millis", "long time-micros"):
        count = lambda value: values.as_time_of_day(value, digits)  # noqa: E731
    elif digits and name in ("long timestamp", "long local-timestamp"):
        count = lambda value: values.as_moment(value, digits, is_zoned=name == "long timestamp")  # noqa: E731
    else:
        return write_plain
    return lambda value: write_plain(value if type(value) is int else count(value))
