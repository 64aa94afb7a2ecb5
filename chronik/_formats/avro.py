"""Parses an Avro schema into the types from which readers and writers are compiled. Source: the Avro specification, 1.12."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

PRIMITIVES = frozenset({"null", "boolean", "int", "long", "float", "double", "bytes", "string"})
NAMED = frozenset({"record", "error", "enum", "fixed"})
_UNITS = {"millis": 3, "micros": 6, "nanos": 9}
_LOGICAL = {
    "string uuid": ("uuid", 0),
    "fixed duration": ("duration", 0),
    "int date": ("date", 0),
    "int time-millis": ("time", 3),
    "long time-micros": ("time", 6),
    **{f"long {name}-{unit}": (name, digits) for name in ("timestamp", "local-timestamp") for unit, digits in _UNITS.items()},
}


@dataclass(eq=False, repr=False, slots=True)
class AvroType:
    """One type of a schema. All uses of a named type are the same object, so a record can contain itself."""

    kind: str
    name: str
    """The full name, or else the kind."""
    inner: list[AvroType] = field(default_factory=list)
    """The branches of a union, or the one type in an array or map."""
    fields: dict[str, AvroType] = field(default_factory=dict)
    defaults: dict[str, Any] = field(default_factory=dict)
    symbols: tuple[str, ...] = ()
    size: int = 0
    logical: str = ""
    """decimal, uuid, duration, date, time, timestamp or local-timestamp."""
    connect_name: str = ""
    """What Kafka Connect or Debezium calls the type."""
    precision: int = 0
    scale: int = 0
    """The digits after the point, of a decimal or of the seconds of a time."""
    definition: dict[str, Any] = field(default_factory=dict)
    """The JSON of a named type."""
    is_bare: bool = False
    """The whole schema is "bytes", which serializers write without a length."""

    @property
    def is_decimal(self) -> bool:
        """Readers ignore an invalid logical type, as the specification demands."""
        return self.logical == "decimal" and self.precision > 0 and 0 <= self.scale <= self.precision

    def non_null_branches(self) -> dict[int, AvroType]:
        return {index: one for index, one in enumerate(self.inner) if one.kind != "null"}


def parse_avro(document: Any, references: Iterable[Any] = (), named: dict[str, AvroType] | None = None) -> AvroType:
    """Return the type of a schema. Raises ValueError.

    `references` define types for it, each after those that it needs. `named` has further types, and gets the new ones.
    """
    named = {} if named is None else named
    try:
        for other in references:
            _parse(other, "", named)
        root = _parse(document, "", named)
    except (LookupError, TypeError, AttributeError, RecursionError) as error:
        raise ValueError(f"it is not an Avro schema ({error!r})") from None
    root.is_bare = document in ("bytes", {"type": "bytes"})
    return root


def _parse(schema: Any, namespace: str, named: dict[str, AvroType]) -> AvroType:
    if isinstance(schema, list):
        return AvroType("union", "union", [_parse(one, namespace, named) for one in schema])
    if isinstance(schema, str):
        if schema in PRIMITIVES:
            return AvroType(schema, schema)
        return named.get(full_name(schema, namespace)) or named[schema]
    kind = schema["type"]
    if kind in ("array", "map"):
        return AvroType(kind, kind, [_parse(schema["items" if kind == "array" else "values"], namespace, named)])
    if not isinstance(kind, str) or kind not in NAMED | PRIMITIVES:
        return _parse(kind, namespace, named)
    found = _define(schema, namespace, named) if kind in NAMED else AvroType(kind, kind)
    _set_logical_type(found, schema)
    return found


def _define(schema: dict[str, Any], namespace: str, named: dict[str, AvroType]) -> AvroType:
    name = full_name(schema["name"], schema.get("namespace", namespace))
    found = AvroType("record" if schema["type"] == "error" else schema["type"], name, definition=schema)
    named[name] = found
    if found.kind == "enum":
        found.symbols = tuple(schema["symbols"])
    elif found.kind == "fixed":
        found.size = int(schema["size"])
        if found.size < 0:
            raise ValueError("the size of a fixed is negative")
    else:
        found.fields = {one["name"]: _parse(one["type"], name.rpartition(".")[0], named) for one in schema["fields"]}
        found.defaults = {one["name"]: one["default"] for one in schema["fields"] if "default" in one}
    return found


def _set_logical_type(found: AvroType, schema: dict[str, Any]) -> None:
    types = f"{found.kind} {schema.get('logicalType')}"
    found.connect_name = str(schema.get("connect.name", ""))
    precision = schema.get("precision")
    scale = schema.get("scale", 0)
    if types in _LOGICAL:
        found.logical, found.scale = _LOGICAL[types]
    elif types in ("bytes decimal", "fixed decimal") and isinstance(precision, int) and isinstance(scale, int):
        found.logical = "decimal"
        found.precision = precision
        found.scale = scale


def full_name(name: str, namespace: str | None) -> str:
    return f"{namespace}.{name}" if namespace and "." not in name else name
