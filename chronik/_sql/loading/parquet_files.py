"""Reads Parquet files as one table. The types of all files count, and no value changes to fit another file's type."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from functools import reduce

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyarrow import types

from chronik._sql.errors import SqlError
from chronik._sql.fixing import is_bytes, is_text
from chronik._sql.loading.json_text import as_json, leaf_types
from chronik._sql.loading.reading import Part, Reading, Rows, names_of
from chronik._sql.loading.unknown_types import about_unknown_type, unknown_types
from chronik._sql.types import DIGITS_MAX, JSON, NULL, measured_decimal

BATCH_ROWS = 65_536
_UNITS = ("s", "ms", "us", "ns")
_INTERVAL = pa.month_day_nano_interval()
_ONLY_BYTES = ("BSON", "Geometry", "Geography", "Undefined")
"""Logical types that Arrow reads as their bytes. The last stands for those that it does not know."""
_BY_DUCKDB = "convert it in a query with --into, in which main.read_parquet(…) is DuckDB's own reader"


def parquet_rows(paths: Sequence[str], reading: Reading) -> Rows:
    """Raises SqlError, also while the parts are read."""
    files = [_ParquetFile(path) for path in paths]
    for file in files:
        for name, kind in file.unknown_types.items():
            reading.note(about_unknown_type(name, kind))
    names = names_of({file.path: list(file.types) for file in files}, reading.note)
    schema = pa.schema({name: _common_type(name, files, reading) for name in names})

    def parts() -> Iterator[Part]:
        rows = 0
        for file in files:
            for arrays in file.batches():
                count = len(next(iter(arrays.values())))
                fitted = [_fitted(arrays[one.name], one, file.path) if one.name in arrays else pa.nulls(count, one.type) for one in schema]
                yield Part(file.path, pa.record_batch(fitted, schema=schema))
                rows += count
                reading.progress(rows)

    return Rows(schema, parts())


class _ParquetFile:
    """One file, with the `types` that its columns have by the format. Arrow takes some of these for bytes, or cannot hold all their values."""

    def __init__(self, path: str) -> None:
        self.path = path
        with self._open("us") as file:
            schema = file.schema_arrow
            leaves = iter([file.schema.column(index) for index in range(len(file.schema))])
            has_variants = "(Variant" in str(file.schema)
        self._check_names(schema)
        if has_variants:
            raise SqlError("query", f"{path} has a column of the type VARIANT; {_BY_DUCKDB}")
        columns = {field.name: [next(leaves) for _ in leaf_types(field.type)] for field in schema}
        logical = {name: _logical_name(one) for name, own in columns.items() for one in own if _logical_name(one) in _ONLY_BYTES}
        self.unknown_types = logical | unknown_types(schema)
        self._in_nanoseconds = self._find_nanoseconds([name for name, own in columns.items() if any(one.physical_type == "INT96" for one in own)])
        if self._in_nanoseconds:
            with self._open("ns") as file:
                schema = pa.schema(fine if fine.name in self._in_nanoseconds else one for one, fine in zip(schema, file.schema_arrow, strict=True))
        self.types = {field.name: self._type_of(field, [one.converted_type for one in columns[field.name]]) for field in schema}

    def _open(self, int96_unit: str) -> pq.ParquetFile:
        try:
            return pq.ParquetFile(self.path, coerce_int96_timestamp_unit=int96_unit, pre_buffer=False, page_checksum_verification=True)
        except pa.ArrowException as error:
            raise SqlError("failed", f"{self.path} cannot be read as Parquet: {error}") from None

    def _check_names(self, schema: pa.Schema) -> None:
        """pandas stores an index of consecutive numbers only as a note of its own."""
        if not schema.names:
            raise SqlError("failed", f"{self.path} has no columns")
        for name in schema.names if len(set(schema.names)) < len(schema) else ():
            if schema.names.count(name) > 1:
                raise SqlError("failed", f"two columns of {self.path} have the name {name}; rename one")
        for index in (schema.pandas_metadata or {}).get("index_columns", ()):
            if isinstance(index, dict) and index.get("name") not in (None, *schema.names):
                advice = "pass write_topic pandas.read_parquet(…) instead of the path"
                raise SqlError("query", f"{self.path} has {index['name']} only as an index of pandas; {advice}")

    def _type_of(self, field: pa.Field, meanings: Sequence[str]) -> pa.DataType:
        """`meanings`: Parquet's converted type of each leaf."""
        if field.type == pa.binary(12) and meanings == ["INTERVAL"]:
            return _INTERVAL
        if "INTERVAL" in meanings:
            raise SqlError("query", f"column {field.name} of {self.path} has intervals inside it; {_BY_DUCKDB}")
        if "ENUM" in meanings:
            return _with_texts(field.type, (one == "ENUM" for one in meanings))
        return field.type.value_type if types.is_dictionary(field.type) else field.type

    def _find_nanoseconds(self, names: list[str]) -> set[str]:
        """Spark's and Hive's INT96 has nanoseconds and any year, and 64 bits hold only one of the two. Arrow's nanoseconds wrap around."""
        fine = set()
        far = set()
        for micros, nanos in zip(self._read("us", names), self._read("ns", names), strict=True) if names else ():
            for name in names:
                for coarse, exact in zip(_leaves(micros[name]), _leaves(nanos[name]), strict=True):
                    if coarse.type == exact.type:
                        continue
                    wrapped = pc.multiply(coarse.cast(pa.int64()), 1000)
                    if pc.not_equal(wrapped, exact.cast(pa.int64())).true_count:
                        fine.add(name)
                    if pc.not_equal(pc.divide(wrapped, 1000), coarse.cast(pa.int64())).true_count:
                        far.add(name)
        for name in sorted(fine & far):
            raise SqlError("failed", f"column {name} of {self.path} has both nanoseconds and years outside 1677 to 2262; {_BY_DUCKDB}")
        return fine

    def _read(self, int96_unit: str, names: list[str] | None) -> Iterator[pa.RecordBatch]:
        with self._open(int96_unit) as file:
            try:
                yield from file.iter_batches(BATCH_ROWS, columns=names, use_threads=False)
            except (pa.ArrowException, OSError) as error:
                raise SqlError("failed", f"{self.path} cannot be read: {error}") from None

    def batches(self) -> Iterator[dict[str, pa.Array]]:
        fine = self._read("ns", None)
        for batch in self._read("us", None):
            arrays = dict(zip(self.types, batch.columns, strict=True))
            if self._in_nanoseconds:
                arrays |= {name: array for name, array in zip(self.types, next(fine).columns, strict=True) if name in self._in_nanoseconds}
            yield {name: _as_declared(array, self.types[name]) for name, array in arrays.items()}


def _logical_name(column: pq.ColumnSchema) -> str:
    return str(column.logical_type).partition("(")[0]


def _leaves(array: pa.Array) -> Iterator[pa.Array]:
    if types.is_struct(array.type):
        for child in array.flatten():
            yield from _leaves(child)
    elif types.is_nested(array.type):
        yield from _leaves(array.values)
    else:
        yield array


def _with_texts(kind: pa.DataType, are_texts: Iterator[bool]) -> pa.DataType:
    """`are_texts`: for each leaf."""
    if types.is_struct(kind):
        return pa.struct([(field.name, _with_texts(field.type, are_texts)) for field in kind])
    if types.is_map(kind):
        return pa.map_(_with_texts(kind.key_type, are_texts), _with_texts(kind.item_type, are_texts))
    if types.is_nested(kind):
        return pa.list_(_with_texts(kind.value_type, are_texts))
    return pa.string() if next(are_texts) else kind


def _as_declared(array: pa.Array, kind: pa.DataType) -> pa.Array:
    if kind != _INTERVAL:
        return array if array.type == kind else array.cast(kind)
    parts = [one and struct.unpack("<3I", one) for one in array.to_pylist()]
    return pa.array([one and (one[0], one[1], one[2] * 1_000_000) for one in parts], kind)


def _common_type(name: str, files: Sequence[_ParquetFile], reading: Reading) -> pa.DataType:
    """JSON if no other type holds the values of all files."""
    paths: dict[pa.DataType, str] = {}
    for file in files:
        if file.types.get(name, NULL) != NULL:
            paths.setdefault(file.types[name], file.path)
    common = reduce(_wider, paths) if paths else NULL
    if common == JSON and len(paths) > 1:
        kinds = " and ".join(f"{kind} in {path}" for kind, path in paths.items())
        if any(is_bytes(leaf) for kind in paths for leaf in leaf_types(kind)):
            raise SqlError("failed", f"column {name} has the types {kinds}; load these files separately")
        reading.note(f"column {name} has the types {kinds}. Each value keeps its own, and a query sees the column as JSON")
    return common


def _wider(one: pa.DataType, other: pa.DataType) -> pa.DataType:
    """An integer may not fit into a double, nor a far year into nanoseconds. The cast checks that."""
    both = (one, other)
    if one == other:
        return one
    if all(map(is_text, both)):
        return pa.large_string()
    if all(map(is_bytes, both)):
        return pa.large_binary()
    if all(map(types.is_timestamp, both)) and (one.tz is None) == (other.tz is None):
        return max(both, key=lambda kind: _UNITS.index(kind.unit))
    if pa.float64() in both and any(map(types.is_integer, both)):
        return pa.float64()
    if all(map(types.is_integer, both)) and pa.uint64() not in both:
        return pa.int64()
    if not all(types.is_integer(kind) or types.is_decimal(kind) for kind in both):
        return JSON
    whole = max(kind.precision - kind.scale if types.is_decimal(kind) else 20 for kind in both)
    scale = max(kind.scale if types.is_decimal(kind) else 0 for kind in both)
    return measured_decimal(whole, scale) if whole + scale <= DIGITS_MAX else JSON


def _fitted(array: pa.Array, field: pa.Field, path: str) -> pa.Array:
    if array.type == field.type:
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), field.type)
    if field.type == JSON:
        return as_json(array, f"column {field.name} of {path}")
    try:
        return array.cast(field.type)
    except pa.ArrowException as error:
        reason = f"column {field.name} of {path} does not fit the type {field.type} that it has in another file ({error})"
        raise SqlError("failed", f"{reason}; load these files separately") from None
