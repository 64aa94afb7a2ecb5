"""Decides how the keys and the values of a topic become columns, from a sample and from all versions of the topic's subject."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import reduce
from typing import Any

import pyarrow as pa

from chronik._sql import connect_json
from chronik._sql.arrays import Problems
from chronik._sql.avro import AvroSchema
from chronik._sql.decoding import Framed, Part, decode, is_utf8, split_by_schema
from chronik._sql.errors import SqlError
from chronik._sql.far_times import FarTimes
from chronik._sql.json_schema import JsonSchema
from chronik._sql.meanings import Meaning
from chronik._sql.protobuf import ProtobufMessage, ProtobufSchema
from chronik._sql.records import Records
from chronik._sql.shapes import Objects, Shape
from chronik._sql.types import NULL, settled, unify
from chronik._sql.writers import PLAIN_JSON, Writer, Writers

UNKNOWN_IDS_MAX = 20
"""Binary data can begin like any id. After so many, the registry is asked for no further ones."""
_CONTROL = re.compile(rb"[\x00-\x08]")
"""Numbers in binary form are often valid UTF-8."""


@dataclass(frozen=True, slots=True)
class Form:
    """`is_decoded`: by schemas, or as JSON. Otherwise `type` is string or binary, and the column has the data as it is."""

    type: pa.DataType
    is_decoded: bool
    note: str = ""
    """Why data that seems to have a schema is not decoded."""
    has_schemas: bool = False
    """Records name schemas of a registry."""


class Inference:
    """Of one part of the records. Values are decoded if at least half of them can be. Keys only if all have a schema, since they are compared."""

    def __init__(self, writers: Writers, topic: str, part: Part) -> None:
        self._writers = writers
        self._topic = topic
        self._part = part
        self._shape = Shape()
        self._times = FarTimes()
        self.meaning = Meaning()
        self._seen: dict[Writer, None] = {}
        self._count = 0
        self._framed = 0
        self._decoded = 0
        self._decoded_framed = 0
        self._is_text = True
        self.is_utf8 = True
        self._known_ids: set[bytes] = set()
        self._unknown_ids: set[bytes] = set()
        self._failure = ""

    @property
    def has_values(self) -> bool:
        return self._count > 0

    @property
    def is_json(self) -> bool:
        """With or without a schema."""
        return all(isinstance(writer, JsonSchema) for writer in self._seen)

    @property
    def is_mostly_decoded(self) -> bool:
        return 2 * self._decoded > self._count

    def objects(self) -> list[Objects]:
        """Those of the values that are JSON."""
        return list(self._shape.objects())

    def add(self, records: Records) -> None:
        if self._part == "value":
            self.meaning.declare_from_headers(records)
        for framed in split_by_schema(records, self._part):
            self._count += len(framed.indexes)
            self.is_utf8 = self.is_utf8 and is_utf8(b"\n".join([framed.schema_id, *framed.bodies]))
            self._is_text = self._is_text and not framed.schema_id and _is_text(b"\n".join(framed.bodies))
            if framed.schema_id and self._is_known(framed):
                self._decoded_framed += self._decode(framed)
            elif not framed.schema_id and self._part == "value":
                self._decode(framed)

    def _is_known(self, framed: Framed) -> bool:
        schema_id = framed.schema_id
        if not any(schema_id):
            return False
        self._framed += len(framed.indexes)
        if schema_id in self._known_ids or schema_id in self._unknown_ids or len(self._unknown_ids) >= UNKNOWN_IDS_MAX:
            return schema_id in self._known_ids
        try:
            self._writers.by_id(schema_id)
        except (ValueError, SqlError) as error:
            if isinstance(error, SqlError) and (self._part == "value" or error.kind == "stopped"):
                raise
            self._unknown_ids.add(schema_id)
            self._failure = self._failure or str(error)
            return False
        self._known_ids.add(schema_id)
        return True

    def _decode(self, framed: Framed) -> int:
        problems: Problems = {}
        count = 0
        for group in decode(self._writers, framed, None, problems):
            count += len(group.values)
            if group.values and group.writer not in self._seen:
                self._seen[group.writer] = None
                self._declare_meanings(group.writer)
            if isinstance(group.writer, JsonSchema):
                self._shape.add(group.values)
            else:
                self._times.add(group.values, group.writer.type)
            if group.writer is PLAIN_JSON:
                self._add_examples(group.values)
            self.meaning.add(group.values, group.writer.type)
        if framed.schema_id and problems:
            self._failure = self._failure or next(iter(problems.values())).removeprefix(": ")
        self._decoded += count
        return count

    def _add_examples(self, values: list[Any]) -> None:
        for example, meanings in connect_json.examples(values):
            self._shape.add([example])
            self.meaning.declare(meanings)

    def _declare_meanings(self, writer: Writer) -> None:
        """Only of schemas whose records were seen, because these can refute them."""
        if isinstance(writer, AvroSchema | JsonSchema) and self._part == "value":
            self.meaning.declare(writer.meanings())

    def form(self) -> Form:
        is_enough = self._decoded == self._count if self._part == "key" else 2 * self._decoded >= self._count
        has_no_values = self._part == "value" and not self._count
        declared = self._declared() if self._decoded_framed or has_no_values else []
        is_declared = bool(declared) and self._part == "value"
        writers = [*declared, *self._seen]
        if writers and (is_enough or is_declared):
            has_schemas = any(writer is not PLAIN_JSON for writer in writers)
            return Form(settled(self._type_of(self._writers.align(writers))), is_decoded=True, has_schemas=has_schemas)
        seems_framed = self._failure and 2 * self._framed >= self._count
        note = f"the {self._part}s of {self._topic} are shown as bytes, although they seem to have a schema. Of the first: {self._failure}"
        return Form(pa.string() if self._is_text else pa.binary(), is_decoded=False, note=note if seems_framed else "")

    def decoded_type(self) -> pa.DataType:
        """The type of all that could be decoded, however little. It is NULL where no value was seen."""
        return self._type_of(self._writers.align([*(self._declared() if self._decoded_framed else ()), *self._seen]))

    def _declared(self) -> list[Writer]:
        """The versions of the subject. Without them, the records of a version that the sample lacks report what is missing."""
        try:
            versions = self._writers.of_subject(f"{self._topic}-{self._part}")
        except SqlError as error:
            is_optional = error.kind in ("denied", "no_registry") or (error.kind == "unreachable" and not self._count)
            if not is_optional:
                raise
            return []
        names = {one.name for one in self._seen if isinstance(one, ProtobufMessage)}
        found: list[Writer] = []
        for version in versions:
            try:
                found += version.messages(names) if isinstance(version, ProtobufSchema) else [version]
            except ValueError:
                continue  # a record of this version reports why
        return found

    def _type_of(self, writers: list[Writer]) -> pa.DataType:
        declared = Shape()
        for writer in writers:
            if isinstance(writer, JsonSchema):
                writer.declare(declared)
                writer.declare(self._shape)
        types = [writer.type for writer in writers if not isinstance(writer, JsonSchema)]
        unified = reduce(unify, [*types, _in_order_of(declared.type(), self._shape.type())], NULL)
        return self.meaning.typed(self._times.widened(unified))


def _in_order_of(declared: pa.DataType, inferred: pa.DataType) -> pa.DataType:
    """`inferred`, with its fields in the order of the schemas."""
    if not (pa.types.is_struct(declared) and pa.types.is_struct(inferred)):
        return inferred
    names = dict.fromkeys([*declared.names, *inferred.names])
    return pa.struct([inferred.field(name) for name in names])


def _is_text(data: bytes) -> bool:
    return is_utf8(data) and not _CONTROL.search(data)
