"""The fast way for a chunk whose values have one Avro schema without nested types: `Cursors` read them, and no Python value is made.

It gives up at anything irregular, such as a tombstone or damage. The way of single values then decides, so the result is the same.
"""

from __future__ import annotations

from collections.abc import Mapping

import pyarrow as pa
import pyarrow.compute as pc

from chronik._formats.framing import ID_BYTES
from chronik._sql.arrays import times_of
from chronik._sql.avro import AvroSchema, Flat
from chronik._sql.cursors import ZERO, Cursors
from chronik._sql.records import Records
from chronik._sql.types import for_sql
from chronik._sql.writers import Writers

_FLOATS = {"float": pa.float32(), "double": pa.float64()}
_BOOLEANS = pa.array([False, True])


def maybe_read(records: Records, writers: Writers, columns: Mapping[str, pa.DataType], is_complete: bool) -> dict[str, pa.Array] | None:
    """The arrays of `columns`, which are by the names of their fields. `is_complete`: the schema may have no further field."""
    cursors, ends = records.at_values()
    try:
        schema = _only_schema(records, writers, cursors, ends)
        if schema is None or schema.flat is None:
            return None
        own = {field.name: field.type for field in schema.type}
        if any(columns.get(name) != kind for name, kind in own.items() if is_complete or name in columns):
            return None
        found = {name: _read(cursors, flat, own[name]) for name, flat in schema.flat.items()}
    except ValueError, IndexError:
        return None
    if not cursors.at.equals(ends):
        return None
    return {name: found[name] if name in found else pa.nulls(len(records), for_sql(kind)) for name, kind in columns.items()}


def _only_schema(records: Records, writers: Writers, cursors: Cursors, ends: pa.Array) -> AvroSchema | None:
    """Moves the cursors behind the id."""
    if pc.min(pc.subtract(ends, cursors.at)).as_py() < ID_BYTES or cursors.first_byte():
        return None
    ids = cursors.read_bytes(pa.scalar(ID_BYTES, pa.int64()))
    schema_id = ids[0].as_py()
    if pc.equal(ids, ids[0]).false_count or records.may_contain(b"__value_schema_id"):
        return None
    parsed = writers.by_id(schema_id)
    return parsed if isinstance(parsed, AvroSchema) else None


def _read(cursors: Cursors, flat: Flat, own: pa.DataType) -> pa.Array:
    if flat.null_branch is None:
        return _read_present(cursors, flat, own, None)
    is_second = _BOOLEANS.take(cursors.read_number())
    present = pc.invert(is_second) if flat.null_branch else is_second
    return _read_present(cursors, flat, own, present)


def _read_present(cursors: Cursors, flat: Flat, own: pa.DataType, present: pa.Array | None) -> pa.Array:
    if flat.kind in ("boolean", *_FLOATS):
        return _read_fixed(cursors, _FLOATS.get(flat.kind), present)
    numbers = cursors.read_number(present)
    if flat.kind in ("string", "bytes"):
        return _masked(cursors.read_bytes(numbers).cast(own), present)
    numbers = _masked(numbers, present)
    if flat.kind == "enum":
        return pa.array(flat.symbols, own).take(numbers)
    numbers = numbers.cast(pa.int32() if flat.kind == "int" else pa.int64())
    return times_of(numbers, own) if pa.types.is_temporal(own) else numbers


def _read_fixed(cursors: Cursors, kind: pa.DataType | None, present: pa.Array | None) -> pa.Array:
    """`kind` None: a boolean, which is one byte."""
    stored = pa.uint8() if kind is None else kind
    size = pa.scalar(stored.byte_width, pa.int64())
    data = cursors.read_bytes(size if present is None else pc.if_else(present, size, ZERO))
    values = _masked(data, present).cast(pa.binary(stored.byte_width)).view(stored)
    return _BOOLEANS.take(values) if kind is None else values


def _masked(values: pa.Array, present: pa.Array | None) -> pa.Array:
    return values if present is None else pc.if_else(present, values, None)
