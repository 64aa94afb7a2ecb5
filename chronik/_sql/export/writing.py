"""Collects the rows of an export, and commits them with the columns that they need."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, starmap
from typing import Self

import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.columns import content_of
from chronik._sql.debezium import PLACEHOLDER, count_truncates
from chronik._sql.errors import SqlError
from chronik._sql.export import layout, upserts
from chronik._sql.export.converter import Converter, Rules
from chronik._sql.export.delta import Lake, OvertakenError
from chronik._sql.export.kept_values import KeptValues
from chronik._sql.export.recasting import LossError
from chronik._sql.export.rows import Rows
from chronik._sql.export.spool import Spool
from chronik._sql.export.stored import Stored
from chronik._sql.export.widening import with_hints
from chronik._sql.hints import Hints
from chronik._sql.link import Link
from chronik._sql.position import Position
from chronik._sql.records import Records

ReadSince = Callable[[int], Iterable[Records]]
"""Takes a time in ms. Returns the records that earlier rounds have read, from the first of that time in each partition."""


@dataclass(slots=True)
class Tally:
    """Counts records. `first_misfit`: place and error of the first with an error. `unsplit`: those whose fields went into `_value`."""

    rows: int = 0
    misfits: int = 0
    first_misfit: str = ""
    keyless: int = 0
    unsplit: int = 0
    truncates: int = 0

    def add(self, other: Tally) -> None:
        self.rows += other.rows
        self.misfits += other.misfits
        self.first_misfit = self.first_misfit or other.first_misfit
        self.keyless += other.keyless
        self.unsplit += other.unsplit
        self.truncates += other.truncates


class Writing:
    """The rows of the next commit. A context manager, whose methods raise SqlError, BatchError and OvertakenError.

    A column gets a new type in a commit of its own, which leaves the position as it is. So the export may die between any two commits.
    """

    def __init__(self, link: Link, topic: str, lake: Lake, hints: Hints, warn: Callable[[str], None]) -> None:
        self._topic = topic
        self._lake = lake
        self._warn = warn
        self._spool = Spool()
        self._tally = Tally()
        rules = Rules(hints, lake.computed.names, may_rewrite=not lake.is_append_only, needs_keys=lake.is_upsert)
        self._converter = Converter(link, topic, lake.schema, Stored(self._scan), rules)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._spool.close()

    @property
    def size_bytes(self) -> int:
        return self._spool.size_bytes

    @property
    def rows(self) -> int:
        return self._tally.rows

    @property
    def lacks_columns(self) -> bool:
        schema = self._converter.schema
        return not content_of(schema) or not set(layout.OWN_NAMES) <= set(schema.names)

    def prepare(self, sample: list[Records]) -> None:
        is_keyless = bool(sample) and all(key is None for records in sample for key in records.keys)
        if is_keyless and self._lake.is_upsert and self._lake.position is None:
            raise SqlError("query", f"the records of {self._topic} have no keys, so --upsert would keep one row of them; leave it out")
        self._converter.prepare(sample)

    def begin(self) -> None:
        """After a commit. Others may have changed the columns since."""
        self._spool.close()
        self._spool = Spool()
        self._tally = Tally()
        self._converter.schema = self._lake.schema

    def add(self, records: Records) -> None:
        rows = self._converter.convert(records)
        tally = Tally(len(records), len(rows.errors), _described(rows, min(rows.errors)) if rows.errors else "")
        tally.unsplit = len(records) if rows.has_unsplit_values else 0
        if self._lake.is_upsert:
            _check_keys(rows)
            tally.keyless = rows.batch["_key"].null_count
            tally.truncates = count_truncates(rows.batch)
        self._spool.add(rows.batch)
        self._tally.add(tally)

    def commit(self, position: Position, read_since: ReadSince | None = None) -> Tally:
        """`position`: the one after the rows. `read_since`: for an upsert, unless no key can be in another partition."""
        schema = self._converter.schema
        self._refit_waiting_rows()
        if not layout.only_adds(self._lake.schema, schema):
            self._rewrite()
        if self._lake.is_upsert:
            self._upsert(schema, position, read_since)
        else:
            self._lake.append(schema, self._spool, position)
        return self._tally

    def rebuild(self, sample: list[Records]) -> None:
        if self._lake.is_append_only:
            raise SqlError("query", f"{self._lake.uri} has the property delta.appendOnly, so it cannot be rebuilt; unset it")
        if self._lake.lacks_days and layout.DAY.name in map(str.lower, self._lake.schema.names):
            raise SqlError("query", f"{self._lake.uri} has a column {layout.DAY.name} of its own; for --partition-by, name a new table")
        if self.lacks_columns:
            self._converter.prepare(sample)
        self._converter.rebuild(sample)
        self._rewrite()

    def _scan(self, names: Sequence[str]) -> Iterator[pa.RecordBatch]:
        yield from self._spool
        yield from self._lake.scan(names)

    def _refit_waiting_rows(self) -> None:
        schema = self._converter.schema
        if self._spool.has_only(schema):
            return
        with self._spool as earlier:
            self._spool = Spool()
            for batch in earlier:
                self._spool.add(self._converter.refitted(batch))

    def _rewrite(self) -> None:
        changes = ", ".join(layout.changes(self._lake.schema, self._converter.schema))
        if changes and self._lake.position is not None:
            self._warn(f"the table is written again, because its columns change: {changes}")
        version = self._lake.version or 0
        misfits = 0

        def refit(batch: pa.RecordBatch) -> pa.RecordBatch:
            nonlocal misfits
            new = self._converter.refitted(batch)
            misfits += len(new) - new["_error"].null_count
            return new

        try:
            self._lake.rewrite(self._converter.schema, refit)
        except LossError as error:
            raise SqlError("query", f"{self._lake.uri} is unchanged, because it would lose a value of {error}. Choose another --type") from None
        self._check_is_at(version + 1)
        if misfits:
            self._warn(f"rows of the table that still do not fit, and have _error and _raw: {misfits:,}")

    def _upsert(self, schema: pa.Schema, position: Position, read_since: ReadSince | None) -> None:
        is_empty = self._lake.position is None
        if not is_empty and not layout.only_adds(schema, self._lake.schema):
            version = self._lake.version or 0
            self._lake.append(schema, [], self._lake.position)
            self._check_is_at(version + 1)
        read_earlier = None if is_empty or read_since is None else partial(self._earlier_rows, read_since)
        changes = upserts.find_changes(schema, self._spool, [] if is_empty else self._lake.scan(upserts.IDENTITY), read_earlier)
        kept = KeptValues(changes.sources, self._spool, self._lake.scan)
        written = starmap(kept.fill, upserts.rows_with_numbers(self._spool, changes.numbers))
        rows = chain(written, upserts.tombstones(schema, changes.removed))
        if len(changes.offsets):
            self._lake.upsert(schema, rows, changes.offsets, position)
        else:
            self._lake.append(schema, rows, position)
        for name, count in kept.lacking.items():
            self._warn(
                f"Debezium has left out {name}, and no earlier row of the same key has it. Rows that keep its placeholder {PLACEHOLDER}: {count:,}. "
                "To get these values, let Debezium take a snapshot. With REPLICA IDENTITY FULL, it leaves none out"
            )

    def _earlier_rows(self, read_since: ReadSince, keys: pa.Array, time_ms: int) -> Iterator[pa.RecordBatch]:
        """Keys without a schema are compared before any value is decoded."""
        is_verbatim = layout.is_verbatim(self._converter.schema.field("_key"))
        for records in read_since(time_ms):
            wanted = records.filter(pc.is_in(pa.array(records.keys, pa.binary()), keys.cast(pa.binary()))) if is_verbatim else records
            if len(wanted):
                yield self._converter.rows_of(wanted)

    def _check_is_at(self, version: int) -> None:
        if self._lake.version != version:
            raise OvertakenError


def check_as_asked(lake: Lake, hints: Hints) -> None:
    """Raises SqlError if the table has other types or partitions than the user asks for."""
    if lake.lacks_days:
        raise SqlError("query", f"{lake.uri} is not partitioned by day. To write it again in that way, add --rebuild")
    content = content_of(lake.schema)
    changes = ", ".join(layout.changes(content, with_hints(content, hints)))
    if changes:
        raise SqlError("query", f"--type would change columns of {lake.uri}: {changes}. To write the table again, add --rebuild")


def _check_keys(rows: Rows) -> None:
    for row in rows.errors:
        if rows.batch["_raw"][row]["key"].is_valid and not rows.batch["_key"][row].is_valid:
            place = _described(rows, row)
            raise SqlError("failed", f"--upsert cannot tell which row is meant at {place}. Export to a new table, which gets keys of bytes")


def _described(rows: Rows, row: int) -> str:
    return f"partition {rows.batch['_partition'][row]}, offset {rows.batch['_offset'][row]}: {rows.errors[row]}"
