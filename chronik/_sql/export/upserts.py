"""Finds what a round changes in a table with one row for each key. The newest record of a key is the one that `latest` gives.

A key can be in several partitions, and the table has only its newest record, or no row if that is a delete. So where a new record may be older
than one that the table lacks, the round reads the topic's earlier records again, from the time of the new one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from tempfile import TemporaryDirectory
from typing import NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.debezium import Path, are_deletes, left_out
from chronik._sql.errors import SqlError
from chronik._sql.export.recasting import recast_rows
from chronik._sql.export.spool import Spool
from chronik._sql.fixing import fitted

IDENTITY = ("_key", "_partition", "_offset", "_timestamp")
_BATCH_ROWS = 65_536
_RANKS = """
create or replace table ranked as
    from (
        from (from new union all by name from old)
        select *, row_number() over (partition by _partition, _key order by is_earlier, number desc nulls last) as age
    )
    select *, row_number() over (partition by _key order by age = 1 desc, _timestamp desc, _partition desc) as rank;
"""
"""`number`: that of a row in the round's spool, and null for a stored one. Offsets give no order, since a restored topic has its old ones again.

`age` is 1 for a key's last record in a partition, and `rank` is 1 for its newest.
"""
_DOUBTS = """
create table doubtful as
    from (from ranked where rank = 1 and number is not null) as newest
    left join old on old._key is not distinct from newest._key
    select newest._key, coalesce(epoch_ms(newest._timestamp), 0) as time_ms
    where not coalesce(newest._timestamp > old._timestamp or (newest._timestamp = old._timestamp and newest._partition >= old._partition), false);
"""
"""A stored row is newer than all else that earlier rounds have read of its key. So a record that is as new has no rival there."""
_CHANGES = """
create table written as from ranked where rank = 1 and not deletes;
create table outdated as
    select old.*, written.number is not null as is_overwritten
    from (from ranked where number is null and rank > 1) as old
    left join written
        on (old._partition, old._offset) = (written._partition, written._offset) and old._key is not distinct from written._key;
"""
_SOURCES = """
from (
    from (from ranked select *, min(rank) over (partition by _partition, _key) as partition_rank) as source
    join written on source._key is not distinct from written._key
    select written.number as target, source.number, source._key, source._partition, source._offset, source.deletes
    where written.number in (from lacking) and (source.number is null or source.number not in (from lacking))
    qualify row_number() over (partition by written.number order by partition_rank, source.age) = 1
)
select * exclude (deletes) where deletes is not true order by target
"""
"""For each written row that lacks a value, the newest row of its key that has it. A key that was deleted in between has none."""

ReadEarlier = Callable[[pa.Array, int], Iterable[pa.RecordBatch]]
"""Takes keys and a time in ms. Returns the rows before the round, from the first of that time in each partition. Other keys may be among them."""


class Changes(NamedTuple):
    """What a round does to the table."""

    numbers: pa.Array
    """Of the rows in the spool that are written, in their order."""
    removed: pa.Table
    """The identities of the stored rows that go."""
    offsets: pa.Array
    """Of all stored rows that go or are overwritten, in their order."""
    sources: dict[Path, pa.Table]
    """By field, the rows that have the values which Debezium has left out of the rows with the numbers in `target`."""


def find_changes(schema: pa.Schema, new: Spool, old: Iterable[pa.RecordBatch], read_earlier: ReadEarlier | None) -> Changes:
    """`old`: the columns IDENTITY of the table. The earlier rows that it reads are added to `new`. Raises SqlError."""
    config: dict[str, str | bool | int | float | list[str]] = {"autoinstall_known_extensions": False, "autoload_known_extensions": False}
    with TemporaryDirectory() as folder, duckdb.connect(config={**config, "temp_directory": folder}) as connection:
        ranking = _Ranking(connection, schema)
        try:
            ranking.begin(new, old)
            if read_earlier is not None:
                ranking.settle_doubts(new, read_earlier)
            return ranking.changes()
        except duckdb.Error as error:
            raise ranking.failure or SqlError("failed", f"the newest record of each key cannot be found: {error}") from None


class _Ranking:
    """Orders the records of each key of one round, in tables of DuckDB that have only their identities."""

    def __init__(self, connection: duckdb.DuckDBPyConnection, schema: pa.Schema) -> None:
        self.failure: SqlError | None = None
        """DuckDB passes on only the text of an error, but its class says whether the export tries again."""
        self._connection = connection
        self._identity = pa.schema(map(schema.field, IDENTITY))
        self._numbered = pa.schema([*self._identity, pa.field("number", pa.int64()), pa.field("deletes", pa.bool_())])
        self._count = 0
        self._lacking: dict[Path, list[pa.Array]] = {}
        """By field, the numbers of the rows that have Debezium's placeholder."""

    def begin(self, new: Spool, old: Iterable[pa.RecordBatch]) -> None:
        self._register("new_rows", self._numbered, map(self._with_numbers, new))
        self._register("old_rows", self._identity, old)
        self._connection.execute("create table new as select *, false as is_earlier from new_rows")
        self._connection.execute("create table old as from old_rows semi join new on old_rows._key is not distinct from new._key")
        self._connection.execute(_RANKS)

    def settle_doubts(self, spool: Spool, read_earlier: ReadEarlier) -> None:
        self._connection.execute(_DOUBTS)
        doubtful = self._connection.sql("from doubtful").to_arrow_table()
        if not len(doubtful):
            return
        earlier = []
        for batch in read_earlier(doubtful["_key"].combine_chunks(), pc.min(doubtful["time_ms"]).as_py()):
            spool.add(batch)
            earlier.append(self._with_numbers(batch))
        if earlier:
            self._register("earlier", self._numbered, earlier)
            self._connection.execute(
                "insert into new select *, true from earlier semi join doubtful on earlier._key is not distinct from doubtful._key"
            )
            self._connection.execute(_RANKS)

    def changes(self) -> Changes:
        self._connection.execute(_CHANGES)
        numbers = self._connection.sql("select number from written order by number").to_arrow_table()
        removed = self._connection.sql("select _key, _partition, _offset from outdated where not is_overwritten").to_arrow_table()
        offsets = self._connection.sql("select distinct _offset from outdated order by _offset").to_arrow_table()
        sources = {}
        for path, lacking in self._lacking.items():
            self._connection.register("lacking", pa.table({"number": pa.chunked_array(lacking)}))
            sources[path] = self._connection.sql(_SOURCES).to_arrow_table()
        return Changes(numbers["number"].combine_chunks(), removed, offsets["_offset"].combine_chunks(), sources)

    def _with_numbers(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        numbers = pa.arange(self._count, self._count + len(batch))
        self._count += len(batch)
        for path, mask in left_out(batch).items():
            self._lacking.setdefault(path, []).append(numbers.filter(mask))
        return pa.RecordBatch.from_arrays([*(batch[name] for name in IDENTITY), numbers, are_deletes(batch)], schema=self._numbered)

    def _register(self, name: str, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> None:
        def noting_errors() -> Iterator[pa.RecordBatch]:
            try:
                yield from batches
            except SqlError as error:
                self.failure = error
                raise

        self._connection.register(name, pa.RecordBatchReader.from_batches(schema, noting_errors()))


def rows_with_numbers(spool: Spool, numbers: pa.Array) -> Iterator[tuple[pa.Array, pa.RecordBatch]]:
    """Yield the rows that have these sorted numbers, each batch with its own."""
    start = 0
    first = 0
    for batch in spool:
        end = bisect_left(numbers, start + len(batch), key=lambda number: number.as_py())
        yield numbers[first:end], batch.take(pc.subtract(numbers[first:end], start))
        start += len(batch)
        first = end


def tombstones(schema: pa.Schema, removed: pa.Table) -> Iterator[pa.RecordBatch]:
    """One with the place and key of each row to remove."""
    for batch in removed.to_batches(_BATCH_ROWS):
        named = pa.schema([*map(schema.field, batch.schema.names), schema.field("_tombstone")])
        arrays = [*batch.columns, pa.repeat(True, len(batch))]
        yield recast_rows(pa.RecordBatch.from_arrays(list(map(fitted, arrays, named.types)), schema=named), schema)
