"""Finds what a round changes in a table with one row for each key. The newest record of a key is the one that `latest` gives.

A round is one commit, however long it is. A key can be in several partitions, and a deleted key leaves no row behind. So if a part were
committed early, an older record from another partition could bring that key back.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from tempfile import TemporaryDirectory
from typing import NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.errors import SqlError
from chronik._sql.export.recasting import recast_rows
from chronik._sql.export.spool import Spool
from chronik._sql.fixing import fitted

IDENTITY = ("_key", "_partition", "_offset", "_timestamp")
_BATCH_ROWS = 65_536
_CHANGES = """
create table new as from new_rows;
create table ranked as
    from (
        from (from new union all by name from old_rows semi join new on old_rows._key is not distinct from new._key)
        select *, row_number() over (partition by _partition, _key order by number desc nulls last) = 1 as is_last
    )
    select *, row_number() over (partition by _key order by is_last desc, _timestamp desc, _partition desc) = 1 as is_newest;
create table written as from ranked where is_newest and not deletes;
create table outdated as
    select old.*, written.number is not null as is_overwritten
    from (from ranked where number is null and not is_newest) as old
    left join written
        on (old._partition, old._offset) = (written._partition, written._offset) and old._key is not distinct from written._key;
"""
"""`number`: that of a new row in its round, and null for a stored one. A topic that was restored has its old offsets again."""


class Changes(NamedTuple):
    """`numbers`: of the new rows that are written, in their order. `removed`: the identities of the stored rows that go.

    `offsets`: of all stored rows that go or are overwritten, in their order.
    """

    numbers: pa.Array
    removed: pa.Table
    offsets: pa.Array


def find_changes(schema: pa.Schema, new: Spool, old: Iterable[pa.RecordBatch]) -> Changes:
    """`old`: the columns IDENTITY of the table. Raises SqlError."""
    identity = pa.schema(map(schema.field, IDENTITY))
    numbered = pa.schema([*identity, pa.field("number", pa.int64()), pa.field("deletes", pa.bool_())])
    config: dict[str, str | bool | int | float | list[str]] = {"autoinstall_known_extensions": False, "autoload_known_extensions": False}
    failures: list[SqlError] = []
    with TemporaryDirectory() as folder, duckdb.connect(config={**config, "temp_directory": folder}) as connection:
        connection.register("new_rows", pa.RecordBatchReader.from_batches(numbered, _numbered(new, numbered)))
        connection.register("old_rows", pa.RecordBatchReader.from_batches(identity, _noting_errors(old, failures)))
        try:
            connection.execute(_CHANGES)
            numbers = connection.sql("select number from written order by number").to_arrow_table()
            removed = connection.sql("select _key, _partition, _offset from outdated where not is_overwritten").to_arrow_table()
            offsets = connection.sql("select distinct _offset from outdated order by _offset").to_arrow_table()
        except duckdb.Error as error:
            raise next(iter(failures), SqlError("failed", f"the newest record of each key cannot be found: {error}")) from None
    return Changes(numbers["number"].combine_chunks(), removed, offsets["_offset"].combine_chunks())


def changed_rows(schema: pa.Schema, new: Spool, changes: Changes) -> Iterator[pa.RecordBatch]:
    """The rows to write, and a tombstone with the place and key of each row to remove."""
    start = 0
    first = 0
    for batch in new:
        end = bisect_left(changes.numbers, start + len(batch), key=lambda number: number.as_py())
        yield batch.take(pc.subtract(changes.numbers[first:end], start))
        start += len(batch)
        first = end
    for batch in changes.removed.to_batches(_BATCH_ROWS):
        named = pa.schema([*map(schema.field, batch.schema.names), schema.field("_tombstone")])
        arrays = [*batch.columns, pa.repeat(True, len(batch))]
        yield recast_rows(pa.RecordBatch.from_arrays(list(map(fitted, arrays, named.types)), schema=named), schema)


def _noting_errors(batches: Iterable[pa.RecordBatch], failures: list[SqlError]) -> Iterator[pa.RecordBatch]:
    """DuckDB passes on only the text of an error, but its class says whether the export tries again."""
    try:
        yield from batches
    except SqlError as error:
        failures.append(error)
        raise


def _numbered(new: Spool, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    start = 0
    for batch in new:
        numbers = pa.arange(start, start + len(batch))
        yield pa.RecordBatch.from_arrays([*(batch[name] for name in IDENTITY), numbers, are_deletes(batch)], schema=schema)
        start += len(batch)


def are_deletes(batch: pa.RecordBatch) -> pa.Array:
    """Tombstones, and the deletes of Debezium."""
    found = batch["_tombstone"]
    for deletes in (one for event in _events(batch) for one in _debezium_deletes(event)):
        found = pc.or_(found, deletes.fill_null(False))
    return found


def count_truncates(batch: pa.RecordBatch) -> int:
    """Those of Debezium. They cannot be applied, because they have no place among the records of other partitions."""
    return sum(pc.equal(event["op"], "t").true_count for event in _events(batch) if _is_envelope(event))


def _events(batch: pa.RecordBatch) -> Iterator[dict[str, pa.Array]]:
    """The fields that may be those of Debezium's events. JSON with a schema has them in `payload`."""
    yield dict(zip(batch.schema.names, batch.columns, strict=True))
    if {"schema", "payload"} <= set(batch.schema.names) and pa.types.is_struct(batch["payload"].type):
        yield dict(zip(batch["payload"].type.names, batch["payload"].flatten(), strict=True))


def _is_envelope(event: dict[str, pa.Array]) -> bool:
    return "op" in event and event["op"].type == pa.string() and bool({"before", "after"} & event.keys())


def _debezium_deletes(event: dict[str, pa.Array]) -> Iterator[pa.Array]:
    """An event has `op`, `before` and `after`. Its flattened form has `__deleted`."""
    if _is_envelope(event):
        is_delete = pc.equal(event["op"], "d")
        yield pc.and_(is_delete, event["after"].is_null()) if "after" in event else is_delete
    if "__deleted" in event and event["__deleted"].type in (pa.string(), pa.bool_()):
        yield pc.equal(event["__deleted"].cast(pa.string()), "true")
