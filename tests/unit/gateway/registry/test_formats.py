"""Parsing, compatibility and data of the three formats."""

import random
from contextlib import suppress
from decimal import Decimal
from io import BytesIO
from uuid import UUID

import fastavro
import pytest
from jsonschema import Draft7Validator

from chronik._formats import exact_json
from gateway.registry.errors import DataError, RegistryError
from gateway.registry.formats.parsing import sketch
from gateway.registry.schema import Schema
from tests.unit.gateway.registry.harness import record, text
from tests.unit.gateway.registry.schemas import EVERYTHING, P3, VALUE, codec, enum, parse


def closed(**properties):
    return {"type": "object", "properties": properties, "additionalProperties": False}


INTEGER, NUMBER = {"type": "integer"}, {"type": "number"}
CHANGES = [
    ("AVRO", record(a=["null", record("In", x="long")]), record(a=["null", record("In", x="int")]), "R.a.x"),
    ("AVRO", record(a="int", next=["null", "R"]), record(a=["null", "long"], next=["null", "R"]), None),
    ("AVRO", record("n.Old"), record("n.New") | {"aliases": ["Old"]}, None),
    ("AVRO", record("Old"), record("New"), "New"),
    ("AVRO", record(e=enum("A", "B")), record(e=enum("A")), "R.e"),
    ("AVRO", enum("A", "B"), enum("A", default="A"), None),
    ("JSON", closed(), closed(a=INTEGER), None),
    ("JSON", closed(a=INTEGER), closed(), "$.a"),
    ("JSON", {"type": "integer", "enum": [1.0]}, {"type": "string"}, "$"),
    ("JSON", {}, {"properties": {"a": INTEGER}}, "$.a"),
    ("JSON", closed(a=INTEGER, next={"$ref": "#"}), closed(a=NUMBER, next={"$ref": "#"}), None),
    ("JSON", closed(a=NUMBER), {"oneOf": [{"type": "null"}, closed(a=INTEGER)]}, "$.a"),
]


@pytest.mark.parametrize(("kind", "old", "new", "field"), CHANGES)
def test_changes(kind, old, new, field):
    assert [one.partition(":")[0] for one in parse(kind, new).problems_reading(parse(kind, old), False)] == ([field] if field else [])


def test_changes_of_protobuf():
    old = "message M { int32 a=1; int32 b=2; int32 c=3; bool d=4; bool e=5; map<string,bool> m=6; oneof o { bool f=7; bool g=8; } } message Gone {}"
    new = "message M { int64 z=1; string b=2; repeated int32 c=3; oneof n { bool d=4; bool e=5; } map<string,M> m=6; oneof p { bool f=7; } M h=9; }"
    problems = parse("PROTOBUF", P3 + new).problems_reading(parse("PROTOBUF", P3 + old), False)
    assert [one.split()[0].rstrip(":") for one in problems] == ["Gone", "M.b", "M.c", "M.m", "M.g", "M.n"]


def test_the_lenient_policy_allows_only_optional_properties():
    new = {"properties": {"a": INTEGER}}
    assert not parse("JSON", new).problems_reading(parse("JSON", {}), True)
    assert parse("JSON", new | {"required": ["a"]}).problems_reading(parse("JSON", {}), True)


def test_a_change_inside_a_json_reference_is_found():
    outer = closed(a={"$ref": "in.json#/definitions/n"}) | {"$id": "https://schemas.invalid/v1/outer.json"}
    old, new = (parse("JSON", outer, {"in.json": {"definitions": {"n": one}}}) for one in (NUMBER, INTEGER))
    assert new.problems_reading(old, False) == ["$.a: number cannot be read as integer"]
    with pytest.raises(DataError, match=r"\$\.a"):
        new.encode({"a": 1.5}, None)


def random_json_schema(chance, depth=2):
    choices = [("type", chance.sample(["integer", "number", "string", "object", "array"], 2)), ("enum", chance.sample([1, 2.5, "a", None], 2))]
    choices += [(chance.choice(["minimum", "exclusiveMaximum", "maxLength", "minItems", "multipleOf"]), chance.randint(1, 2)), ("required", ["a"])]
    if depth:
        one, other = random_json_schema(chance, depth - 1), random_json_schema(chance, depth - 1)
        choices += [("properties", {"a": one}), ("additionalProperties", other or False), ("items", one), ("not", one)]
        choices += [("anyOf", [one, other]), ("allOf", [one, other]), ("patternProperties", {chance.choice(["a", "."]): other})]
    return dict(chance.sample(choices, chance.randint(0, 2)))


@pytest.mark.slow
def test_a_compatible_json_schema_accepts_what_the_writer_accepts():
    chance, values = random.Random(1), [None, 0, 1, 2, 2.5, "a", "abc", [], {}]
    values += [shape for one in values for shape in ([one], {"a": one}, {"b": one})]
    schemas = [random_json_schema(chance) for _ in range(80)]
    cases = [(parse("JSON", one), {text([value]) for value in values if Draft7Validator(one).is_valid(value)}) for one in schemas]
    for reader, read in cases:
        assert not reader.problems_reading(parse("JSON", reader.text), False), reader.text
        for writer, written in cases:
            assert written <= read or reader.problems_reading(writer, False), (reader.text, writer.text)


@pytest.mark.parametrize(
    ("kind", "schema", "why"),
    [
        ("AVRO", record(a=("int", "1")), "default of R.a"),
        ("AVRO", record(a=["int", "int"]), "int twice"),
        ("AVRO", record(**{"a-b": "int"}), "no name"),
        ("AVRO", {"type": "record", "name": "R"}, "fields"),
        ("JSON", {"type": "int"}, r"\$.type"),
        ("PROTOBUF", P3 + "\nmessage M { Missing a = 1; }", "2:13"),
        ("PROTOBUF", "abcd", "neither"),
        ("XML", "<a/>", "schemaType"),
    ],
)
def test_invalid_schemas(kind, schema, why):
    with pytest.raises(RegistryError, match=why):
        parse(kind, schema)


def test_references_are_not_read_from_files(tmp_path, monkeypatch):
    (tmp_path / "a.proto").write_text(P3)
    (tmp_path / "a.json").write_text("{}")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    for name in ("a.proto", "../../a.proto", tmp_path / "a.proto"):
        with pytest.raises(RegistryError, match="not found"):
            parse("PROTOBUF", P3 + f'import "{name}";')
    with pytest.raises(RegistryError, match="nothing is downloaded"):
        parse("JSON", closed(a={"$ref": (tmp_path / "a.json").as_uri()}))


def damaged(value, chance):
    if not value or not isinstance(value, dict | list) or chance.random() < 0.15:
        return chance.choice([None, True, -1, 1.5, "", "record", "union", "R", "#", [], {}, [[]], {"type": []}])
    copy = value.copy()
    key = chance.choice(list(value) if isinstance(value, dict) else range(len(value)))
    copy[key] = damaged(value[key], chance)
    return copy


def test_damaged_schemas_are_refused_or_usable():
    chance = random.Random(2)
    for kind, old, new, _ in [*CHANGES, ("AVRO", EVERYTHING, EVERYTHING, None)] * 40:
        with suppress(RegistryError, DataError, RecursionError):
            parsed = parse(kind, text([damaged(new, chance)])[1:-1])
            parsed.problems_reading(parse(kind, old), False)
            parsed.decode(parsed.encode(VALUE, None))


PROTOS = [
    r"""syntax = "proto2"; package a.b; option java_package = "ü\"";
    message M { message First {} map<int32, First> m = 9; message Second {} optional group G = 2 { required bytes b = 1 [default = "\377\""]; }
      optional string s = 3 [default = "\n\"é", json_name = "S"]; oneof o { double d = 4 [default = -inf]; E e = 5; }
      extensions 100 to max; reserved 6 to 8; reserved "x"; enum E { option allow_alias = true; B = 1; A = -1; C = 1; reserved 5 to max; } }
    extend M { repeated int32 more = 100 [packed = true]; } service S { rpc Call(stream M) returns (M) { option deprecated = true; } }""",
    P3
    + """import "confluent/meta.proto"; import public "google/type/date.proto"; // skip = 1
    message M { optional google.type.Date the_day = 1 [(confluent.field_meta).tags = "PII", (confluent.field_meta).doc = "a = 1"]; }""",
    'edition = "2023"; message M { int32 a = 1 [features.field_presence = IMPLICIT]; M m = 2 [features.message_encoding = DELIMITED]; reserved b; }',
]


@pytest.mark.parametrize("source", PROTOS, ids=["proto2", "proto3", "editions"])
def test_a_descriptor_is_printed_as_the_same_schema(source):
    first = parse("PROTOBUF", source)
    second = parse("PROTOBUF", first.serialized())
    assert (second.serialized(), second.text) == (first.serialized(), first.identity)
    assert sketch(Schema(schema_type="PROTOBUF", schema=source)) == sketch(Schema(schema_type="PROTOBUF", schema=second.text))


def test_a_map_as_java_spells_it():
    java = "message M { repeated .M.TagsEntry tags = 1; message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; } }"
    assert parse("PROTOBUF", P3 + java).serialized() == parse("PROTOBUF", P3 + "message M { map<string, int32> tags = 1; }").serialized()


def test_protobuf_data_names_its_message():
    proto = codec("PROTOBUF", P3 + "package p; message A {} message B { message C { int64 big_one = 1; } }")
    data = proto.encode({"big_one": 2**63 - 1}, 1, "B.C")
    assert data[:8] == b"\0\0\0\0\1\4\2\0"
    assert proto.decode(data)[::2] == ({"big_one": str(2**63 - 1)}, "p.B.C")
    assert proto.decode(data[8:], [("__key_schema_id", b"\1" + UUID(int=5).bytes + data[5:8])], "key") == proto.decode(data)
    assert proto.decode(b"plain text") is None


def test_avro_data_is_what_fastavro_writes():
    avro, expected = codec("AVRO", EVERYTHING), BytesIO()
    fastavro.schemaless_writer(expected, EVERYTHING, VALUE | {"b": b"\xff", "p": Decimal(VALUE["p"]), "u": ("long", 1), "d": float("inf")})
    data = avro.encode(VALUE, 1)
    assert data[5:] == expected.getvalue()
    assert avro.decode(data).value == VALUE
    assert avro.encode(VALUE | {"o": {"string": "é"}}, 1) == data
    for name, wrong in {"n": 2**63, "p": "0.001", "o": 1, "e": "C", "b": 3, "typo": 1}.items():
        with pytest.raises(DataError, match=rf"\$\.{name}"):
            avro.encode(VALUE | {name: wrong}, 1)


def test_bad_data_raises_only_data_errors():
    chance = random.Random(3)
    for schema in ({"type": "array", "items": "null"}, record(again="R")):
        with pytest.raises(DataError, match="too many values"):
            codec("AVRO", schema).decode(b"\0\0\0\0\1\xfe\xff\xff\xff\x0f")
    for one, value in ((codec("AVRO", EVERYTHING), VALUE), (codec("JSON", {}), VALUE), (codec("PROTOBUF", PROTOS[0]), {"s": "abc", "m": {"1": {}}})):
        data = one.encode(value, 1)
        for _ in range(500):
            cut = chance.randrange(5, len(data))
            with suppress(DataError):
                exact_json.encode(one.decode(data[:cut] + chance.randbytes(chance.randrange(3)) + data[cut + chance.choice([1, 99]) :]).value)
