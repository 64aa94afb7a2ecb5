"""Decides which columns an exported table needs for the records that come."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field, replace
from itertools import accumulate, chain

import pyarrow as pa
import pyarrow.compute as pc

from chronik._sql.columns import content_of
from chronik._sql.decoding import Part, decode, split_by_schema
from chronik._sql.errors import SqlError
from chronik._sql.export import layout, raw
from chronik._sql.export.rows import Rows, refitted, rows_of
from chronik._sql.export.stored import Stored
from chronik._sql.export.widening import Evidence, Widening, bound, with_hints
from chronik._sql.hints import Hints
from chronik._sql.inference import Inference
from chronik._sql.link import Link
from chronik._sql.records import Records
from chronik._sql.window import SAMPLE_RECORDS
from chronik._sql.writers import Writers

TEXTS_MAX = SAMPLE_RECORDS // 2
"""A table with more values that are plain text is not given columns without being asked."""
_STRUCTURED = r"^[{\x00]"
"""How a JSON object begins, or a value that names its schema."""


@dataclass(frozen=True, slots=True)
class Rules:
    """What the user and the table say about the columns. `computed`: the names of those that no record fills."""

    hints: Hints = field(default_factory=dict)
    computed: Collection[str] = ()
    may_rewrite: bool = True
    needs_keys: bool = False


class Converter:
    """Turns records into rows, and changes `schema` as they need it. Everything raises SqlError and BatchError.

    `schema`: at first that of the table. Every row of `stored` fits it at all times, unless a hint says otherwise.
    """

    def __init__(self, link: Link, topic: str, schema: pa.Schema, stored: Stored, rules: Rules) -> None:
        self.schema = schema
        self._topic = topic
        self._stored = stored
        self._rules = rules
        self._writers = Writers(link)

    def prepare(self, sample: list[Records]) -> None:
        """Give the table the columns that it lacks altogether."""
        keys, values = self._infer(sample)
        value = values.form()
        if value.note and not content_of(self.schema):
            raise SqlError("failed", f"{value.note}. To export them as bytes, create the table with a binary column _value")
        self._complete(keys, values)

    def convert(self, records: Records) -> Rows:
        """Only records that do not fit are inspected, so a steady topic costs what a scan costs."""
        if not content_of(self.schema) and records.are_tombstones.false_count:
            self.prepare([records])
        rows = rows_of(self._writers, records, self.schema)
        has_unsplit_values = self._has_unsplit_values(records, rows.batch)
        if has_unsplit_values and self._may_split_values() and self._split_values([records]):
            return self.convert(records)
        suspects = sorted({*rows.errors, *self._framed_keys(rows.batch)})
        if suspects:
            misfits = records.take(pa.array(suspects))
            self._learn(lambda: [misfits], self._stored.with_rows(_without_keys(rows.batch, suspects)), is_rebuild=False)
            rows = rows_of(self._writers, records, self.schema)
        return rows._replace(has_unsplit_values=has_unsplit_values)

    def rebuild(self, sample: list[Records]) -> None:
        """Choose the columns that hold all stored rows. `sample`: of the topic, whose records declare types."""
        if "_value" in self.schema.names and layout.is_verbatim(self.schema.field("_value")):
            self._split_values([])
        self._learn(lambda: chain(sample, raw.stored_records(self._stored, with_values=False)), self._stored, is_rebuild=True)

    def rows_of(self, records: Records) -> pa.RecordBatch:
        """For records that were converted before, and so change no column."""
        return rows_of(self._writers, records, self.schema).batch

    def refitted(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Rows that were made with earlier columns. Raises LossError."""
        return refitted(self._writers, batch, self.schema)

    def _complete(self, keys: Inference, values: Inference) -> None:
        value = values.form()
        if value.is_decoded:
            value = replace(value, type=values.decoded_type())
        is_known = values.has_values or value.is_decoded
        self.schema = layout.completed(self.schema, keys.form(), value if is_known else None, self._rules.computed)
        if value.has_schemas:
            self.schema = layout.with_schema_columns(self.schema)
        self._apply_hints()

    def _apply_hints(self) -> None:
        self._set_fields(with_hints(self._fields(), self._rules.hints))

    # -- records that do not fit --------------------------------------------------------------------------------------

    def _learn(self, chunks: Callable[[], Iterable[Records]], stored: Stored, is_rebuild: bool) -> None:
        keys, values = self._infer(chunks())
        key_type = keys.decoded_type()
        value_type = values.decoded_type()
        if self._rules.may_rewrite:
            self._set_fields(bound(self._fields(), value_type, stored))
        self.schema = layout.extended(self.schema, key_type, value_type, self._rules.computed)
        if values.form().has_schemas:
            self.schema = layout.with_schema_columns(self.schema)
        if self._rules.may_rewrite:
            widening = Widening(stored, self._rules.hints, is_rebuild)
            for records in chunks():
                self._widen(widening, records, {"key": key_type, "value": value_type})
            self._revise_verbatim("_key", keys, stored, may_be_binary=is_rebuild or self._rules.needs_keys)
            self._revise_verbatim("_value", values, stored, may_be_binary=is_rebuild)
        self._apply_hints()

    def _widen(self, widening: Widening, records: Records, seen: dict[Part, pa.DataType]) -> None:
        if self._fields():
            self._set_fields(widening.revised_fields(self._fields(), self._evidence(records, "value", seen["value"])))
        for part, kind in seen.items():
            name = f"_{part}"
            if name in self.schema.names and not layout.is_verbatim(self.schema.field(name)):
                self._set_fields([widening.revised(self.schema.field(name), self._evidence(records, part, kind), (name,), "")])

    def _evidence(self, records: Records, part: Part, seen: pa.DataType) -> Evidence:
        groups = [group for framed in split_by_schema(records, part) for group in decode(self._writers, framed, None, {})]
        return Evidence(seen, [(group.values, group.writer.type) for group in groups])

    def _revise_verbatim(self, name: str, inference: Inference, stored: Stored, may_be_binary: bool) -> None:
        """Keys are text until one says otherwise."""
        if not self._is_plain_text(name) or not inference.has_values:
            return
        form = inference.form()
        if name == "_key" and layout.is_inferred(self.schema.field(name)) and stored.is_empty((name,)):
            self._set_fields([layout.whole_field(name, form)])
        elif may_be_binary and not inference.is_utf8:
            self._set_fields([layout.retyped(self.schema.field(name), pa.binary())])

    def _framed_keys(self, batch: pa.RecordBatch) -> list[int]:
        """The rows whose keys seem to name a schema. Such a key is often valid text, too."""
        if not self._is_plain_text("_key") or not layout.is_inferred(self.schema.field("_key")):
            return []
        rows: list[int] = pc.indices_nonzero(pc.starts_with(batch["_key"], "\0")).to_pylist()
        return rows

    # -- a table that began with text -----------------------------------------------------------------------------------

    def _has_unsplit_values(self, records: Records, batch: pa.RecordBatch) -> bool:
        if not self._is_plain_text("_value") or not layout.is_inferred(self.schema.field("_value")):
            return False
        if 2 * _texts_in(batch["_value"]) >= batch["_tombstone"].false_count:
            return False
        _, values = self._infer([records])
        return values.is_mostly_decoded

    def _may_split_values(self) -> bool:
        counts = (_texts_in(array) for array, _ in self._stored.values(("_value",)))
        return self._rules.may_rewrite and all(total <= TEXTS_MAX for total in accumulate(counts))

    def _split_values(self, chunks: list[Records]) -> bool:
        """Replace `_value` by a column for each field, if most values have fields. The others will be in `_raw`."""
        keys, values = self._infer(chain(chunks, raw.stored_records(self._stored, with_values=True)))
        if not values.is_mostly_decoded or not pa.types.is_struct(values.decoded_type()):
            return False
        self.schema = self.schema.remove(self.schema.get_field_index("_value"))
        self._complete(keys, values)
        return True

    # -- columns --------------------------------------------------------------------------------------------------------

    def _infer(self, chunks: Iterable[Records]) -> tuple[Inference, Inference]:
        keys = Inference(self._writers, self._topic, "key")
        values = Inference(self._writers, self._topic, "value")
        for records in chunks:
            keys.add(records)
            values.add(records)
        return keys, values

    def _is_plain_text(self, name: str) -> bool:
        return name in self.schema.names and self.schema.field(name).type == pa.string() and layout.is_verbatim(self.schema.field(name))

    def _fields(self) -> list[pa.Field]:
        """The columns for the fields of the values."""
        return [one for one in content_of(self.schema) if one.name != "_value"]

    def _set_fields(self, fields: Iterable[pa.Field]) -> None:
        self.schema = pa.schema({one.name: one for one in chain(self.schema, fields)}.values())


def _texts_in(values: pa.Array) -> int:
    return int(pc.match_substring_regex(values, _STRUCTURED).false_count)


def _without_keys(batch: pa.RecordBatch, rows: list[int]) -> pa.RecordBatch:
    """These rows are converted again, so their keys do not decide the type of `_key`."""
    indexes = pa.arange(0, len(batch))
    others = pc.if_else(pc.is_in(indexes, pa.array(rows, pa.int64())), None, indexes)
    at = batch.schema.get_field_index("_key")
    return batch.set_column(at, batch.schema.field(at), batch["_key"].take(others))
