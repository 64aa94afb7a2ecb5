"""Schemas as other tools write them, and as other registries have accepted them."""

import json
from importlib import resources
from unittest.mock import Mock

import pytest

from broker.metadata.levels import AUTOMATIC_MAX, RELEASE_0_3, RELEASES
from gateway.registry.formats import parsing, protobuf
from gateway.registry.formats.parsing import sketch
from gateway.registry.schema import Schema
from tests.unit.gateway.registry.harness import Api, record, text
from tests.unit.gateway.registry.schemas import P3, parse

HAS_FEATURE_FILES = resources.files("grpc_tools").joinpath("_proto/google/protobuf/java_features.proto").is_file()
NEEDS_FEATURE_FILES = pytest.mark.skipif(not HAS_FEATURE_FILES, reason="java_features.proto comes with grpcio-tools 1.80")


def test_avro_comments_make_no_new_version():
    api, schema = Api(), text(record() | {"doc": "http://a/*b*/"})
    assert api.register("s", f'/* "one */ {schema} // two') == api.register("s", schema) == (1, 1)


def test_avro_comments_are_not_stored():
    api = Api()
    api.register("s", f"/* 0.2.0 cannot parse this */ {text(record())}")
    assert json.loads(json.loads(api.topic.records[-1].value)["schema"]) == record()


@pytest.mark.parametrize(
    "schema",
    [
        P3 + "message M { confluent.type.Decimal a = 1; }",
        pytest.param('edition = "2023"; import "google/protobuf/java_features.proto"; message M {}', marks=NEEDS_FEATURE_FILES),
    ],
)
def test_what_0_2_cannot_parse_waits_for_finalize(schema):
    api = Api()
    api.node.level = AUTOMATIC_MAX
    assert api.register("s", schema, schemaType="PROTOBUF") == 42205 and "chronik upgrade finalize" in api.message
    assert not api.topic.records
    assert api.register("plain", P3 + 'import "confluent/type/decimal.proto"; message N {}', schemaType="PROTOBUF") == (1, 1)
    api.node.level = RELEASE_0_3
    assert api.register("s", schema, schemaType="PROTOBUF") == (2, 1)


def test_a_schema_waits_for_its_own_level_and_that_of_its_references(monkeypatch):
    later, api = RELEASE_0_3 + 1, Api()
    monkeypatch.setitem(RELEASES, later, "9.0.0")
    monkeypatch.setattr(protobuf, "RELEASE_0_3", later)
    base = P3 + "message Later { confluent.type.Decimal a = 1; }"
    user = {"schemaType": "PROTOBUF", "references": [{"name": "base.proto", "subject": "base", "version": 1}]}
    api.node.level = RELEASE_0_3
    assert api.register("base", base, schemaType="PROTOBUF") == 42205 and "9.0.0" in api.message
    api.node.level = later
    assert api.register("base", base, schemaType="PROTOBUF") == (1, 1)
    api.node.level = RELEASE_0_3
    assert api.register("user", P3 + 'import "base.proto"; message User { Later a = 1; }', **user) == 42205


def test_invalid_defaults_can_be_allowed():
    api, schema = Api(), record(a=("string", None))
    assert api.register("s", schema) == 42201 and "validateNewSchemas" in api.message
    api("PUT /config/s", validateNewSchemas=False)
    assert api.register("s", schema) == (1, 1)


def test_avro_schemas_with_the_same_names_are_not_compared():
    assert len({sketch(Schema(schema=text(one))) for one in (record(a="int"), record(a="long"), record(a="int") | {"doc": "x"})}) == 3


def test_connect_needs_no_imports():
    assert parse("PROTOBUF", P3 + 'message M { confluent.type.Decimal a = 1 [(confluent.field_meta).doc = "x"]; }').messages() == ["M"]


@NEEDS_FEATURE_FILES
def test_features_of_editions_break_readers():
    source = 'edition = "2023"; import "google/protobuf/java_features.proto"; %s message M { M a = 1; map<int32, M> b = 2; int32 c = 3 %s; }'
    new = parse("PROTOBUF", source % ("option features.message_encoding = DELIMITED;", "[features.field_presence = LEGACY_REQUIRED]"))
    assert [problem[:3] for problem in new.problems_reading(parse("PROTOBUF", source % ("", "")), False)] == ["M.a", "M.c"]


def test_the_normal_form_sorts_fields_and_does_not_count_maps():
    source = parse("PROTOBUF", P3 + "message M { map<int32, M> b = 2; int32 a = 1; message X {} message Y {} }")
    normal = parse("PROTOBUF", source.normalized)
    assert normal.normalized == normal.text and normal.text.index("a = 1") < normal.text.index("b = 2")
    assert [one.decode(b"\4\0\2")[1] for one in (source, normal)] == ["M.X", "M.Y"]


@pytest.mark.slow
def test_recursive_unions_are_compared():
    def tree(count):
        return parse("JSON", {"anyOf": [{"type": "object", "properties": {"next": {"$ref": "#"}, "op": {"const": one}}} for one in range(count)]})

    assert tree(13).problems_reading(tree(12), False) == []
    assert "enum lacks 12" in str(tree(12).problems_reading(tree(13), False))


def test_a_reader_sees_only_the_versions_that_its_schemas_refer_to():
    owner = Api()
    owner.register("inner", record("I"))
    owner.register("inner", record("I", secret=("int", 0)))
    owner.register("middle", record("M", a="I"), references=[{"name": "I", "subject": "inner", "version": 1}])
    owner.register("t-value", record(a="M"), references=[{"name": "M", "subject": "middle", "version": 1}])
    reader = Api(owner.topic, {("DESCRIBE", "t")})
    assert reader("GET /subjects/inner/versions/1")["id"] == reader("GET /schemas/ids/1")["id"] == 1
    assert reader("GET /subjects/inner/versions/2") == reader("GET /schemas/ids/2") == Api(owner.topic, set())("GET /schemas/ids/1") == 40301


PROTO = 'syntax = "proto3"; package p; option java_package = "a.b"; message M { repeated int32 n = 16; map<string, M> m = 2; enum E { A = 0; } }'


def proto_sketch(source):
    return sketch(Schema(schema_type="PROTOBUF", schema=source))


def test_similar_protobuf_schemas_have_different_sketches():
    changes = [("", ""), ("int32", "int64"), ("16", "17"), ("repeated", ""), ("a.b", "a.c"), ("string", "bool"), ("enum E", "enum F"), (" p;", " q;")]
    assert len({proto_sketch(PROTO.replace(*change)) for change in changes}) == len(changes)


@pytest.mark.parametrize(
    "change",
    [
        ("16", "0x10"),
        ("16", '020 [json_name = "n"]'),
        ('"a.b"', '\'a\' /* " */ ".b"'),
        ("string, M", "string,.p . M"),
        (" ", " // x = 1;\r\n"),
        ("syntax", "\ufeffsyntax"),
        ("map<string, M> m = 2;", "repeated M.MEntry m = 2; message MEntry { option map_entry = true; optional string key = 1; p.M value = 2; }"),
    ],
)
def test_spellings_of_a_protobuf_schema_have_one_sketch(change):
    assert proto_sketch(PROTO.replace(*change)) == proto_sketch(PROTO)


def test_schemas_with_one_sketch_are_not_compiled_again(monkeypatch):
    monkeypatch.setattr(parsing, "CACHE_BYTES", 0)
    monkeypatch.setattr(parsing, "_build", Mock(wraps=parsing._build))
    api, source = Api(), "message M { optional int32 n = 1 [default = %d]; }"
    for number in (1, 2, 3):
        parsing._build.reset_mock()
        assert api.register(f"s{number}", source % number, schemaType="PROTOBUF") == (number, 1)
    assert parsing._build.call_count == 1
    assert api.register("again", " " + source % 1, schemaType="PROTOBUF") == (1, 1)
