"""Compiles an Avro schema into an Arrow type and a function that reads its data. Source: the Avro specification, 1.12.

fastavro is not used: it ignores trailing bytes, lets five bytes be a billion nulls, and fails or rounds on times that `datetime` lacks.
Dates and times stay numbers here. A union of several types is a struct with a field for each. A type inside itself is JSON from there on.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from decimal import Decimal
from struct import Struct
from struct import error as StructError
from typing import Any, NamedTuple

import pyarrow as pa

from chronik._kafka.records.record_scan import unsigned
from chronik._sql.json_values import from_typed
from chronik._sql.types import DEPTH_MAX, DIGITS_MAX, JSON, NULL

Read = Callable[[bytes, int], tuple[Any, int]]
"""Returns the value at a position, and the position after it. That may be beyond the data, which the next read or `_decode` notices."""
EMPTY_ITEMS_MAX = 1000
"""Of an array whose items have no bytes."""
TYPES_MAX = 50_000
DECIMAL_BYTES_MAX = 500
_NAMED = ("record", "error", "enum", "fixed")
_FLOAT = Struct("<f").unpack_from
_DOUBLE = Struct("<d").unpack_from
_UNITS = {"millis": "ms", "micros": "us", "nanos": "ns"}
_TIMES = {
    ("int", "date"): pa.date32(),
    ("int", "time-millis"): pa.time32("ms"),
    ("long", "time-micros"): pa.time64("us"),
    **{("long", f"timestamp-{name}"): pa.timestamp(unit, "UTC") for name, unit in _UNITS.items()},
    **{("long", f"local-timestamp-{name}"): pa.timestamp(unit) for name, unit in _UNITS.items()},
}


class Flat(NamedTuple):
    """A type that `flat_avro` can read. `kind`: a primitive type, or enum. `null_branch`: 0 or 1, if it is in a union with null."""

    kind: str
    symbols: tuple[str, ...] = ()
    null_branch: int | None = None


class Compiled(NamedTuple):
    """`flat_fields`: of a record whose fields are all flat."""

    type: pa.DataType
    read: Read
    flat: Flat | None = None
    flat_fields: dict[str, Flat] | None = None


class AvroSchema:
    """`references`: the documents that define types for `document`, each after those that it needs. Raises ValueError.

    `unions`: the places that have a union of several types, such as "Order.payment", or "Order.items[]" for the items of an array or map.
    """

    def __init__(self, document: Any, references: Collection[Any], unions: frozenset[str] = frozenset()) -> None:
        compiler = _Compiler(unions)
        try:
            for other in references:
                compiler.compile(other, "", ())
            self.type, self._read, _, self.flat = compiler.compile(document, "", ())
        except (LookupError, TypeError, AttributeError, RecursionError) as error:
            raise ValueError(f"it is not an Avro schema ({error!r})") from None
        self._is_bytes = document in ("bytes", {"type": "bytes"})
        self._document = document
        self._references = references
        self.unions = frozenset(compiler.unions)

    def with_unions(self, unions: frozenset[str]) -> AvroSchema:
        """Reads a single type at these places as a branch, so that its values are where those of a version with the union are."""
        return self if unions <= self.unions else AvroSchema(self._document, self._references, unions)

    def type_names(self, bodies: Sequence[bytes]) -> list[str | None]:
        """The full name of each value's type. That of a union is the name of its branch."""
        if not isinstance(self._document, list):
            return [_full_name_of(self._document)] * len(bodies)
        read = _enum_reader([_full_name_of(one) for one in self._document])
        names: list[str | None] = []
        for body in bodies:
            try:
                names.append(read(body, 0)[0])
            except (IndexError, ValueError):
                names.append(None)
        return names

    def decoder(self, wanted: Collection[str] | None) -> Callable[[bytes], Any]:
        """Avro has no way to skip a field without reading it."""
        return self._decode

    def _decode(self, data: bytes) -> Any:
        """Raises ValueError."""
        if self._is_bytes:  # serializers write these without their length
            return data
        try:
            value, at = self._read(data, 0)
        except (IndexError, StructError):
            raise ValueError("it is not Avro of its schema") from None
        except RecursionError:
            raise ValueError("it is nested too deeply") from None
        if at != len(data):
            raise ValueError("it is not Avro of its schema: " + ("it ends too early" if at > len(data) else "bytes are left over"))
        return value


class _Compiler:
    def __init__(self, unions: frozenset[str]) -> None:
        self.unions = set(unions)
        self._given_unions = unions
        self._named: dict[str, Compiled] = {}
        self._sizes: dict[str, int] = {}
        self._types = 0  # with those of a named type at each use, because Arrow spells them out

    def compile(self, schema: Any, namespace: str, around: tuple[str, ...], place: str = "") -> Compiled:
        """`around`: the names of the records that contain this type. `place`: see `AvroSchema`; the whole value has none."""
        self._count(1)
        if isinstance(schema, list):
            return self._union(schema, namespace, around, place)
        if isinstance(schema, str):
            return _primitive(schema) if schema in _PRIMITIVES else self._use(self._full_name(schema, namespace, around), around)
        kind = schema["type"]
        if kind in _NAMED:
            return self._define(schema, namespace, around)
        if kind == "array":
            item = self._compile_at(f"{place}[]", schema["items"], namespace, around)
            return Compiled(pa.list_(item.type), _array_reader(item.read))
        if kind == "map":
            item = self._compile_at(f"{place}[]", schema["values"], namespace, around)
            return Compiled(pa.map_(pa.string(), item.type), _map_reader(item.read))
        if kind == "bytes":
            return _maybe_decimal(schema, _primitive("bytes"))
        plain = self.compile(kind, namespace, around)
        return plain._replace(type=_TIMES.get((str(kind), str(schema.get("logicalType"))), plain.type))

    def _compile_at(self, place: str, schema: Any, namespace: str, around: tuple[str, ...]) -> Compiled:
        compiled = self.compile(schema, namespace, around, place)
        if place not in self._given_unions or isinstance(schema, list) or compiled.type == NULL:
            return compiled
        name = branch_names({0: schema})[0]
        return Compiled(pa.struct({name: compiled.type}), _in_field(name, compiled.read))

    def _count(self, types: int) -> None:
        self._types += types
        if self._types > TYPES_MAX:
            raise ValueError(f"it has more than {TYPES_MAX} fields")

    def _full_name(self, name: str, namespace: str, around: tuple[str, ...]) -> str:
        qualified = f"{namespace}.{name}"
        return qualified if qualified in self._named or qualified in around else name

    def _use(self, name: str, around: tuple[str, ...]) -> Compiled:
        if name in around:
            return _as_json(lambda data, at: self._named[name].read(data, at))
        self._count(self._sizes[name])
        return self._named[name]

    def _define(self, schema: dict[str, Any], namespace: str, around: tuple[str, ...]) -> Compiled:
        name = schema["name"]
        if "." not in name:
            name = f"{schema.get('namespace', namespace) or ''}.{name}".lstrip(".")
        before = self._types
        if schema["type"] == "enum":
            compiled = Compiled(pa.string(), _enum_reader(list(schema["symbols"])), Flat("enum", tuple(schema["symbols"])))
        elif schema["type"] == "fixed":
            compiled = _maybe_decimal(schema, Compiled(pa.binary(), _fixed_reader(int(schema["size"]))))
        else:
            space, _, short = name.rpartition(".")
            fields = {one["name"]: self._compile_at(f"{short}.{one['name']}", one["type"], space, (*around, name)) for one in schema["fields"]}
            flat = {name: one.flat for name, one in fields.items() if one.flat is not None}
            kind = pa.struct({name: one.type for name, one in fields.items()})
            compiled = Compiled(kind, _record_reader(fields), flat_fields=flat if len(flat) == len(fields) else None)
        self._named[name] = _as_json(compiled.read) if len(around) > DEPTH_MAX else compiled
        self._sizes[name] = self._types - before
        return self._named[name]

    def _union(self, schemas: list[Any], namespace: str, around: tuple[str, ...], place: str) -> Compiled:
        branches = [self.compile(one, namespace, around, place) for one in schemas]
        filled = {index: one for index, one in enumerate(branches) if one.type != NULL}
        if not filled or (len(filled) == 1 and place not in self._given_unions):
            index, only = next(iter(filled.items()), (0, _primitive("null")))
            is_flat = len(branches) == 2 and only.flat is not None and only.flat.null_branch is None
            flat = only.flat._replace(null_branch=1 - index) if only.flat and is_flat else None
            return Compiled(only.type, _union_reader([one.read for one in branches]), flat)
        if place:
            self.unions.add(place)
        names = branch_names({index: schemas[index] for index in filled})
        reads = [_in_field(names[index], one.read) if index in filled else one.read for index, one in enumerate(branches)]
        return Compiled(pa.struct({names[index]: one.type for index, one in filled.items()}), _union_reader(reads))


def _primitive(kind: str) -> Compiled:
    return _PRIMITIVES[kind]._replace(flat=None if kind == "null" else Flat(kind))


def branch_names(schemas: dict[int, Any]) -> dict[int, str]:
    """The names of the types without their namespaces; where that is ambiguous, with their index in the union."""
    names = {index: _name_of(one).rpartition(".")[2] for index, one in schemas.items()}
    listed = list(names.values())
    return {index: name if listed.count(name) == 1 else f"{name}_{index}" for index, name in names.items()}


def _name_of(schema: Any) -> str:
    if isinstance(schema, str):
        return schema
    return str(schema["name"]) if schema["type"] in _NAMED else _name_of(schema["type"])


def _full_name_of(schema: Any) -> str:
    name = _name_of(schema)
    has_namespace = isinstance(schema, dict) and schema["type"] in _NAMED and schema.get("namespace") and "." not in name
    return f"{schema['namespace']}.{name}" if has_namespace else name


def _maybe_decimal(schema: dict[str, Any], plain: Compiled) -> Compiled:
    """An invalid logical type is ignored, as the specification demands."""
    precision = schema.get("precision")
    scale = schema.get("scale", 0)
    is_valid = isinstance(precision, int) and isinstance(scale, int) and 0 <= scale <= precision <= 2 * DECIMAL_BYTES_MAX and precision > 0
    if schema.get("logicalType") != "decimal" or not is_valid:
        return plain
    read_bytes = plain.read

    def read(data: bytes, at: int) -> tuple[Any, int]:
        digits, at = read_bytes(data, at)
        if len(digits) > DECIMAL_BYTES_MAX:
            raise ValueError(f"a decimal has {len(digits)} bytes")
        return Decimal(f"{int.from_bytes(digits, signed=True)}e-{scale}"), at

    if scale > DIGITS_MAX:
        return _as_json(read)
    return Compiled(pa.decimal128(min(int(schema["precision"]), DIGITS_MAX), scale), read)


def _as_json(inner: Read) -> Compiled:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        value, at = inner(data, at)
        return from_typed(value), at

    return Compiled(JSON, read)


# -- readers ------------------------------------------------------------------------------------------------------


def _long(data: bytes, at: int) -> tuple[int, int]:
    number = data[at]
    at += 1
    if number >= 128:
        byte = data[at]
        at += 1
        number += (byte - 1) << 7  # subtracting 1 removes the mark of the byte before
        shift = 14
        while byte >= 128:
            byte = data[at]
            at += 1
            number += (byte - 1) << shift
            shift += 7
            if shift > 70:
                raise ValueError("a number is too long")
    return ~(number >> 1) if number & 1 else number >> 1, at


def _size(data: bytes, at: int) -> tuple[int, int]:
    number, at = unsigned(data, at)
    if number & 1:
        raise ValueError("a size or index is negative")
    return number >> 1, at


def _bytes(data: bytes, at: int) -> tuple[bytes, int]:
    size, at = _size(data, at)
    return data[at : at + size], at + size


def _string(data: bytes, at: int) -> tuple[str, int]:
    number = data[at]
    if number & 129:
        size, start = _size(data, at)
        end = start + size
    else:
        start = at + 1
        end = start + (number >> 1)
    return data[start:end].decode(), end


_PRIMITIVES = {
    "null": Compiled(NULL, lambda _, at: (None, at)),
    "boolean": Compiled(pa.bool_(), lambda data, at: ((False, True)[data[at]], at + 1)),
    "int": Compiled(pa.int32(), _long),
    "long": Compiled(pa.int64(), _long),
    "float": Compiled(pa.float32(), lambda data, at: (_FLOAT(data, at)[0], at + 4)),
    "double": Compiled(pa.float64(), lambda data, at: (_DOUBLE(data, at)[0], at + 8)),
    "bytes": Compiled(pa.binary(), _bytes),
    "string": Compiled(pa.string(), _string),
}


def _fixed_reader(size: int) -> Read:
    if size < 0:
        raise ValueError("the size of a fixed is negative")
    return lambda data, at: (data[at : at + size], at + size)


def _enum_reader(symbols: list[str]) -> Read:
    def read(data: bytes, at: int) -> tuple[str, int]:
        if not data[at] & 129:
            return symbols[data[at] >> 1], at + 1
        index, at = _size(data, at)
        return symbols[index], at

    return read


def _union_reader(reads: list[Read]) -> Read:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        if not data[at] & 129:
            return reads[data[at] >> 1](data, at + 1)
        index, at = _size(data, at)
        return reads[index](data, at)

    return read


def _in_field(name: str, inner: Read) -> Read:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        value, at = inner(data, at)
        return {name: value}, at

    return read


def _record_reader(fields: dict[str, Compiled]) -> Read:
    reads = [(name, one.read) for name, one in fields.items()]

    def read(data: bytes, at: int) -> tuple[Any, int]:
        record = {}
        for name, read_field in reads:
            record[name], at = read_field(data, at)
        return record, at

    return read


def _array_reader(read_item: Read) -> Read:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        items: list[Any] = []
        start = at
        while True:
            count, at = _long(data, at)
            if not count:
                return items, at
            if count < 0:
                _, at = _long(data, at)  # the bytes of the block
            for _ in range(abs(count)):
                item, at = read_item(data, at)
                items.append(item)
                if len(items) > at - start + EMPTY_ITEMS_MAX or at > len(data):
                    raise ValueError("an array has more items than its bytes allow")

    return read


def _map_reader(read_item: Read) -> Read:
    def read_pair(data: bytes, at: int) -> tuple[Any, int]:
        name, at = _string(data, at)
        item, at = read_item(data, at)
        return (name, item), at

    read_pairs = _array_reader(read_pair)

    def read(data: bytes, at: int) -> tuple[Any, int]:
        pairs, at = read_pairs(data, at)
        return dict(pairs), at

    return read
