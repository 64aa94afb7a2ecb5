"""Makes records again from the rows that still have their bytes, so that they can be read with new columns. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa
import pyarrow.compute as pc

from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._sql.export import layout
from chronik._sql.export.stored import Stored
from chronik._sql.records import Chunk, Records

_ROWS_MAX = 8192
_NAMES = ("_raw", "_headers", "_key", "_value")


def stored_records(stored: Stored, with_values: bool) -> Iterator[Records]:
    for batch in stored.scan(_NAMES):
        for start in range(0, len(batch), _ROWS_MAX):
            part = batch.slice(start, _ROWS_MAX)
            rows = rows_with_bytes(part, with_values)
            if len(rows):
                yield records_of(part.take(rows))


def rows_with_bytes(batch: pa.RecordBatch, with_values: bool) -> pa.Array:
    """The indexes of the rows that did not fit. `with_values`: also of those whose `_value` is the data as it is."""
    none = pa.repeat(False, len(batch))
    has_raw = batch["_raw"].is_valid() if "_raw" in batch.schema.names else none
    has_value = batch["_value"].is_valid() if with_values and _is_verbatim(batch, "_value") else none
    return pc.indices_nonzero(pc.or_(has_raw, has_value))


def records_of(batch: pa.RecordBatch) -> Records:
    """They have neither the place nor the time of their rows. A key that was decoded, and fitted, is null."""
    records = []
    parts = zip(batch["_raw"].to_pylist(), _bytes_of(batch, "_key"), _bytes_of(batch, "_value"), batch["_headers"].to_pylist(), strict=True)
    for index, (raw, key, value, headers) in enumerate(parts):
        pairs = tuple((one["key"], one["value"]) for one in headers or ())
        records.append(Record(index, 0, raw["key"] if raw else key, raw["value"] if raw else value, pairs))
    chunk = Chunk()
    chunk.add(0, memoryview(build_batch(records)), 0, len(records))
    return chunk.unpack()


def _is_verbatim(batch: pa.RecordBatch, name: str) -> bool:
    return name in batch.schema.names and layout.is_verbatim(batch.schema.field(name))


def _bytes_of(batch: pa.RecordBatch, name: str) -> list[bytes | None]:
    found: list[bytes | None] = batch[name].cast(pa.binary()).to_pylist() if _is_verbatim(batch, name) else [None] * len(batch)
    return found
