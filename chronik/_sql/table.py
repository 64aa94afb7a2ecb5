"""A topic as a table: the scanner, which turns its records into Arrow batches, and the form in which DuckDB takes it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from typing import Any

import pyarrow as pa
import pyarrow.acero  # filters import it at their first use, when a confined process can no longer
import pyarrow.compute as pc
import pyarrow.dataset as ds

from chronik._sql import fixing, reading
from chronik._sql.columns import POSITION, Columns, content_of
from chronik._sql.errors import SqlError
from chronik._sql.inference import Inference
from chronik._sql.link import Link
from chronik._sql.pruning import Filter
from chronik._sql.records import BatchError, Records
from chronik._sql.report import Misfits, Report
from chronik._sql.sampling import sample
from chronik._sql.source import Source, Topic
from chronik._sql.window import Window
from chronik._sql.writers import Writers


class Table:
    """The constructor fixes the ends of the partitions and the columns, so every scan sees the same records. Everything raises SqlError."""

    def __init__(self, link: Link, report: Report, name: str, window: Window, fixed: pa.Schema | None = None) -> None:
        self.name = name
        self._link = link
        self._report = report
        self._window = window
        self._topic = link.patiently(link.source.describe, name)
        self._spans = reading.spans_of(link, self._topic, window)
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
        forms = keys.form(), values.form()
        if fixed is not None:
            forms = fixing.key_form(fixed, forms[0]), fixing.value_form(content_of(fixed), forms[1])
        for form in forms:
            if form.note:
                report.note(form.note)
        self._columns = Columns(writers, *forms)
        self.schema = self._columns.schema

    @property
    def topic(self) -> Topic:
        return self._topic

    @property
    def spans(self) -> reading.Spans:
        return self._spans

    def reader(self, names: Sequence[str] | None = None, condition: pc.Expression | None = None) -> pa.RecordBatchReader:
        """The rows that match `condition`, each partition in its order. Reads only when a batch is asked for."""
        names = self.schema.names if names is None else list(names)
        return pa.RecordBatchReader.from_batches(pa.schema(map(self.schema.field, names)), self._reporting(names, condition))

    def _reporting(self, names: list[str], condition: pc.Expression | None) -> Iterator[pa.RecordBatch]:
        """Arrow passes only the text of an error on to DuckDB, so the report keeps the error itself."""
        try:
            try:
                yield from self._scan(names, None if condition is None else Filter(condition, self.schema))
            except BatchError as error:
                raise SqlError("failed", f"{self.name}: {error}") from None
        except SqlError as error:
            self._report.fail(error)
            raise error.with_traceback(None) from None

    def _scan(self, names: list[str], condition: Filter | None) -> Iterator[pa.RecordBatch]:
        needed = list(dict.fromkeys([*names, *(condition.columns if condition else ())])) or ["_partition"]
        is_on_position = condition is not None and condition.columns <= POSITION.keys()
        may_filter_first = is_on_position and not set(needed) <= POSITION.keys()
        misfits = Misfits(self.name, 0, "")
        for records in self._read(condition):
            matching = self._matching(records, condition) if records and condition is not None and may_filter_first else None
            records = records if matching is None else matching
            if not records:
                continue
            batch, errors = self._columns.convert(records, needed)
            if errors:
                row = min(errors)
                first = misfits.first or f"partition {records.partitions[row]}, offset {records.offsets[row]}: {errors[row]}"
                misfits = Misfits(self.name, misfits.count + len(errors), first)
                self._report.count(misfits, is_hidden="_error" not in needed and "_raw" not in needed)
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


class Dataset(ds.Dataset):  # type: ignore[misc]
    """DuckDB gives a dataset the columns and the filter of each scan, and uses nothing else. Arrow's own scanner would read ahead of a LIMIT."""

    def __init__(self, table: Table) -> None:
        self._table = table

    @property
    def schema(self) -> pa.Schema:
        return self._table.schema

    def scanner(self, columns: Sequence[str] | None = None, filter: pc.Expression | None = None) -> Any:
        return _Scanner(self._table.reader(columns, filter))


class _Scanner:
    def __init__(self, reader: pa.RecordBatchReader) -> None:
        self._reader = reader

    def to_reader(self) -> pa.RecordBatchReader:
        return self._reader
