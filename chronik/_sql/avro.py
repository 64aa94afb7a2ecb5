"""Compiles an Avro schema into an Arrow type, and a reader whose values fit it.

Dates and times stay numbers here. A union of several types is a struct with a field for each. A type inside itself is JSON from there on.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import pyarrow as pa

from chronik._formats import avro_reader, numbers
from chronik._formats.avro import AvroType
from chronik._formats.avro_reader import Read, converted
from chronik._formats.text_types import Meanings
from chronik._sql import connect_types
from chronik._sql.json_values import from_typed
from chronik._sql.types import DEPTH_MAX, DIGITS_MAX, JSON, NULL

EMPTY_ITEMS_MAX = 1000
"""Of an array whose items have no bytes. A query holds many records at once."""
TYPES_MAX = 50_000
_UNITS = {3: "ms", 6: "us", 9: "ns"}
_TIMES = {
    ("date", 0): pa.date32(),
    ("time", 3): pa.time32("ms"),
    ("time", 6): pa.time64("us"),
    ("time", 9): pa.time64("ns"),
    **{("timestamp", digits): pa.timestamp(unit, "UTC") for digits, unit in _UNITS.items()},
    **{("local-timestamp", digits): pa.timestamp(unit) for digits, unit in _UNITS.items()},
}
_SCALARS = {
    "null": NULL,
    "boolean": pa.bool_(),
    "int": pa.int32(),
    "long": pa.int64(),
    "float": pa.float32(),
    "double": pa.float64(),
    "bytes": pa.binary(),
    "fixed": pa.binary(),
    "string": pa.string(),
    "enum": pa.string(),
}


class Flat(NamedTuple):
    """A type that `flat_avro` can read. `kind`: a primitive type, or enum. `null_branch`: 0 or 1, if it is in a union with null."""

    kind: str
    symbols: tuple[str, ...] = ()
    null_branch: int | None = None


class Compiled(NamedTuple):
    """The column of a type, and its reader. `flat_fields`: of a record whose fields are all flat."""

    type: pa.DataType
    read: Read
    flat: Flat | None = None
    flat_fields: dict[str, Flat] | None = None


class AvroSchema:
    """The columns of an Avro schema, and the decoder that fills them. Raises ValueError or RecursionError.

    `unions`: the places that have a union of several types, such as "Order.payment", or "Order.items[]" for the items of an array or map.
    """

    def __init__(self, root: AvroType, unions: frozenset[str] = frozenset()) -> None:
        compiler = _Compiler(unions)
        self.type, self._read, _, self.flat = compiler.compile(root, ())
        self._root = root
        self.unions = frozenset(compiler.unions)

    def with_unions(self, unions: frozenset[str]) -> AvroSchema:
        """Reads a single type at these places as a branch, so that its values are where those of a version with the union are."""
        return self if unions <= self.unions else AvroSchema(self._root, unions)

    def meanings(self) -> Meanings | str | None:
        return _meanings(self._root, ())

    def type_names(self, bodies: Sequence[bytes]) -> list[str | None]:
        """The full name of each value's type. That of a union is the name of its branch."""
        if self._root.kind != "union":
            return [self._root.name] * len(bodies)
        read = avro_reader.enum_reader([one.name for one in self._root.inner])
        names: list[str | None] = []
        for body in bodies:
            try:
                names.append(read(body, 0)[0])
            except IndexError, ValueError:
                names.append(None)
        return names

    def decoder(self, wanted: Collection[str] | None) -> Callable[[bytes], Any]:
        """Avro has no way to skip a field without reading it."""
        return partial(avro_reader.decode, self._read)


class _Compiler:
    def __init__(self, unions: frozenset[str]) -> None:
        self.unions = set(unions)
        self._given_unions = unions
        self._records: dict[AvroType, Compiled] = {}
        self._sizes: dict[AvroType, int] = {}
        self._types = 0  # with those of a record at each use, because Arrow spells them out

    def compile(self, avro: AvroType, around: tuple[AvroType, ...], place: str = "") -> Compiled:
        """`around`: the records that contain this type. `place`: see `AvroSchema`; the whole value has none."""
        self._types += 1 + self._sizes.get(avro, 0)
        if self._types > TYPES_MAX:
            raise ValueError(f"it has more than {TYPES_MAX} fields")
        match avro.kind:
            case "union":
                return self._union(avro, around, place)
            case "record" if avro in around:
                return _as_json(lambda data, at: self._records[avro].read(data, at))
            case "record":
                return self._records.get(avro) or self._record(avro, around)
            case "array":
                item = self._compile_at(f"{place}[]", avro.inner[0], around)
                return Compiled(pa.list_(item.type), avro_reader.array_reader(item.read, EMPTY_ITEMS_MAX))
            case "map":
                item = self._compile_at(f"{place}[]", avro.inner[0], around)
                return Compiled(pa.map_(pa.string(), item.type), avro_reader.map_reader(item.read))
        return _scalar(avro)

    def _compile_at(self, place: str, avro: AvroType, around: tuple[AvroType, ...]) -> Compiled:
        compiled = self.compile(avro, around, place)
        if place not in self._given_unions or avro.kind in ("union", "null"):
            return compiled
        name = _short_name(avro)
        return Compiled(pa.struct({name: compiled.type}), _in_field(name, compiled.read))

    def _record(self, avro: AvroType, around: tuple[AvroType, ...]) -> Compiled:
        before = self._types
        fields = {name: self._compile_at(f"{_short_name(avro)}.{name}", one, (*around, avro)) for name, one in avro.fields.items()}
        flat = {name: one.flat for name, one in fields.items() if one.flat is not None}
        kind = pa.struct({name: one.type for name, one in fields.items()})
        read = avro_reader.record_reader([(name, one.read) for name, one in fields.items()])
        compiled = Compiled(kind, read, flat_fields=flat if len(flat) == len(fields) else None)
        self._records[avro] = _as_json(read) if len(around) > DEPTH_MAX else compiled
        self._sizes[avro] = self._types - before
        return self._records[avro]

    def _union(self, avro: AvroType, around: tuple[AvroType, ...], place: str) -> Compiled:
        branches = [self.compile(one, around, place) for one in avro.inner]
        filled = {index: one for index, one in enumerate(branches) if one.type != NULL}
        if not filled or (len(filled) == 1 and place not in self._given_unions):
            index, only = next(iter(filled.items()), (0, _scalar(AvroType("null", "null"))))
            is_flat = len(branches) == 2 and only.flat is not None and only.flat.null_branch is None
            flat = only.flat._replace(null_branch=1 - index) if only.flat and is_flat else None
            return Compiled(only.type, avro_reader.union_reader([one.read for one in branches]), flat)
        if place:
            self.unions.add(place)
        names = branch_names(avro)
        reads = [_in_field(names[index], one.read) if index in filled else one.read for index, one in enumerate(branches)]
        return Compiled(pa.struct({names[index]: one.type for index, one in filled.items()}), avro_reader.union_reader(reads))


def branch_names(union: AvroType) -> dict[int, str]:
    """The names of the types without their namespaces; where that is ambiguous, with their index in the union."""
    names = {index: _short_name(one) for index, one in union.non_null_branches().items()}
    listed = list(names.values())
    return {index: name if listed.count(name) == 1 else f"{name}_{index}" for index, name in names.items()}


def _short_name(avro: AvroType) -> str:
    return avro.name.rpartition(".")[2]


def _scalar(avro: AvroType) -> Compiled:
    read = avro_reader.scalar_reader(avro)
    if avro.is_decimal and avro.precision <= numbers.DIGITS_MAX:
        read = converted(read, lambda data: numbers.decimal_of(data, avro.scale))
        return _as_json(read) if avro.scale > DIGITS_MAX else Compiled(pa.decimal128(min(avro.precision, DIGITS_MAX), avro.scale), read)
    flat = None if avro.kind in ("null", "fixed") else Flat(avro.kind, avro.symbols)
    avro = with_logical_time(avro)
    return Compiled(_TIMES.get((avro.logical, avro.scale), _SCALARS[avro.kind]), read, flat)


def with_logical_time(avro: AvroType) -> AvroType:
    """Debezium names its dates and times only in a property of Kafka Connect."""
    kind = connect_types.TIMES.get(avro.connect_name)
    if kind is None or avro.logical or avro.kind != ("int" if kind.bit_width == 32 else "long"):
        return avro
    logical, scale = next(name for name, one in _TIMES.items() if one == kind)
    return replace(avro, logical=logical, scale=scale)


def _meanings(avro: AvroType, around: tuple[AvroType, ...]) -> Meanings | str | None:
    """Of the types of Debezium that are no numbers. A schema that has compiled is small enough to be spelled out."""
    if avro.name == connect_types.VARIABLE_DECIMAL:
        return "decimal"
    if avro.kind == "record" and avro not in around:
        fields = {name: _meanings(one, (*around, avro)) for name, one in avro.fields.items()}
        return {name: one for name, one in fields.items() if one}
    inner = list(avro.non_null_branches().values())
    if avro.kind in ("array", "union") and len(inner) == 1:
        return _meanings(inner[0], around)
    return connect_types.MEANINGS.get(avro.connect_name)


def _in_field(name: str, read: Read) -> Read:
    return converted(read, lambda value: {name: value})


def _as_json(read: Read) -> Compiled:
    return Compiled(JSON, converted(read, from_typed))
