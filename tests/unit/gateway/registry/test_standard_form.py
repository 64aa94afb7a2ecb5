"""The JSON form STANDARD. The expected values are those of the Java libraries that Confluent's REST proxy uses, apart from the digits
that Avro 1.12 adds to a float."""

import json

import pytest

from chronik._formats import exact_json
from gateway.registry.errors import DataError
from gateway.registry.formats.json_form import JsonForm
from tests.unit.gateway.registry.harness import record
from tests.unit.gateway.registry.schemas import P3, parse

PRICE = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
FIXED = {"type": "fixed", "name": "F", "size": 2, "logicalType": "decimal", "precision": 4, "scale": 1}
MAPS = ["null", {"type": "map", "values": {"type": "map", "values": "int"}}]
PROTO2 = """syntax = "proto2"; message M { optional int32 a_b = 1 [default = 7]; optional string s = 2; optional M inner = 3; repeated M more = 4;
    oneof o { int32 c = 5; } }"""
NUMBERED = {"type": "object", "properties": {"n": {"type": "integer", "default": 1}}}

CASES = [
    # type, schema, what is sent, what is stored, what is returned if that differs from what is sent
    ("AVRO", record(p=PRICE), '{"p": "12"}', b"\x0412", None),
    ("AVRO", record(p=PRICE), '{"p": "\\u0004\\u00d2"}', b"\x04\x04\xd2", None),
    ("AVRO", record(p=["null", PRICE], f=FIXED), '{"p": {"bytes": "\\u00ff"}, "f": "\\u00001"}', b"\x02\x02\xff\x001", None),
    ("AVRO", record(f="float"), '{"f": 21.11111111111111}', b"\x8e\xe3\xa8A", '{"f": 21.11111}'),
    ("AVRO", record(d="double"), '{"d": 0.1000000000000000000001}', b"\x9a\x99\x99\x99\x99\x99\xb9?", '{"d": 0.1}'),
    ("AVRO", record(i="int", n="long"), '{"i": 1.0, "n": 2e1}', b"\x02\x28", '{"i": 1, "n": 20}'),
    ("AVRO", record(m=MAPS), '{"m": {"map": {}}}', b"\x02\x00", None),
    ("AVRO", record(d={"type": "int", "logicalType": "date"}, o=["null", "string"]), '{"d": 1, "o": {"string": "a"}}', b"\x02\x02\x02a", None),
    ("AVRO", record(a="int"), '{"z": 2, "a": 1}', b"\x02", '{"a": 1}'),
    ("AVRO", ["null", "string"], '{"string": "a"}', b"\x02\x02a", '"a"'),
    (
        "PROTOBUF",
        P3 + 'message M { string first_name = 1; int64 zip = 2 [json_name = "postcode"]; optional int32 not_set = 3; }',
        '{"first_name": "A"}',
        b"\0\n\x01A",
        '{"firstName": "A", "postcode": "0"}',
    ),
    ("PROTOBUF", P3 + "message M { float f = 1; }", '{"f": 21.11111111111111}', b"\0\r\x8e\xe3\xa8A", '{"f": 21.11111}'),
    ("PROTOBUF", P3 + "message M { string s = 1; bool b = 2; }", '{"s": 12, "b": "true"}', b"\0\n\x0212\x10\x01", '{"s": "12", "b": true}'),
    ("PROTOBUF", PROTO2, '{"more": [{}]}', b'\0"\0', '{"aB": 7, "s": "", "more": [{"aB": 7, "s": "", "more": []}]}'),
    ("JSON", NUMBERED, "{}", b'{"n":1}', '{"n": 1}'),
    ("JSON", {"items": {"$ref": "#/definitions/a"}, "definitions": {"a": NUMBERED}}, '[{}, {"n": 2}]', b'[{"n":1},{"n":2}]', '[{"n": 1}, {"n": 2}]'),
    ("JSON", {"properties": {"a": {"oneOf": [{"type": "null"}, NUMBERED]}}}, '{"a": {}}', b'{"a":{"n":1}}', '{"a": {"n": 1}}'),
]


def encode(kind, schema, sent, form=JsonForm.STANDARD):
    return parse(kind, schema).encode(exact_json.loads(sent), None, form)


@pytest.mark.parametrize(("kind", "schema", "sent", "stored", "returned"), CASES)
def test_values_are_stored_and_returned_as_by_javas_libraries(kind, schema, sent, stored, returned):
    assert encode(kind, schema, sent) == stored
    assert json.loads(exact_json.encode(parse(kind, schema).decode(stored, JsonForm.STANDARD)[0])) == json.loads(returned or sent)


@pytest.mark.parametrize(
    ("kind", "schema", "sent", "reason"),
    [
        ("AVRO", record(p=PRICE), '{"p": "125.94"}', "rest_proxy_forms"),
        ("AVRO", record(p=["null", PRICE]), '{"p": "12.50"}', "rest_proxy_forms"),
        ("AVRO", record(f="float"), '{"f": 1e39}', "too large"),
        ("AVRO", record(name=("int", 0)), '{"nmae": 1}', "no such field"),
        ("AVRO", record(i="int"), '{"i": 1.5}', "does not fit"),
        ("AVRO", record(i="long"), '{"i": 1e999999999}', "does not fit"),
        ("PROTOBUF", P3 + "message M { float f = 1; }", '{"f": 1e39}', "too large"),
        ("JSON", NUMBERED, '{"n": "a"}', "integer"),
    ],
)
def test_what_would_be_stored_wrongly_is_refused(kind, schema, sent, reason):
    with pytest.raises(DataError, match=reason):
        encode(kind, schema, sent)


def test_a_number_is_the_value_of_a_decimal():
    assert encode("AVRO", record(p=PRICE), '{"p": 125.94}') == b"\x0412"


@pytest.mark.parametrize(
    "schema", [{"properties": {"n": {"type": "integer", "default": None}}}, NUMBERED | {"$schema": "https://json-schema.org/draft/2020-12/schema"}]
)
def test_unfit_defaults_and_those_of_newer_drafts_are_not_added(schema):
    assert encode("JSON", schema, "{}") == b"{}"


@pytest.mark.parametrize(("form", "shown"), [(JsonForm.STANDARD, {}), (JsonForm.NAMED_BRANCHES, {"@unknown_bytes": 2})])
def test_only_the_readable_forms_report_unknown_fields(form, shown):
    assert parse("PROTOBUF", P3 + "message M {}").decode(b"\0\x08\x01", form)[0] == shown
