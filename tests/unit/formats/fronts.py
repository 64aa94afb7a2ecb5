"""One schema in a registry in memory, as each front end reads and writes it."""

import json
from dataclasses import make_dataclass
from typing import TypedDict

import msgspec
import pydantic

from chronik._formats import exact_json
from chronik._kafka.records.reader import Record
from chronik._sql.loading.encoding import Encoder
from chronik._sql.loading.inputs import of_relation
from chronik._sql.loading.subjects import find_subject
from chronik._topics.schemas import Schemas
from chronik._topics.values import Values
from gateway.registry.codec import Codec
from tests.support.memory_source import MemorySource

PREFIX = b"\0\0\0\0\1"
CLASSES = {
    "dataclass": lambda kind: make_dataclass("C", [("v", kind)]),
    "TypedDict": lambda kind: TypedDict("C", {"v": kind}),
    "struct": lambda kind: msgspec.defstruct("C", [("v", kind)]),
    "renamed struct": lambda kind: msgspec.defstruct("C", [("other", kind)], rename={"other": "v"}),
    "model": lambda kind: pydantic.create_model("C", v=(kind, ...)),
    "strict model": lambda kind: pydantic.create_model("C", __config__={"strict": True}, other=(kind, pydantic.Field(alias="v"))),
    "pydantic dataclass": lambda kind: pydantic.dataclasses.dataclass(make_dataclass("C", [("v", kind)])),
    "root model": lambda kind: pydantic.RootModel[dict[str, kind]],
    "optional": lambda kind: make_dataclass("C", [("v", kind)]) | None,
    "union": lambda kind: pydantic.create_model("A", absent=(int, ...)) | pydantic.create_model("C", v=(kind, ...)),
    "dict": lambda kind: dict[str, kind],
}
"""Each makes a type for records whose one field is `v`."""


def field_of(value):
    value = getattr(value, "root", value)
    if isinstance(value, dict):
        return value["v"]
    return value.other if hasattr(value, "other") else value.v


def spelled(value):
    """Tells apart what `==` does not, such as 1 and 1.0, and makes NaN equal to itself."""
    return type(value), str(value)


class Fronts:
    """All data is without the schema's id."""

    def __init__(self, kind, schema):
        self.source = MemorySource()
        self.source.register("t-value", kind, schema)
        self.schemas = Schemas(self)

    def get(self, *_, **__):
        schema = self.source.schema(1)
        return {"id": 1, "version": 1, "schemaType": schema.kind, "schema": schema.text}

    ask = get

    def topic(self, kind, data):
        return Values("t", kind, False).decode(Record(0, 0, None, PREFIX + data, ()), 0, self.schemas)

    def fields(self, kind, data):
        """The field `v` in each of the CLASSES."""
        return {name: spelled(field_of(self.topic(make(kind), data))) for name, make in CLASSES.items()}

    def rest_read(self, form, data):
        return json.loads(exact_json.encode(Codec(self.source.registry, form).decode(PREFIX + data).value))

    def rest_write(self, form, value, message=None):
        return Codec(self.source.registry, form).encode(exact_json.loads(json.dumps(value)), 1, message).removeprefix(PREFIX)

    def sql(self, query, data):
        self.source.create("t")
        self.source.produce("t", PREFIX + data)
        engine = self.source.engine()
        with engine.running():
            return of_relation(engine.sql(query)).read_all()

    def load(self, table):
        (rows,) = table.combine_chunks().to_batches()
        (data,) = Encoder(rows.schema, (), None, find_subject(self, "t-value")).encode(rows, 0)["value"].to_pylist()
        return data.removeprefix(PREFIX)
