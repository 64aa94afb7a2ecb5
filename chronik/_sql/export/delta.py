"""A Delta table with the position of its export. Only this module and `marks` use deltalake.

A commit succeeds only as the very next version after the one whose position was read. So no two commits continue the same position.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

import pyarrow as pa
from deltalake import CommitProperties, DeltaTable, PostCommitHookProperties, write_deltalake
from deltalake.exceptions import CommitFailedError, DeltaError, TableNotFoundError

from chronik._sql.errors import SqlError
from chronik._sql.export import files
from chronik._sql.export.flushing import flush_version, folder_of
from chronik._sql.export.layout import DAY, NO_COLUMNS, check_usable
from chronik._sql.export.marks import Marks
from chronik._sql.export.spool import Spool
from chronik._sql.fixing import fitted
from chronik._sql.position import Position

_SETTINGS = {"delta.checkpointInterval": "10", "delta.logRetentionDuration": "interval 7 days"}
"""Of a new table. Each commit replays the log since the last checkpoint, and in a directory it lists the whole log."""
_GENERATED = b"delta.generationExpression"
_ESCAPE = re.compile(r"%[0-9a-fA-F]{2}")
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")
_COMMITS_SEARCHED = 20
_SAME_ROW = "t._partition = s._partition and t._offset = s._offset and (t._key is not distinct from s._key)"
_KEEP_LOG = PostCommitHookProperties(cleanup_expired_logs=False)
"""For appends, because a clean-up lists the whole log. It follows each merge of files instead."""

Batches = Iterable[pa.RecordBatch]


class OvertakenError(Exception):
    """Someone else has committed first, and nothing was changed."""


class StorageError(SqlError):
    """The table cannot be read or written. A commit that fails so may have happened."""


class Lake:
    """The Delta table of an export, which also stores its position.

    `position` and `schema` are those of the version that `load` has found, or that was committed since. `schema` has the columns that records
    fill, and `computed` the others. Raises SqlError. What commits raises OvertakenError, and after any of its errors `load` is due.
    """

    def __init__(self, uri: str, options: Mapping[str, str], topic: str, is_upsert: bool = False, by_day: bool = False) -> None:
        _check_path(uri)
        self.uri = uri
        self.is_upsert = is_upsert
        self.position: Position | None = None
        self.schema = NO_COLUMNS
        self.computed = NO_COLUMNS
        self._by_day = by_day
        self._options = dict(options)
        self._marks = Marks(topic, is_upsert)
        self._table: DeltaTable | None = None
        self._known: tuple[object, int] | None = None
        """The id and version of the table that has `position`."""

    @property
    def table_id(self) -> str | None:
        return None if self._table is None else str(self._table.metadata().id)

    @property
    def version(self) -> int | None:
        return None if self._table is None else self._table.version()

    @property
    def is_append_only(self) -> bool:
        return self._table is not None and self._table.metadata().configuration.get("delta.appendOnly", "").lower() == "true"

    @property
    def lacks_days(self) -> bool:
        """Whether the table exists without the partitions that were asked for."""
        return self._by_day and self._table is not None and DAY.name not in self.computed.names

    def load(self) -> None:
        with self._storing("read"):
            try:
                table = DeltaTable(self.uri, storage_options=self._options)
            except TableNotFoundError:
                self._table = None
                self._known = None
                self.position = None
                self.schema = NO_COLUMNS
                self.computed = NO_COLUMNS
                return
            if self._known != (table.metadata().id, table.version()):
                self.position = self._marks.read(table, self.uri)
            self._table = table
            self._known = table.metadata().id, table.version()
            fields = pa.schema(table.schema().to_arrow())
            self.schema = pa.schema(field for field in fields if not _is_computed(field))
            self.computed = pa.schema(filter(_is_computed, fields))
            if self.position is None:
                self._check_is_new(table)
        check_usable(self.schema)

    def _check_is_new(self, table: DeltaTable) -> None:
        topic = self._marks.topic
        if Marks(topic, not self.is_upsert).exist(table):
            kept = "every record; for --upsert, name a new table" if self.is_upsert else "one row for each key; add --upsert"
            raise SqlError("query", f"{self.uri} keeps {kept}")
        if table.file_uris():
            raise SqlError("query", f"{self.uri} has rows that no export of {topic} has written; name a new or an empty table")
        if self.is_upsert and self.is_append_only:
            raise SqlError("query", f"{self.uri} has the property delta.appendOnly, so --upsert cannot replace its rows; unset it")

    def exported_ms(self) -> int:
        """When the position last moved; 0 if that is unknown. A table that is written again keeps its position."""
        assert self._table is not None
        with self._storing("read"):
            commits = self._table.history(_COMMITS_SEARCHED)
        rounds = (one for one in commits if "chronik.position" in one and one.get("operationParameters", {}).get("mode") != "Overwrite")
        return max((int(one["timestamp"]) for one in rounds), default=0)

    def scan(self, names: Sequence[str], offsets: pa.Array | None = None) -> Iterator[pa.RecordBatch]:
        """Those of these columns that the table has, in this order. With sorted `offsets`, most rows that have others are left out."""
        fields = {field.name: field for field in (*self.schema, *self.computed)}
        schema = pa.schema(fields[name] for name in names if name in fields)
        if self._table is None or not schema:
            return
        condition = None if offsets is None else _covering("_offset", offsets)
        with self._storing("read"):
            for batch in pa.RecordBatchReader.from_stream(self._table.scan(schema.names, condition)):
                yield pa.RecordBatch.from_arrays([fitted(batch[field.name], field.type) for field in schema], schema=schema)

    # -- commits --------------------------------------------------------------------------------------------------------

    def append(self, schema: pa.Schema, batches: Batches, position: Position | None) -> None:
        """Commit the rows, the new columns and the position, or none of them."""
        is_extended = schema != self.schema
        with self._storing("write"):
            table = self._table or self._create(schema)
            with self._committing(table, position) as properties:
                rows = self._with_days(schema, batches)
                mode: Literal["merge"] | None = "merge" if is_extended else None
                write_deltalake(table, rows, mode="append", schema_mode=mode, commit_properties=properties, post_commithook_properties=_KEEP_LOG)
        if is_extended:
            self.load()

    def upsert(self, schema: pa.Schema, batches: Batches, offsets: pa.Array, position: Position) -> None:
        """Commit the rows and the position, or neither. A tombstone removes the row that has its place and key.

        `offsets`: of the rows that are removed or replaced. deltalake reads only the files that may have one of them.
        """
        assert self._table is not None
        ranges = _covering("t._offset", offsets)
        with self._storing("write"), self._committing(self._table, position) as properties:
            rows = self._with_days(schema, batches)
            columns = {_quoted(name): f"s.{_quoted(name)}" for name in rows.schema.names}
            condition = f"{_SAME_ROW} and ({ranges})"
            merge = self._table.merge(rows, condition, "s", "t", commit_properties=properties)
            merge.when_matched_delete("s._tombstone").when_matched_update(columns).when_not_matched_insert(columns, "not s._tombstone").execute()

    def rewrite(self, schema: pa.Schema, refit: Callable[[pa.RecordBatch], pa.RecordBatch]) -> None:
        """Replace all rows by those that `refit` makes of them, in one commit. The position stays.

        deltalake cannot read a table while it writes, so the rows wait in the temporary directory.
        """
        assert self._table is not None
        generated = [field for field in self.computed if field.name != DAY.name]
        whole = pa.schema([*schema, *generated])
        partitions = [DAY.name] if self.lacks_days else None
        with Spool() as spool:
            for batch in self.scan([*self.schema.names, *(field.name for field in generated)]):
                new = refit(batch.select(self.schema.names))
                spool.add(pa.RecordBatch.from_arrays([*new.columns, *(batch[field.name] for field in generated)], schema=whole))
            with self._storing("write"), self._committing(self._table, self.position) as properties:
                rows = self._with_days(whole, spool)
                write_deltalake(self._table, rows, partition_by=partitions, mode="overwrite", schema_mode="overwrite", commit_properties=properties)
        self.load()

    def maybe_merge_files(self) -> None:
        if self._table is None:
            return
        with self._storing("merge the files of"):
            for partition, sizes in self._file_sizes().items():
                target_bytes = files.merge_target(sizes, self._file_bytes())
                if target_bytes is not None:
                    self._merge_files(partition, target_bytes)

    def _merge_files(self, partition: tuple[tuple[str, str], ...], target_bytes: int) -> None:
        assert self._table is not None
        before = self._table.version()
        once = CommitProperties(max_commit_retries=0)
        filters = [(name, "=", value) for name, value in partition] or None
        with _flushing(self._table):
            self._table.optimize.compact(filters, target_size=target_bytes, max_concurrent_tasks=1, commit_properties=once)
        _clean_up_log(self._table)
        if self.version != before + 1:
            self.load()

    def _create(self, schema: pa.Schema) -> DeltaTable:
        days = [DAY] if self._by_day else []
        settings = _SETTINGS | ({"delta.targetFileSize": str(self._file_bytes())} if self.is_upsert else {})
        try:
            table = DeltaTable.create(
                self.uri,
                pa.schema([*schema, *days]),
                partition_by=[field.name for field in days] or None,
                configuration=settings,
                storage_options=self._options,
                commit_properties=CommitProperties(max_commit_retries=0),
            )
        except DeltaError:
            if not DeltaTable.is_deltatable(self.uri, self._options):
                raise
            raise OvertakenError from None
        if table.version():
            raise OvertakenError
        folder = folder_of(table.table_uri)
        if folder is not None:
            flush_version(folder, 0, [])
        self._table = table
        return table

    @contextmanager
    def _committing(self, table: DeltaTable, position: Position | None) -> Iterator[CommitProperties]:
        """Around a commit. Afterwards, the table may have still later versions."""
        version = table.version() + 1
        marks = [] if position is None else self._marks.of(position)
        notes = {} if position is None else {"chronik.position": str(position)}
        with _flushing(table):
            yield CommitProperties(notes, max_commit_retries=0, app_transactions=marks)
        if table.version() < version:
            raise SqlError("failed", f"deltalake has committed nothing to {self.uri}; report this as a fault of Chronik")
        self._known = table.metadata().id, version
        self.position = position
        if table.version() > version:
            self.load()

    def _with_days(self, schema: pa.Schema, batches: Batches) -> pa.RecordBatchReader:
        if not self._by_day and DAY.name not in self.computed.names:
            return pa.RecordBatchReader.from_batches(schema, batches)
        days = (batch.append_column(DAY, batch["_timestamp"].cast(pa.timestamp("us")).cast(DAY.type)) for batch in batches)
        return pa.RecordBatchReader.from_batches(schema.append(DAY), days)

    def _file_bytes(self) -> int:
        return files.UPSERT_FILE_BYTES if self.is_upsert else files.FILE_BYTES

    def _file_sizes(self) -> dict[tuple[tuple[str, str], ...], list[int]]:
        """By the names and values of their partition. A null is the empty text."""
        assert self._table is not None
        names = self._table.metadata().partition_columns
        actions = pa.table(self._table.get_add_actions(flatten=True))
        values = [actions[f"partition.{name}"].cast(pa.string()).fill_null("").to_pylist() for name in names]
        found = defaultdict(list)
        for size, *partition in zip(actions["size_bytes"].to_pylist(), *values, strict=True):
            found[tuple(zip(names, partition, strict=True))].append(size)
        return found

    @contextmanager
    def _storing(self, action: str) -> Iterator[None]:
        try:
            yield
        except SqlError, OvertakenError:
            raise
        except Exception as error:  # noqa: BLE001 - deltalake also raises plain Exceptions
            if isinstance(error, CommitFailedError) and self._has_newer_version():
                raise OvertakenError from None
            raise StorageError("failed", f"cannot {action} {self.uri}: {' '.join(_COLOUR.sub('', str(error)).split())}") from None

    def _has_newer_version(self) -> bool:
        try:
            return DeltaTable(self.uri, storage_options=self._options).version() != self.version
        except DeltaError, OSError:
            return False


@contextmanager
def _flushing(table: DeltaTable) -> Iterator[None]:
    """Around a commit."""
    folder = folder_of(table.table_uri)
    if folder is None:
        yield
        return
    version = table.version() + 1
    before = set(table.file_uris())
    yield
    flush_version(folder, version, set(table.file_uris()) - before)


def _check_path(uri: str) -> None:
    """deltalake would write the first version of such a table, and then look for it in another directory."""
    folder = folder_of(uri) if "://" in uri else Path(uri).expanduser().resolve()
    found = _ESCAPE.search(str(folder or ""))
    if found is not None:
        raise SqlError("query", f"deltalake cannot read a table in {folder}, because that path has {found[0]}; choose a directory without it")


def _is_computed(field: pa.Field) -> bool:
    return bool({_GENERATED, *DAY.metadata} & (field.metadata or {}).keys())


def _clean_up_log(table: DeltaTable) -> None:
    """Delete the expired versions, unless the table forbids it. By itself, deltalake 1.8 does so only in a commit that writes a checkpoint."""
    is_allowed = table.metadata().configuration.get("delta.enableExpiredLogCleanup", "true").lower() == "true"
    if is_allowed:
        table.cleanup_metadata()


def _covering(column: str, offsets: pa.Array) -> str:
    return " or ".join(f"{column} between {first} and {last}" for first, last in files.covering_ranges(offsets))


def _quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"
