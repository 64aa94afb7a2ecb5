"""The writer of Avro data. It compiles a type into nested functions.

fastavro is not used: it cuts fractions of times and floats, drops unknown fields, and takes a time without a zone for local time.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Any, NoReturn

from chronik._formats import exact_json
from chronik._formats.avro import AvroType
from chronik._formats.errors import UnwritableError
from chronik._formats.numbers import NOT_FINITE
from chronik._kafka.records.builder import varint

Write = Callable[[Any], bytes]
"""Raises UnwritableError."""
Convert = Callable[[Any], Any]
Choose = Callable[[Any], list[tuple[int, Any]]]
"""Returns the branches to try for a value, in order: the index of each, and the value for it."""


def _sized(data: bytes) -> bytes:
    return varint(len(data)) + data


_SCALARS: dict[str, Write] = {
    "null": lambda _: b"",
    "boolean": lambda value: bytes([value]),
    "int": varint,
    "long": varint,
    "enum": varint,
    "float": Struct("<f").pack,
    "double": Struct("<d").pack,
    "fixed": bytes,
    "bytes": _sized,
    "string": lambda value: _sized(value.encode()),
}


class AvroWriter:
    """Compiles writers for JSON values as a schema spells its defaults. A front end overrides the public methods to take other values.

    `defaults`: the writer for the fields that a value lacks, if that is another one.
    """

    def __init__(self, defaults: AvroWriter | None = None) -> None:
        self._defaults = defaults or self
        self._records: dict[AvroType, Write] = {}

    def compile(self, avro: AvroType) -> Write:
        match avro.kind:
            case "record":
                return self._records.get(avro) or self._record(avro)
            case "union":
                return self._union(avro)
            case "array" | "map":
                return self._block(avro)
        return self._scalar(avro)

    def converter(self, avro: AvroType) -> Convert:
        """Return a function that checks a scalar, and returns what is stored: a number, text, bytes, or the index of a symbol."""
        return lambda value: _from_json(value, avro)

    def chooser(self, union: AvroType) -> Choose:
        return lambda value: [(index, value) for index, one in enumerate(union.inner) if (one.kind == "null") == (value is None)]

    def check_unknown_fields(self, record: AvroType, value: dict[str, Any]) -> None:
        """Raise UnwritableError unless the fields that the record lacks may be dropped."""

    def write_missing(self, record: AvroType, name: str, write_default: Write, write: Write) -> bytes:
        if name not in record.defaults:
            raise UnwritableError("the field is missing, and has no default")
        return write_default(record.defaults[name])

    def refuse(self, value: Any, avro: AvroType) -> NoReturn:
        wanted = "decimal" if avro.is_decimal else avro.name
        raise UnwritableError(f"{exact_json.dumps(value, exact_json.COMPACT)[:60]} does not fit the type {wanted}")

    def refuse_union(self, value: Any, union: AvroType, errors: list[UnwritableError]) -> NoReturn:
        """For a value that several branches have refused, or that none was tried for."""
        reasons = "; ".join(f"{error.place}: {error}" if error.place else str(error) for error in errors)
        raise UnwritableError(reasons[:500] or "the union has no type for this value")

    def _scalar(self, avro: AvroType) -> Write:
        convert = self.converter(avro)
        encode = _SCALARS["fixed" if avro.is_bare else avro.kind]
        is_fixed = avro.kind == "fixed"

        def write(value: Any) -> bytes:
            try:
                data = encode(convert(value))
            except UnwritableError:
                raise
            except ValueError, TypeError, ArithmeticError:
                self.refuse(value, avro)
            if is_fixed and len(data) != avro.size:
                self.refuse(value, avro)
            return data

        return write

    def _record(self, avro: AvroType) -> Write:
        def write(value: Any) -> bytes:
            if not isinstance(value, dict):
                self.refuse(value, avro)
            if not value.keys() <= avro.fields.keys():
                self.check_unknown_fields(avro, value)
            parts = []
            for name, write_field, write_default in fields:
                try:
                    parts.append(write_field(value[name]) if name in value else self.write_missing(avro, name, write_default, write_field))
                except UnwritableError as error:
                    raise error.inside(name) from None
            return b"".join(parts)

        self._records[avro] = write  # first, because its fields may contain it
        fields = [(name, self.compile(one), self._defaults.compile(one)) for name, one in avro.fields.items()]
        return write

    def _union(self, avro: AvroType) -> Write:
        choose = self.chooser(avro)
        writes = [self.compile(one) for one in avro.inner]

        def write(value: Any) -> bytes:
            errors = []
            for index, inner in choose(value):
                try:
                    return varint(index) + writes[index](inner)
                except UnwritableError as error:
                    errors.append(error)
            if len(errors) != 1:
                self.refuse_union(value, avro, errors)
            raise errors[0]

        return write

    def _block(self, avro: AvroType) -> Write:
        is_map = avro.kind == "map"
        write_key = self._scalar(AvroType("string", "string"))
        write_item = self.compile(avro.inner[0])

        def write(value: Any) -> bytes:
            if not isinstance(value, dict if is_map else list):
                self.refuse(value, avro)
            parts = [varint(len(value))] if value else []
            for key, item in value.items() if isinstance(value, dict) else enumerate(value):
                try:
                    parts.append(write_key(key) + write_item(item) if is_map else write_item(item))
                except UnwritableError as error:
                    raise error.at(key) from None
            return b"".join(parts) + b"\0"

        return write


def check_range(number: int, kind: str) -> int:
    """Return a number that fits the `kind` "int" or "long". Raises ValueError."""
    limit = 1 << 31 if kind == "int" else 1 << 63
    if not -limit <= number < limit:
        raise ValueError(f"a number does not fit the type {kind}")
    return number


def _from_json(value: Any, avro: AvroType) -> Any:
    match avro.kind, value:
        case ("null", None) | ("boolean", bool()) | ("string", str()):
            return value
        case "int" | "long", _ if type(value) is int:
            return check_range(value, avro.kind)
        case "float" | "double", _ if type(value) in (int, float) or value in NOT_FINITE.values():
            return float(value)
        case "enum", _:
            return avro.symbols.index(value)
        case "bytes" | "fixed", str():
            return value.encode("latin-1")
    raise ValueError("it has another type")
