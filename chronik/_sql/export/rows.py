"""Converts chunks of records to rows of an exported table, and adds the columns that they need."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

import pyarrow as pa

from chronik._sql.columns import Columns, content_of
from chronik._sql.errors import SqlError
from chronik._sql.export import layout
from chronik._sql.fixing import fitted
from chronik._sql.inference import Form, Inference
from chronik._sql.link import Link
from chronik._sql.records import Records
from chronik._sql.topic_reader import columns_for
from chronik._sql.writers import Writers

_NO_VALUES = Form(pa.binary(), is_decoded=False)


class Rows(NamedTuple):
    """`errors`: by row, what does not fit."""

    batch: pa.RecordBatch
    errors: dict[int, str]


class Converter:
    """`schema`: that of the table, with what the records so far have added. Everything raises SqlError and BatchError."""

    def __init__(self, link: Link, topic: str, schema: pa.Schema) -> None:
        self.schema = schema
        self._topic = topic
        self._writers = Writers(link)

    def prepare(self, sample: list[Records]) -> None:
        """Give the table the columns that it lacks altogether. If they are those for values, their types are now fixed."""
        keys, values = self._infer(sample)
        value = values.form()
        has_values = any(records.are_tombstones.false_count for records in sample)
        if value.note and not content_of(self.schema):
            raise SqlError("failed", f"{value.note}. To export them as bytes, create the table with a binary column _value")
        if value.is_decoded:
            value = replace(value, type=values.decoded_type())
        self.schema = layout.completed(self.schema, keys.form(), value if has_values or value.is_decoded else None)
        if value.has_schemas:
            self.schema = layout.with_schema_columns(self.schema)

    def convert(self, records: Records) -> Rows:
        """Only records that do not fit are inspected, so a steady topic costs what a scan costs."""
        if not content_of(self.schema) and records.are_tombstones.false_count:
            self.prepare([records])
        rows = self._convert(records)
        if not rows.errors:
            return rows
        keys, values = self._infer([records.take(pa.array(sorted(rows.errors)))])
        self.schema = layout.widened(self.schema, keys.decoded_type(), values.decoded_type())
        if values.form().has_schemas:
            self.schema = layout.with_schema_columns(self.schema)
        return self._convert(records)

    def _infer(self, chunks: list[Records]) -> tuple[Inference, Inference]:
        keys = Inference(self._writers, self._topic, "key")
        values = Inference(self._writers, self._topic, "value")
        for records in chunks:
            keys.add(records)
            values.add(records)
        return keys, values

    def _convert(self, records: Records) -> Rows:
        columns = Columns(self._writers, layout.key_form(self.schema), layout.value_form(self.schema) or _NO_VALUES)
        names = columns_for(self.schema, columns.schema)
        batch, errors = columns.convert(records, [names[name] for name in self.schema.names])
        arrays = [fitted(array, field.type) for array, field in zip(batch.columns, self.schema, strict=True)]
        return Rows(pa.RecordBatch.from_arrays(arrays, schema=self.schema), errors)
