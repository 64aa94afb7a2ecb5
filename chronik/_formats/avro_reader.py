"""The reader of Avro data. It compiles a type into nested functions, and a `Form` decides which Python values they return.

fastavro is not used: it ignores trailing bytes, lets five bytes be a billion nulls, and fails or rounds on times that `datetime` lacks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from struct import error as StructError
from typing import Any, Protocol

from chronik._formats.avro import AvroType
from chronik._kafka.records.record_scan import unsigned

Read = Callable[[bytes, int], tuple[Any, int]]
"""Returns the value at a position, and the position after it. That may be beyond the data, which the next read or the decoder notices."""
EMPTY_ITEMS_MAX = 20_000
"""Of an array whose items have no bytes."""
_FLOAT = Struct("<f").unpack_from
_DOUBLE = Struct("<d").unpack_from


class Form(Protocol):
    """The values that a front end wants at one place of a schema. Hashable."""

    def inside(self, name: str | None) -> Form:
        """The form of a field; with None, of the items of an array or map."""

    def adapt(self, avro: AvroType, read: Read, union: AvroType | None) -> Read:
        """Wrap `read`, which ignores logical types. `union`: the one of which `avro` is a branch."""


def compile_reader(root: AvroType, form: Form) -> Read:
    records: dict[tuple[AvroType, Form], Read] = {}

    def adapted(avro: AvroType, form: Form, union: AvroType | None = None) -> Read:
        return form.adapt(avro, plain(avro, form), union)

    def plain(avro: AvroType, form: Form) -> Read:
        match avro.kind:
            case "union":
                return union_reader([adapted(one, form, avro) for one in avro.inner])
            case "array":
                return array_reader(adapted(avro.inner[0], form.inside(None)))
            case "map":
                return map_reader(adapted(avro.inner[0], form.inside(None)))
            case "record":
                if (avro, form) not in records:
                    fields: list[tuple[str, Read]] = []
                    records[avro, form] = record_reader(fields)  # first, because its fields may contain it
                    fields += [(name, adapted(one, form.inside(name))) for name, one in avro.fields.items()]
                return records[avro, form]
        return scalar_reader(avro)

    return adapted(root, form)


def decode(read: Read, data: bytes) -> Any:
    """Read all of `data` as one value. Raises ValueError or RecursionError."""
    try:
        value, at = read(data, 0)
    except IndexError, StructError:
        raise ValueError("it is not Avro of its schema") from None
    except ValueError as error:
        raise ValueError(f"it is not Avro of its schema: {error}") from None
    except RecursionError:
        raise RecursionError("it is nested too deeply") from None
    if at > len(data):
        raise ValueError("it is not Avro of its schema: it ends too early")
    if at < len(data):
        raise ValueError(f"it is not Avro of its schema: {len(data) - at} of its bytes are left over")
    return value


def converted(inner: Read, convert: Callable[[Any], Any]) -> Read:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        value, at = inner(data, at)
        return convert(value), at

    return read


def scalar_reader(avro: AvroType) -> Read:
    if avro.kind == "enum":
        return enum_reader(avro.symbols)
    if avro.kind == "fixed":
        return lambda data, at: (data[at : at + avro.size], at + avro.size)
    if avro.is_bare:
        return lambda data, _: (data, len(data))
    return _PRIMITIVES[avro.kind]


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


_PRIMITIVES: dict[str, Read] = {
    "null": lambda _, at: (None, at),
    "boolean": lambda data, at: ((False, True)[data[at]], at + 1),
    "int": _long,
    "long": _long,
    "float": lambda data, at: (_FLOAT(data, at)[0], at + 4),
    "double": lambda data, at: (_DOUBLE(data, at)[0], at + 8),
    "bytes": _bytes,
    "string": _string,
}


def enum_reader(symbols: Sequence[str]) -> Read:
    def read(data: bytes, at: int) -> tuple[str, int]:
        if not data[at] & 129:
            return symbols[data[at] >> 1], at + 1
        index, at = _size(data, at)
        return symbols[index], at

    return read


def union_reader(reads: list[Read]) -> Read:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        if not data[at] & 129:
            return reads[data[at] >> 1](data, at + 1)
        index, at = _size(data, at)
        return reads[index](data, at)

    return read


def record_reader(fields: list[tuple[str, Read]]) -> Read:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        record = {}
        for name, read_field in fields:
            record[name], at = read_field(data, at)
        return record, at

    return read


def array_reader(read_item: Read, empty_items_max: int = EMPTY_ITEMS_MAX) -> Read:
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
                if len(items) > at - start + empty_items_max or at > len(data):
                    raise ValueError("an array has more items than its bytes allow")

    return read


def map_reader(read_item: Read) -> Read:
    def read_pair(data: bytes, at: int) -> tuple[Any, int]:
        name, at = _string(data, at)
        item, at = read_item(data, at)
        return (name, item), at

    read_pairs = array_reader(read_pair)

    def read(data: bytes, at: int) -> tuple[Any, int]:
        pairs, at = read_pairs(data, at)
        return dict(pairs), at

    return read
