"""The columns of a topic, and the conversion of a chunk of records to some of them.

A value that does not fit is null, and the other columns of its row are filled. So a column is the same whichever others a query uses.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import chain, repeat
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql import flat_avro
from chronik._sql.arrays import Problems, convert, only_objects, own_type, unknown_fields
from chronik._sql.decoding import Group, Part, decode, maybe_json_lines, schemas_of, split_by_schema
from chronik._sql.inference import Form
from chronik._sql.json_values import are_rows, columns_of
from chronik._sql.new_fields import NewFields
from chronik._sql.records import Records, read_headers
from chronik._sql.types import TIME_MS_MAX, TIMESTAMP_MS, for_sql, renamed_fields, sql_names
from chronik._sql.writers import Writers

HEADERS = pa.list_(pa.struct({"key": pa.string(), "value": pa.binary()}))
RAW = pa.struct({"key": pa.binary(), "value": pa.binary()})
POSITION = {"_partition": pa.int32(), "_offset": pa.int64(), "_timestamp": TIMESTAMP_MS}
"""These come first, because DuckDB asks for the first column if it needs none."""
_TRAILING = {"_headers": HEADERS, "_tombstone": pa.bool_(), "_error": pa.string(), "_raw": RAW}
OF_SCHEMA = {"_schema_id": pa.string(), "_schema_name": pa.string()}
"""Only topics whose values have schemas have these. They come last, so the other columns have the same places in all topics."""
_RESERVED = (*POSITION, "_key", "_value", *_TRAILING, *OF_SCHEMA)
VALUE_BYTES = pa.field("_value", pa.binary())
"""Beside the columns of the fields, a copy can ask for the whole value as it is stored."""
NO_TIMESTAMP = -1

Arrays = dict[str, pa.Array]


class Converted(NamedTuple):
    """`errors`: by row, what does not fit in the columns that were asked for."""

    batch: pa.RecordBatch
    errors: dict[int, str]


def column_names(fields: Sequence[str]) -> list[str]:
    """Those that the fields of a value get."""
    return sql_names(fields, _RESERVED)


def content_of(schema: pa.Schema) -> list[pa.Field]:
    """The columns that have the value: `_value`, or one for each field."""
    return [field for field in schema if field.name == "_value" or field.name not in _RESERVED]


class Columns:
    """`schema` has the fields of the values if they are records or objects, and otherwise `_value`.

    `renamed`: by its path in SQL, the name in the data of each field that has another.
    """

    def __init__(self, writers: Writers, key: Form, value: Form) -> None:
        self._writers = writers
        self._key = key
        self._value = value
        self._fields: dict[str, pa.Field] = {}
        if pa.types.is_struct(value.type):
            self._fields = dict(zip(sql_names(value.type.names, _RESERVED), value.type, strict=True))
        content = {name: for_sql(field.type) for name, field in self._fields.items()} or {"_value": for_sql(value.type)}
        usual = {**POSITION, "_key": for_sql(key.type), **content, **_TRAILING}
        self._types = usual | OF_SCHEMA
        self.schema = pa.schema(self._types if value.has_schemas else usual)
        self._types.setdefault(VALUE_BYTES.name, VALUE_BYTES.type)
        self.renamed: dict[tuple[str, ...], str] = {(name,): field.name for name, field in self._fields.items() if name != field.name}
        kinds = {name: field.type for name, field in self._fields.items()} or {"_value": value.type}
        for name, kind in {"_key": key.type, **kinds}.items():
            self.renamed.update(renamed_fields((name,), kind))

    def convert(self, records: Records, names: Sequence[str], new_fields: NewFields | None = None) -> Converted:
        """`_error` and `_raw` need all other columns. Without them, `new_fields` looks for fields that have no column.

        Raises BatchError for damaged headers.
        """
        is_complete = "_error" in names or "_raw" in names
        wanted = {*names, *self.schema.names} if is_complete else set(names)
        arrays: Arrays = {}
        problems: dict[str, Problems] = {"timestamp": {}, "key": {}, "value": {}}
        if "_timestamp" in wanted:
            arrays["_timestamp"] = _timestamps(records.timestamps, problems["timestamp"])
        if "_key" in wanted:
            arrays["_key"] = self._whole(records, "key", self._key, problems["key"])
        if "_value" in wanted:
            form = Form(VALUE_BYTES.type, is_decoded=False) if self._fields else self._value
            arrays["_value"] = self._whole(records, "value", form, problems["value"])
        fields = {name: field for name, field in self._fields.items() if name in wanted}
        if fields:
            lacks_nothing = is_complete or "_value" in wanted
            arrays |= self._of_fields(records, fields, is_complete, problems["value"], None if lacks_nothing else new_fields)
        if OF_SCHEMA.keys() & names:
            arrays |= {name: pa.array(texts, pa.string()) for name, texts in zip(OF_SCHEMA, schemas_of(self._writers, records), strict=True)}
        errors = _errors(problems)
        found = [arrays[name] if name in arrays else _plain(name, records, errors) for name in names]
        return Converted(pa.RecordBatch.from_arrays(found, schema=pa.schema([(name, self._types[name]) for name in names])), errors)

    def _groups(self, records: Records, part: Part, wanted: Collection[str] | None, problems: Problems) -> list[Group]:
        lines = maybe_json_lines(records, wanted) if part == "value" else None
        if lines is not None:
            return [lines]
        return [group for framed in split_by_schema(records, part) for group in decode(self._writers, framed, wanted, problems)]

    def _whole(self, records: Records, part: Part, form: Form, problems: Problems) -> pa.Array:
        if not form.is_decoded:
            return _as_it_is(records.keys if part == "key" else records.values, form.type, problems)
        groups = self._groups(records, part, None, problems)
        parts = [_converted(group.values, group, group.writer.type, form.type, "", problems) for group in groups]
        return _in_order(parts, _order(groups, len(records)), form.type)

    def _of_fields(self, records: Records, fields: Mapping[str, pa.Field], is_complete: bool, problems: Problems, new: NewFields | None) -> Arrays:
        sources = {field.name for field in fields.values()}
        lines = None if new is None else new.check(records, sources)
        flat = flat_avro.maybe_read(records, self._writers, {field.name: field.type for field in fields.values()}, is_complete)
        if flat is not None:
            return {name: flat[field.name] for name, field in fields.items()}
        groups = [lines] if lines else self._groups(records, "value", None if is_complete else sources, problems)
        parts: dict[str, list[pa.Array]] = {name: [] for name in fields}
        for group in groups:
            values = self._by_field(group, sources, is_complete, problems)
            for name, field in fields.items():
                own = own_type(group.writer.type, field.name)
                parts[name].append(_converted(values[field.name], group, own, field.type, f".{field.name}", problems))
        order = _order(groups, len(records))
        return {name: _in_order(parts[name], order, field.type) for name, field in fields.items()}

    def _by_field(self, group: Group, sources: set[str], is_complete: bool, problems: Problems) -> dict[str, list[Any]]:
        if are_rows(group.values):
            return columns_of(group.values, sources)
        objects, others = only_objects(group.values, group.writer.type, self._value.type)
        _add(problems, group, "", others)
        if is_complete:
            _add(problems, group, "", unknown_fields(objects, sources))
        return {name: list(map(dict.get, objects, repeat(name))) for name in sources}


def _converted(values: list[Any], group: Group, own: pa.DataType, column: pa.DataType, path: str, problems: Problems) -> pa.Array:
    array, found = convert(values, own, column)
    _add(problems, group, path, found)
    return array


def _add(problems: Problems, group: Group, path: str, found: Problems) -> None:
    """A record keeps its first problem."""
    for index, text in found.items():
        problems.setdefault(group.indexes[index], path + text)


def _order(groups: Sequence[Group], count: int) -> pa.Array | None:
    """For each record, its index in the joined groups, or null. None if one group has all records."""
    if len(groups) == 1 and len(groups[0].indexes) == count:
        return None
    places = {index: place for place, index in enumerate(chain.from_iterable(group.indexes for group in groups))}
    return pa.array(list(map(places.get, range(count))), pa.int32())


def _in_order(parts: list[pa.Array], order: pa.Array | None, column: pa.DataType) -> pa.Array:
    if order is None:
        return parts[0]
    return pa.concat_arrays(parts).take(order) if parts else pa.nulls(len(order), for_sql(column))


def _as_it_is(datas: list[bytes | None], column: pa.DataType, problems: Problems) -> pa.Array:
    try:
        return pa.array(datas, pa.binary()).cast(column)
    except pa.ArrowInvalid:
        pass
    texts: list[str | None] = []
    for index, data in enumerate(datas):
        try:
            texts.append(None if data is None else data.decode())
        except UnicodeDecodeError:
            texts.append(None)
            problems[index] = ": it is not UTF-8 text"
    return pa.array(texts, column)


def _timestamps(times_ms: pa.Array, problems: Problems) -> pa.Array:
    are_valid = pc.and_(pc.greater_equal(times_ms, 0), pc.less_equal(times_ms, TIME_MS_MAX))
    if not are_valid.false_count:
        return times_ms.cast(TIMESTAMP_MS)
    numbers = times_ms.to_pylist()
    problems |= {index: f": {one} is not a time in ms" for index, one in enumerate(numbers) if not NO_TIMESTAMP <= one <= TIME_MS_MAX}
    return pc.if_else(are_valid, times_ms, None).cast(TIMESTAMP_MS)


def _errors(problems: Mapping[str, Problems]) -> dict[int, str]:
    errors: dict[int, str] = {}
    for part, found in problems.items():
        for index, text in found.items():
            errors[index] = f"{errors[index]}; {part}{text}" if index in errors else part + text
    return errors


def _plain(name: str, records: Records, errors: Mapping[int, str]) -> pa.Array:
    """A column in which every value fits."""
    if name == "_partition":
        return records.partitions
    if name == "_offset":
        return records.offsets
    if name == "_tombstone":
        return records.are_tombstones
    if name == "_headers":
        return _headers(records.headers)
    if not errors:
        return pa.nulls(len(records), _TRAILING[name])
    rows = range(len(records))
    if name == "_error":
        return pa.array(list(map(errors.get, rows)), pa.string())
    return pa.array([(records.keys[row], records.values[row]) if row in errors else None for row in rows], RAW)


def _headers(encoded: list[bytes | None]) -> pa.Array:
    """Many records have the same headers, which are decoded once."""
    distinct = {one: index for index, one in enumerate(dict.fromkeys(encoded))}
    decoded = pa.array([list(read_headers(one)) for one in distinct], HEADERS)
    return decoded.take(pa.array(list(map(distinct.get, encoded)), pa.int32()))
