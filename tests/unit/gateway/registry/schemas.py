"""Schemas and codecs of all formats."""

from types import SimpleNamespace
from uuid import UUID

from gateway.registry.codec import Codec
from gateway.registry.formats.parsing import Parser
from gateway.registry.schema import Reference, Schema
from tests.unit.gateway.registry.harness import record, text

P3 = 'syntax = "proto3"; '


def parse(kind, schema, imports={}):  # noqa: B006
    parser = Parser(lambda subject, _: Schema(schema_type=kind, schema=text(imports[subject])))
    parsed = parser.parse(Schema(schema_type=kind, schema=text(schema), references=tuple(Reference(name, name, 1) for name in imports)))
    parsed.check_new()
    return parsed


def codec(kind, schema):
    stored = Schema(id=1, schema_type=kind, schema=text(schema))
    return Codec(SimpleNamespace(parser=Parser(None), by_id=lambda _: stored, by_guid={str(UUID(int=5)): stored}.get))


def enum(*symbols, **more):
    return {"type": "enum", "name": "E", "symbols": symbols, **more}


PRICE = {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2}


EVERYTHING = record(n="long", b="bytes", p=PRICE, o=["null", "string"], u=["int", "long"], e=enum("A", "B"), d="double")
EVERYTHING["fields"].append({"name": "m", "type": {"type": "map", "values": {"type": "array", "items": "boolean"}}})


VALUE = {
    "n": -(2**63),
    "b": "\xff",
    "p": "-1234567890123456789012345678.90",
    "o": "é",
    "u": {"long": 1},
    "e": "B",
    "d": "Infinity",
    "m": {"k": [True]},
}
