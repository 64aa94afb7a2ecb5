"""The rules by which the `values` of a load become Avro. Nothing is rounded or dropped."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NoReturn

from chronik._formats.avro import AvroType
from chronik._formats.avro_writer import AvroWriter, Choose, Convert, Write
from chronik._formats.errors import UnwritableError
from chronik._sql.avro import branch_names, with_logical_time
from chronik._sql.loading import values

_NATURAL = {bool: {"boolean"}, int: {"int", "long"}, float: {"double", "float"}, str: {"string"}, bytes: {"bytes"}}
"""A union tries the branches of a value's own kind first."""
_WANTED = {"record": "a record", "array": "a list", "map": "a map"}
_SCALARS: dict[str, Convert] = {
    "boolean": lambda value: values.of_kind(value, bool, "true or false"),
    "int": lambda value: values.as_integer(value, 32),
    "long": lambda value: values.as_integer(value, 64),
    "float": values.as_float,
    "double": values.as_double,
    "bytes": values.as_bytes,
    "fixed": values.as_bytes,
    "string": values.as_text,
}


class AvroRowWriter(AvroWriter):
    """Compiles writers for the rows of a load."""

    def __init__(self) -> None:
        super().__init__(defaults=AvroWriter())

    def converter(self, avro: AvroType) -> Convert:
        """An integer for a time is taken as the number in the data."""
        avro = with_logical_time(avro)
        convert = _SCALARS.get(avro.kind) or super().converter(avro)
        if avro.logical == "decimal":
            return lambda value: _decimal(value, avro)
        if avro.logical in ("", "uuid", "duration"):
            return convert
        return lambda value: convert(value if type(value) is int else _time(value, avro))

    def chooser(self, union: AvroType) -> Choose:
        """A value may name its branch, as the rows of a query do: a struct with one field that is not null."""
        filled = union.non_null_branches()
        nulls = [(index, None) for index in range(len(union.inner)) if index not in filled]
        by_name = {name: index for index, name in branch_names(union).items()} if len(filled) > 1 else {}
        kinds = {index: one.logical or one.kind for index, one in filled.items()}
        orders = {kind: sorted(filled, key=lambda index: kinds[index] not in natural) for kind, natural in _NATURAL.items()}

        def choose(value: Any) -> list[tuple[int, Any]]:
            if value is None and nulls:
                return nulls
            if isinstance(value, dict) and value.keys() <= by_name.keys():
                given = [(by_name[name], item) for name, item in value.items() if item is not None]
                if len(given) == 1:
                    return given
            return [(index, value) for index in orders.get(type(value), filled)]

        return choose

    def check_unknown_fields(self, record: AvroType, value: dict[str, Any]) -> None:
        for name in value.keys() - record.fields.keys():
            if value[name] is not None:
                raise UnwritableError("the schema has no such field; leave the column out, or register a version that has it", name)

    def write_missing(self, record: AvroType, name: str, write_default: Write, write: Write) -> bytes:
        """The default, or else null. Registries tolerate a default of another type, such as "1" for an int, which is taken as a column's value."""
        for attempt in (write_default, write):
            with suppress(UnwritableError):
                return attempt(record.defaults.get(name))
        raise UnwritableError("the schema requires this column")

    def refuse(self, value: Any, avro: AvroType) -> NoReturn:
        wanted = _WANTED | {"enum": f"one of {', '.join(avro.symbols)}", "fixed": f"{avro.size} bytes long"}
        values.refuse(value, wanted.get(avro.kind, avro.kind))

    def refuse_union(self, value: Any, union: AvroType, errors: list[UnwritableError]) -> NoReturn:
        values.refuse(value, f"one of the types {', '.join(branch_names(union).values()) or 'null'}")


def _decimal(value: Any, avro: AvroType) -> bytes:
    scaled = values.as_scaled(value, avro.scale)
    needed = (scaled + (scaled < 0)).bit_length() // 8 + 1
    if abs(scaled) >= 10**avro.precision or needed > (avro.size or needed):
        values.refuse(value, f"a decimal of {avro.precision} digits")
    return scaled.to_bytes(avro.size or needed, signed=True)


def _time(value: Any, avro: AvroType) -> int:
    if avro.logical == "date":
        return values.as_days(value)
    if avro.logical == "time":
        return values.as_time_of_day(value, avro.scale)
    return values.as_moment(value, avro.scale, is_zoned=avro.logical == "timestamp")
