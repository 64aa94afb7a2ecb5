"""A topic as a table: the scanner, which turns its records into Arrow batches, and the form in which DuckDB takes it."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from dataclasses import replace
from difflib import get_close_matches
from typing import Any

import pyarrow as pa
import pyarrow.acero  # filters import it at their first use, when a confined process can no longer
import pyarrow.compute as pc
import pyarrow.dataset as ds
from pyarrow.fs import LocalFileSystem

from chronik._sql import fixing, reading
from chronik._sql.columns import OF_SCHEMA, POSITION, VALUE_BYTES, Columns, content_of
from chronik._sql.errors import SqlError
from chronik._sql.hints import hinted, parse_hints, paths_of
from chronik._sql.inference import Inference
from chronik._sql.link import Link
from chronik._sql.new_fields import NewFields
from chronik._sql.numbers.digits import Digits, measure, number_types, with_numbers
from chronik._sql.pruning import Filter
from chronik._sql.records import BatchError, Records
from chronik._sql.report import Misfits, Report
from chronik._sql.sampling import sample
from chronik._sql.source import Source, Topic
from chronik._sql.types import without_uuids
from chronik._sql.window import Window
from chronik._sql.writers import Writers

TRANSACTION_WAIT_S = 1.0
TRANSACTION_POLL_S = 0.05
AHEAD_MS_MAX = 60_000
_NO_FILE = "/dev/null/this DuckDB scans tables in a way that Chronik does not support; upgrade Chronik, or downgrade DuckDB"
"""Arrow's error quotes the name."""

Watch = Callable[[Sequence[str]], Callable[[pa.RecordBatch], None]]
"""Gets the columns of a scan when it begins, and returns a function that gets its batches before they are filtered."""
Amend = Callable[[Iterator[pa.RecordBatch]], Iterator[pa.RecordBatch]]
"""Gets the batches of a scan, and returns those that the query sees."""


class Table:
    """The constructor fixes the ends of the partitions and the columns, so every scan sees the same records. Everything raises SqlError."""

    def __init__(self, link: Link, report: Report, name: str, window: Window, fixed: pa.Schema | None = None, has_uuids: bool = True) -> None:
        self.name = name
        self._link = link
        self._report = report
        self._window = window
        hints = parse_hints(window.types)
        is_continued = window.after is not None  # the next read returns what a transaction hides from this one
        self._topic: Topic = link.with_retries(link.source.describe, name) if is_continued else _describe(link, report, name)
        self._spans = reading.spans_of(link, self._topic, window)
        self.is_cut = sum(map(len, self._spans.values())) < sum(one.last_stable_offset - one.log_start_offset for one in self._topic.ranges)
        if (window.since_ms or 0) > 1000 * time.time() + AHEAD_MS_MAX:
            report.note("since is in the future; check its date, time zone and unit")
        writers = Writers(link)
        keys = Inference(writers, name, "key")
        values = Inference(writers, name, "value")
        self.sampled = 0
        try:
            for records in sample(link, self._topic, self._spans, window.sample):
                keys.add(records)
                values.add(records)
                self.sampled += len(records)
        except BatchError as error:
            raise SqlError("failed", f"{name}: {error}") from None
        self.is_all_sampled = (
            window.sample is None or sum(one.last_stable_offset - one.log_start_offset for one in self._topic.ranges) <= window.sample
        )
        value = values.form()
        forms = keys.form(), replace(value, type=hinted(value.type if has_uuids else without_uuids(value.type), hints))
        self.hinted_paths = hints.keys() & set(paths_of(value.type)) if hints else set()
        self.typed_texts = [path for path in values.meaning.typed_paths() if ".".join(path) not in hints]
        """The fields that are texts in the records, and have their declared types here."""
        self.is_json = values.is_json
        self.objects = values.objects()
        self.is_undecided = not values.has_values and not value.is_decoded
        """No record has said yet which columns the topic has."""
        if fixed is not None:
            value = fixing.value_form(content_of(fixed), forms[1])
            forms = fixing.key_form(fixed, forms[0]), replace(value, has_schemas=bool(OF_SCHEMA.keys() & fixed.names))
        for form in forms:
            if form.note:
                report.note(form.note)
        self._writers = writers
        self._forms = forms
        self._columns = Columns(writers, *forms)
        self.schema = self._columns.schema
        self.renamed = self._columns.renamed
        may_lack_fields = fixed is None and not self.is_all_sampled and pa.types.is_struct(forms[1].type)
        self._new_fields = NewFields(writers, name, forms[1].type.names, report.note) if may_lack_fields else None

    def with_value_bytes(self) -> Table:
        """The same records of a topic with fields, with `_value` as a further column."""
        table = copy(self)
        table.schema = self.schema.append(VALUE_BYTES)
        return table

    def digits(self) -> list[Digits]:
        """Of each number in `schema`. Reads the sample again."""
        chunks = sample(self._link, self._topic, self._spans, self._window.sample)
        rows = (self._columns.convert(records, self.schema.names).batch.to_struct_array() for records in chunks)
        return measure(pa.struct(self.schema), rows)

    def may_retype(self) -> list[bool]:
        """Of each number in `schema`: those of the values may, but a double only if JSON has its digits."""
        content = {field.name for field in content_of(self.schema)}
        numbers = [(field.name, kind) for field in self.schema for kind in number_types(field.type)]
        return [name in content and (self.is_json or pa.types.is_decimal(kind)) for name, kind in numbers]

    def retyped(self, numbers: Sequence[pa.DataType]) -> Table:
        """The same records, with these types for the numbers in `schema`."""
        wanted = pa.schema(with_numbers(pa.struct(self.schema), iter(numbers)))
        key, value = self._forms
        kind = with_numbers(value.type, number_types(pa.struct(content_of(wanted))))
        table = copy(self)
        table._columns = Columns(self._writers, key, replace(value, type=kind))
        table.schema = table._columns.schema
        return table

    @property
    def topic(self) -> Topic:
        return self._topic

    @property
    def spans(self) -> reading.Spans:
        return self._spans

    def reader(self, names: Sequence[str] | None = None, condition: pc.Expression | None = None, watch: Watch | None = None) -> pa.RecordBatchReader:
        """The rows that match `condition`, each partition in its order. Reads only when a batch is asked for."""
        names = self.schema.names if names is None else list(names)
        return pa.RecordBatchReader.from_batches(pa.schema(map(self.schema.field, names)), self._reporting(names, condition, watch))

    def _reporting(self, names: list[str], condition: pc.Expression | None, watch: Watch | None) -> Iterator[pa.RecordBatch]:
        """Arrow passes only the text of an error on to DuckDB, so the report keeps the error itself."""
        try:
            try:
                yield from self._scan(names, None if condition is None else Filter(condition, self.schema), watch)
            except BatchError as error:
                raise SqlError("failed", f"{self.name}: {error}") from None
        except SqlError as error:
            self._report.fail(error)
            raise error.with_traceback(None) from None

    def _scan(self, names: list[str], condition: Filter | None, watch: Watch | None) -> Iterator[pa.RecordBatch]:
        needed = list(dict.fromkeys([*names, *(condition.columns if condition else ())])) or ["_partition"]
        is_on_position = condition is not None and condition.columns <= POSITION.keys()
        may_filter_first = is_on_position and not set(needed) <= POSITION.keys()
        misfits = Misfits(self.name, 0, "")
        inspect = None if watch is None else watch(needed)
        for records in self._read(condition):
            matching = self._matching(records, condition) if records and condition is not None and may_filter_first else None
            records = records if matching is None else matching
            if not records:
                continue
            batch, errors = self._columns.convert(records, needed, self._new_fields)
            if inspect is not None:
                inspect(batch)
            if errors:
                row = min(errors)
                first = misfits.first or f"partition {records.partitions[row]}, offset {records.offsets[row]}: {errors[row]}"
                misfits = Misfits(self.name, misfits.count + len(errors), first)
                self._report.count(misfits, is_hidden="_error" not in needed and "_raw" not in needed, is_first=misfits.count == len(errors))
            batches = [batch] if condition is None or matching is not None else pa.table(batch).filter(condition.expression).to_batches()
            yield from (one.select(names) for one in batches if one.num_rows)

    def _read(self, condition: Filter | None) -> Iterator[Records]:
        """The records of the window, without most of those that cannot match."""
        spans = self._spans
        earliest_ms = self._window.since_ms or 0
        if condition is not None:
            spans = {partition: condition.narrow(partition, span) for partition, span in spans.items()}
            bound_ms = condition.earliest_ms()
            if bound_ms > earliest_ms:
                earliest_ms = bound_ms
                spans = reading.from_time(self._link, self._topic, spans, earliest_ms)
        for records in reading.read(self._link, self._topic, spans, condition.seek if condition else None, counted=True):
            yield records.filter(pc.greater_equal(records.timestamps, earliest_ms)) if earliest_ms > 0 else records

    def _matching(self, records: Records, condition: Filter) -> Records | None:
        """Applies a filter on the position, so that only the values of these records are decoded. None if it would hide a misfit."""
        positions, errors = self._columns.convert(records, list({"_offset", *condition.columns}))
        if errors:
            return None
        rows = pa.table(positions).append_column("row", pa.arange(0, len(records))).filter(condition.expression)["row"]
        return records.take(rows.combine_chunks())


def _describe(link: Link, report: Report, name: str) -> Topic:
    """An open transaction hides all records behind its first. Most end within moments, so it is waited for; otherwise it is reported."""
    topic: Topic = link.with_retries(link.source.describe, name)
    written = {one.partition: one.high_watermark for one in topic.ranges}
    end_s = time.monotonic() + min(TRANSACTION_WAIT_S, link.patience_s)
    while True:
        held = [one for one in topic.ranges if one.last_stable_offset < written.get(one.partition, 0)]
        if not held:
            return topic
        if time.monotonic() >= end_s:
            break
        link.stopped.wait(TRANSACTION_POLL_S)
        topic = link.with_retries(link.source.describe, name)
    count = sum(written[one.partition] - one.last_stable_offset for one in held)
    report.note(
        f"an open transaction hides up to {count} of the newest records of {name}, also those of other producers. "
        f"It begins at partition {held[0].partition}, offset {held[0].last_stable_offset}. Run the query again when it has ended"
    )
    return topic


def explain_missing(source: Source, name: str, topics: list[str]) -> SqlError:
    """Why `name` is not among `topics`. A cluster does not list the topics that it refuses."""
    try:
        source.describe(name)
    except SqlError as error:
        if error.kind == "denied":
            return error
    by_lower = {topic.lower(): topic for topic in topics}
    nearest = [topic for topic in topics if topic.lower() == name.lower()] or [by_lower[one] for one in get_close_matches(name.lower(), by_lower, 1)]
    advice = f"did you mean {' or '.join(nearest)}?" if nearest else "`show tables` lists the topics"
    return SqlError("not_found", f"there is no topic {name}; {advice}")


class Dataset(ds.FileSystemDataset):  # type: ignore[misc]
    """DuckDB gives `scanner` the columns and the filter of each scan. Arrow's own scanner would read ahead of a LIMIT.

    To Arrow it is a dataset of one file that does not exist. So a DuckDB that bypasses `scanner` gets an error, and not an empty table.
    """

    def __init__(self, table: Table, watch: Watch | None = None, amend: Amend | None = None) -> None:
        file_format = ds.IpcFileFormat()
        super().__init__([file_format.make_fragment(_NO_FILE, LocalFileSystem())], table.schema, file_format)
        self._table = table
        self._watch = watch
        self._amend = amend

    def scanner(self, columns: Sequence[str] | None = None, filter: pc.Expression | None = None) -> Any:
        reader = self._table.reader(columns, filter, self._watch)
        return _Scanner(reader if self._amend is None else pa.RecordBatchReader.from_batches(reader.schema, self._amend(reader)))


class _Scanner:
    def __init__(self, reader: pa.RecordBatchReader) -> None:
        self._reader = reader

    def to_reader(self) -> pa.RecordBatchReader:
        return self._reader
