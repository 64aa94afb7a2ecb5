"""Turns rows into the parts of records. The columns that a query gives each topic mean the same here, so rows of one topic can go to another."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from difflib import get_close_matches
from functools import cache, partial
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from chronik._formats.errors import UnwritableError
from chronik._formats.framing import ID_BYTES
from chronik._jobs.headers import Way, left_out
from chronik._sql.columns import HEADERS, content_of
from chronik._sql.errors import SqlError
from chronik._sql.fixing import is_bytes, is_text
from chronik._sql.loading.absent_fields import omitted_names
from chronik._sql.loading.json_text import Omitted, decoded, json_texts, no_names, plain_texts
from chronik._sql.loading.packing import BYTES, PARTS, encode_headers
from chronik._sql.loading.subjects import Subject
from chronik._sql.shapes import Objects
from chronik._sql.types import JSON, TIMESTAMP_MS


class Encoder:
    """Turns the rows of one load into keys, values, headers and timestamps.

    `key`: the columns of the key; none for `_key`, if there is one. `is_copy`: `_value` is the value, whatever other columns there are.
    `objects`: the JSON objects from which the rows come. `foreign`: the columns that come from no topic. Everything raises SqlError.
    """

    def __init__(
        self,
        schema: pa.Schema,
        key: Sequence[str],
        key_subject: Subject | None,
        value_subject: Subject | None,
        is_copy: bool = False,
        objects: Sequence[Objects] = (),
        foreign: Collection[str] = (),
    ) -> None:
        names = schema.names
        has_headers_of_topic = "_headers" in names and "_headers" not in foreign and _is_list_of_bytes(schema.field("_headers").type)
        self._headers_to_drop = left_out(Way.COPY if is_copy else Way.QUERY) if has_headers_of_topic else frozenset()
        self.dropped_headers: set[str] = set()
        """Those of Chronik's that described the records which the query has read."""
        self._key = list(key) or [name for name in names if name == "_key"]
        self._fields = ["_value"] if is_copy else [field.name for field in content_of(schema)]
        self._changes_schema = is_copy and (value_subject is not None or "_schema_id" in names)
        self._omitted = cache(partial(omitted_names, objects))
        self._key_subject = key_subject
        self._value_subject = value_subject
        for name in self._key:
            if name not in names:
                nearest = [one for one in names if one.lower() == name.lower()] or get_close_matches(name, names, 1)
                advice = f"did you mean {nearest[0]}?" if nearest else f"they are {', '.join(names)}"
                raise SqlError("query", f"the key {name} is none of the columns; {advice}")
        for name, times in Counter(names).items():
            if times > 1:
                raise SqlError("query", f"two columns have the name {name}; rename one, or leave it out")
        for name in self._key:
            if types.is_floating(schema.field(name).type) and key_subject is None:  # as pandas makes of integers with a gap
                raise SqlError("query", f"the key {name} has floats, so 1 would be the key 1.0; cast it to integers or text, as with astype('Int64')")
        if "_value" in self._fields and len(self._fields) > 1:
            raise SqlError("query", "_value is the whole value, so there can be no columns for its fields; rename it, or leave those out")
        if not self._fields and "_tombstone" not in names:
            raise SqlError("query", f"no column is left for the value: {', '.join(names) or 'there are none'}")

    def encode(self, rows: pa.RecordBatch, first_row: int) -> pa.RecordBatch:
        """`first_row`: the number of rows before these. An error names the first row that has one, which halving finds."""
        try:
            return self._encode(rows)
        except UnwritableError as error:
            if len(rows) > 1:
                half = len(rows) // 2
                self.encode(rows[:half], first_row)
                self.encode(rows[half:], first_row + half)
            raise SqlError("failed", f"row {first_row + 1}{f', column {error.path}' if error.path else ''}: {error}") from None

    def _encode(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        names = rows.schema.names
        if "_error" in names and rows["_error"].null_count < len(rows):
            advice = "add `where _error is null`, get wider columns with sample all, or leave _error out to write such rows as they are"
            raise UnwritableError(f"it lacks what did not fit ({rows['_error'].drop_null()[0]}); {advice}")
        if self._changes_schema:
            rows = rows.set_column(names.index("_value"), "_value", _json_of(rows["_value"]))
        nothing = pa.nulls(len(rows), BYTES)
        keys = _encoded(rows, self._key, len(self._key) == 1, None, self._key_subject) if self._key else nothing
        are_present = pc.invert(_cast(rows, "_tombstone", pa.bool_()).fill_null(False)) if "_tombstone" in names else None
        values = _encoded(rows, self._fields, self._fields == ["_value"], are_present, self._value_subject, self._omitted)
        headers = self._encoded_headers(_headers(rows)) if "_headers" in names else nothing
        times_ms = _times_ms(rows) if "_timestamp" in names else pa.nulls(len(rows), pa.int64())
        return pa.RecordBatch.from_arrays([keys, values, headers, times_ms], schema=PARTS)

    def _encoded_headers(self, lists: list[Any]) -> pa.Array:
        found = self._headers_to_drop.intersection(name for one in lists for name, _ in one or ()) if self._headers_to_drop else ()
        if found:
            self.dropped_headers.update(found)
            lists = [[header for header in one if header[0] not in found] for one in lists]
        return pa.array([encode_headers(one) if one else None for one in lists], BYTES)


def _encoded(
    rows: pa.RecordBatch, names: list[str], is_whole: bool, are_present: pa.Array | None, subject: Subject | None, omitted: Omitted = no_names
) -> pa.Array:
    """`is_whole`: the one column is the key or value, and not a field of it."""
    if are_present is not None and are_present.false_count:
        present = _encoded(rows.filter(are_present), names, is_whole, None, subject, omitted)
        places = pc.subtract(pc.cumulative_sum(are_present.cast(pa.int64())), 1)
        return present.take(pc.if_else(are_present, places, None))
    if not len(rows):
        return pa.nulls(0, BYTES)
    array = decoded(rows[names[0]]) if is_whole else rows.select(names).to_struct_array()
    try:
        if subject is not None:
            return subject.encode(array, omitted)
        if is_bytes(array.type):
            return array.cast(BYTES)
        return (plain_texts if is_whole else json_texts)(array, omitted).cast(BYTES)
    except UnwritableError as error:
        raise (error.inside(names[0]) if is_whole else error) from None


def _json_of(values: pa.Array) -> pa.Array:
    """Copied values without the id of their schema. No JSON begins with a zero byte."""
    bodies = pc.if_else(pc.starts_with(values, b"\0"), pc.binary_replace_slice(values, 0, ID_BYTES, b""), values)
    try:
        return pa.ExtensionArray.from_storage(JSON, bodies.cast(pa.string()))
    except pa.ArrowInvalid:
        raise UnwritableError("it is not JSON; add `where _error is null` to leave such records out", "_value") from None


def _cast(rows: pa.RecordBatch, name: str, kind: pa.DataType) -> pa.Array:
    array = decoded(rows[name])
    try:
        return pa.nulls(len(array), kind) if array.null_count == len(array) else array.cast(kind)
    except pa.ArrowException as error:
        raise UnwritableError(f"it needs the type {kind} ({error}); convert or rename it", name) from None


def _times_ms(rows: pa.RecordBatch) -> pa.Array:
    kind = rows["_timestamp"].type
    is_moment = (types.is_timestamp(kind) and kind.tz is not None) or types.is_int64(kind) or is_text(kind)
    if not is_moment and rows["_timestamp"].null_count < len(rows):
        raise UnwritableError(f"it has the type {kind}, but needs a time with a zone, or ms since 1970", "_timestamp")
    times_ms = _cast(rows, "_timestamp", TIMESTAMP_MS).cast(pa.int64())
    if pc.less(times_ms, 0).true_count:
        raise UnwritableError("a record cannot have a time before 1970", "_timestamp")
    return times_ms


def _is_list_of_bytes(kind: pa.DataType) -> bool:
    """A topic's headers have this type. Those that a user writes are a map, or have texts."""
    item = kind.value_type if types.is_list(kind) or types.is_large_list(kind) else pa.null()
    return types.is_struct(item) and "value" in item.names and is_bytes(item.field("value").type)


def _headers(rows: pa.RecordBatch) -> list[Any]:
    is_map = types.is_map(rows["_headers"].type)
    lists = _cast(rows, "_headers", pa.map_(pa.string(), pa.binary()) if is_map else HEADERS).to_pylist()
    pairs: list[Any] = [one if is_map else [(header["key"], header["value"]) if header else (None, None) for header in one or ()] for one in lists]
    if any(name is None for one in pairs for name, _ in one or ()):
        raise UnwritableError("a header has no key; write a map, or a list of {key, value}", "_headers")
    return pairs
