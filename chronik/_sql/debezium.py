"""Recognizes the events of Debezium in rows: deletes, truncates, and the values that an update leaves out. No I/O.

PostgreSQL's log lacks a long value that an update did not change. Debezium sends a placeholder of the column's type instead.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from hashlib import md5
from uuid import UUID

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from chronik._sql.fixing import parts_of

PLACEHOLDER = "__debezium_unavailable_value"
EVENT_FIELDS = ("op", "before", "after", "__deleted", "schema", "payload")
"""The columns by which a delete is recognized."""
_BYTES = PLACEHOLDER.encode()
_TEXTS = [
    PLACEHOLDER,
    b64encode(_BYTES).decode(),  # bytea in JSON
    str(UUID(bytes=md5(_BYTES, usedforsecurity=False).digest(), version=3)),  # the item of uuid[]
    f'{{"{PLACEHOLDER}":"{PLACEHOLDER}"}}',  # hstore
    f'"{PLACEHOLDER}"',  # in a column of the type JSON
]
_AROUND_ROWS = {(), ("after",), ("payload",), ("payload", "after")}
"""The places of a table's row: in an event or flattened, and each with its schema or without."""

Path = tuple[str, ...]


def are_deletes(batch: pa.RecordBatch) -> pa.Array:
    """Tombstones, and the deletes of Debezium."""
    found = batch["_tombstone"]
    for deletes in (one for event in _events(batch) for one in _deletes(event)):
        found = pc.or_(found, deletes.fill_null(False))
    return found


def count_truncates(batch: pa.RecordBatch) -> int:
    """An export cannot apply them, because they have no place among the records of other partitions."""
    return sum(pc.equal(event["op"], "t").true_count for event in _events(batch) if _is_envelope(event))


def _events(batch: pa.RecordBatch) -> Iterator[dict[str, pa.Array]]:
    """The fields that may be those of Debezium's events. JSON with a schema has them in `payload`."""
    yield dict(zip(batch.schema.names, batch.columns, strict=True))
    if {"schema", "payload"} <= set(batch.schema.names) and types.is_struct(batch["payload"].type):
        yield dict(zip(batch["payload"].type.names, batch["payload"].flatten(), strict=True))


def _is_envelope(event: dict[str, pa.Array]) -> bool:
    return "op" in event and event["op"].type == pa.string() and bool({"before", "after"} & event.keys())


def _deletes(event: dict[str, pa.Array]) -> Iterator[pa.Array]:
    """An event has `op`, `before` and `after`. Its flattened form has `__deleted`."""
    if _is_envelope(event):
        is_delete = pc.equal(event["op"], "d")
        yield pc.and_(is_delete, event["after"].is_null()) if "after" in event else is_delete
    if "__deleted" in event and event["__deleted"].type in (pa.string(), pa.bool_()):
        yield pc.equal(event["__deleted"].cast(pa.string()), "true")


def left_out(batch: pa.RecordBatch) -> dict[Path, pa.Array]:
    """By the path of each field that has a placeholder, whether each row has one there."""
    masks = ((path, _are_placeholders(values)) for path, values in _cells(batch.to_struct_array(), ()) if path != ("_key",))
    return {path: mask for path, mask in masks if mask is not None and mask.true_count}


def _cells(rows: pa.Array, path: Path) -> Iterator[tuple[Path, pa.Array]]:
    for name, values in zip(rows.type.names, rows.flatten(), strict=True):
        if types.is_struct(values.type) and (*path, name) in _AROUND_ROWS:
            yield from _cells(values, (*path, name))
        else:
            yield (*path, name), values


def _are_placeholders(values: pa.Array) -> pa.Array | None:
    """None for a type that has no placeholder. That of an array is its only item, or else its bytes as integers."""
    kind = values.type
    if kind == pa.string():
        return pc.is_in(values, pa.array(_TEXTS))
    if kind == pa.binary():
        return pc.equal(values, _BYTES).fill_null(False)
    if types.is_struct(kind) and PLACEHOLDER in kind.names:
        return pc.struct_field(values, [PLACEHOLDER]).is_valid()
    if not (types.is_list(kind) or types.is_map(kind)):
        return None
    offsets, items = parts_of(values)
    lengths = pc.subtract(offsets[1:], offsets[:-1])
    if types.is_integer(items.type):
        texts = pc.binary_join(values.cast(pa.list_(pa.string())), ",") if pc.equal(lengths, len(_BYTES)).true_count else None
        return None if texts is None else pc.equal(texts, ",".join(map(str, _BYTES))).fill_null(False)
    marked = _are_placeholders(items.field(0) if types.is_map(kind) else items)
    only_items = pc.if_else(pc.and_(pc.equal(lengths, 1), values.is_valid()), offsets[:-1], None)
    return None if marked is None else marked.take(only_items).fill_null(False)


def values_at(batch: pa.RecordBatch, path: Path) -> pa.Array:
    return pc.struct_field(batch.to_struct_array(), list(path))


def filled(batch: pa.RecordBatch, path: Path, mask: pa.Array, values: pa.Array) -> pa.RecordBatch:
    """`batch` with `values` at `path`, in the rows that `mask` selects."""
    at = batch.schema.get_field_index(path[0])
    return batch.set_column(at, batch.schema.field(at), _filled(batch[at], path[1:], mask, values))


def _filled(old: pa.Array, path: Path, mask: pa.Array, values: pa.Array) -> pa.Array:
    if not path:
        rows = pa.arange(0, len(old))
        return pa.concat_arrays([old, values]).take(pc.if_else(mask, pc.add(rows, len(old)), rows))
    fields = dict(zip(old.type.names, old.flatten(), strict=True))
    fields[path[0]] = _filled(fields[path[0]], path[1:], mask, values)
    return pa.StructArray.from_arrays(list(fields.values()), fields=list(old.type), mask=old.is_null())
