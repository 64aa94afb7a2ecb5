"""Each type of Protobuf in each front end. The library's own JSON mapping writes the data, and is the oracle for REST."""

import json
import math
import random
import subprocess
import sys
from contextlib import suppress
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
from typing import Any, Literal, NamedTuple

import pydantic
import pytest
from google.protobuf.json_format import MessageToDict, ParseDict
from google.protobuf.message_factory import GetMessageClass

from chronik import InvalidValueError
from gateway.registry.errors import DataError
from gateway.registry.formats.json_form import JsonForm
from tests.unit.formats.fronts import CLASSES, Fronts, spelled

pytestmark = pytest.mark.area("jobs")


class Case(NamedTuple):
    """`mapped`: as in the JSON mapping. `value`: what a field without a class gets."""

    field: str
    mapped: Any
    value: Any
    sql: str | None


G = "google.protobuf."
LAST = "9999-12-31T23:59:59.999999999Z"
SCALARS = {
    **{name: Case(name, -(2**31), -(2**31), str(-(2**31))) for name in ("int32", "sint32", "sfixed32")},
    **{name: Case(name, 2**32 - 1, 2**32 - 1, str(2**32 - 1)) for name in ("uint32", "fixed32")},
    **{name: Case(name, str(1 - 2**63), 1 - 2**63, str(1 - 2**63)) for name in ("int64", "sint64", "sfixed64")},
    **{name: Case(name, str(2**64 - 1), 2**64 - 1, str(2**64 - 1)) for name in ("uint64", "fixed64")},
    "float": Case("float", 0.1, 0.1, "0.1"),
    "double": Case("double", 0.1 + 0.2, 0.1 + 0.2, "0.30000000000000004"),
    "bool": Case("bool", True, True, "true"),
    "string": Case("string", "é", "é", "é"),
    "bytes": Case("bytes", "/2E=", b"\xffa", r"\xFFa"),
}
WRAPPED = ("Int32", "UInt32", "Int64", "UInt64", "Float", "Double", "Bool", "String", "Bytes")
CASES = {
    **SCALARS,
    **{f"wrapped_{name.lower()}": SCALARS[name.lower()]._replace(field=f"{G}{name}Value") for name in WRAPPED},
    "nan": Case("double", "NaN", math.nan, "nan"),
    "infinity": Case("float", "-Infinity", -math.inf, "-inf"),
    "default": Case("int64", "0", 0, "0"),
    "optional": Case("optional bytes", "", b"", ""),
    "enum": Case("Letter", "B", "B", "B"),
    "new_symbol": Case("Letter", 7, 7, "7"),
    "repeated": Case("repeated bytes", ["YQ=="], [b"a"], "[a]"),
    "no_items": Case("repeated In", [], [], "[]"),
    "map": Case("map<int64, bytes>", {"1": "YQ=="}, {1: b"a"}, "{1=a}"),
    "flags": Case("map<bool, In>", {"true": {"a": "YQ=="}}, {True: {"a": b"a"}}, "{true={'a': a}}"),
    "no_keys": Case("map<string, int32>", {}, {}, "{}"),
    "message": Case("In", {"a": "YQ=="}, {"a": b"a"}, "{'a': a}"),
    "oneof": Case("Tree", {"leaf": "0"}, {"leaf": 0}, "{'leaf': 0, 'tree': NULL}"),
    "recursive": Case("Tree", {"tree": {"leaf": "1"}}, {"tree": {"leaf": 1}}, """{'leaf': NULL, 'tree': '{"leaf":1,"tree":null}'}"""),
    "timestamp": Case(G + "Timestamp", LAST, LAST, "9999-12-31 23:59:59.999999999+00"),
    "duration": Case(G + "Duration", "-1.500s", "-1.500s", "{'seconds': -1, 'nanos': -500000000}"),
    "mask": Case(G + "FieldMask", "aB,c", "aB,c", "{'paths': [a_b, c]}"),
    "empty": Case(G + "Empty", {}, {}, "{}"),
    "struct": Case(G + "Struct", {"a": [1.5, None]}, {"a": [1.5, None]}, '{"a":[1.5,null]}'),
    "list": Case(G + "ListValue", [True, "a"], [True, "a"], '[true,"a"]'),
    "value": Case(G + "Value", 2.5, 2.5, "2.5"),
    "null": Case(G + "NullValue", None, None, "NULL_VALUE"),
    "any": Case(G + "Any", {"@type": "t/In", "a": "YQ=="}, {"@type": "t/In", "a": b"a"}, r"{'type_url': t/In, 'value': '\\x0A\\x01a'}"),
    "any_wrapper": Case(
        G + "Any",
        {"@type": f"t/{G}Int64Value", "value": "1"},
        {"@type": f"t/{G}Int64Value", "value": 1},
        rf"{{'type_url': t/{G}Int64Value, 'value': '\\x08\\x01'}}",
    ),
    "decimal": Case("confluent.type.Decimal", {"value": "B88=", "precision": 4, "scale": 2}, Decimal("19.99"), "19.99"),
    "date": Case("google.type.Date", {"year": 1, "month": 2, "day": 3}, {"year": 1, "month": 2, "day": 3}, "{'year': 1, 'month': 2, 'day': 3}"),
}
FILES = [f"google/protobuf/{name}" for name in ("any", "duration", "empty", "field_mask", "struct", "timestamp", "wrappers")]
SCHEMA = "\n".join(
    [
        'syntax = "proto3";',
        *(f'import "{name}.proto";' for name in (*FILES, "google/type/date", "confluent/type/decimal")),
        "message All {",
        *(f"{case.field} {name} = {number};" for number, (name, case) in enumerate(CASES.items(), 1)),
        "}",
        *(f"message Only_{name} {{ {case.field} v = 1; }}" for name, case in CASES.items()),
        "message In { bytes a = 1; } message Tree { oneof o { int64 leaf = 1; Tree tree = 2; } } enum Letter { A = 0; B = 1; }",
    ]
)
ALL = {name: case.mapped for name, case in CASES.items()}
Letter = IntEnum("Letter", {"A": 0, "B": 1})
Inner = make_dataclass("Inner", [("a", bytes)])
Parts = make_dataclass("Parts", [("value", bytes), ("scale", int)])


@pytest.fixture(scope="module")
def fronts():
    return Fronts("PROTOBUF", SCHEMA)


def built(fronts, name, value):
    registry = fronts.source.registry
    pool = registry.parser.parse(registry.by_id(1))._pool
    return ParseDict(value, GetMessageClass(pool.FindMessageTypeByName(name))(), descriptor_pool=pool)


def alone(fronts, name):
    position = bytes([2, 2 * (list(CASES).index(name) + 1)])
    return position + built(fronts, f"Only_{name}", {"v": CASES[name].mapped}).SerializeToString()


def mapped(message, form):
    keeps_names = form is not JsonForm.STANDARD
    pool = message.DESCRIPTOR.file.pool
    return MessageToDict(message, always_print_fields_with_no_presence=True, preserving_proto_field_name=keeps_names, descriptor_pool=pool)


@pytest.mark.parametrize("name", CASES)
def test_each_class_gets_the_value(fronts, name):
    value = CASES[name].value
    for kind in (type(value), Any):
        assert fronts.fields(kind, alone(fronts, name)) == dict.fromkeys(CLASSES, spelled(value))


@pytest.mark.parametrize(
    ("name", "kind", "value"),
    [
        ("timestamp", datetime | None, datetime.max.replace(tzinfo=UTC)),
        ("duration", timedelta, timedelta(seconds=-1.5)),
        ("enum", Letter, Letter.B),
        ("enum", Literal["A", "B"], "B"),
        ("int64", Decimal, Decimal(1 - 2**63)),
        ("repeated", list[bytes], [b"a"]),
        ("map", dict[int, bytes], {1: b"a"}),
        ("message", Inner, Inner(b"a")),
        ("decimal", Parts, Parts(b"\x07\xcf", 2)),
    ],
)
def test_a_field_may_declare_another_class(fronts, name, kind, value):
    assert fronts.fields(kind, alone(fronts, name)) == dict.fromkeys(CLASSES, spelled(value))


@pytest.mark.parametrize(
    ("name", "kind"), [("int64", str), ("bytes", str), ("wrapped_uint64", str | None), ("repeated", list[str]), ("map", dict[str, str])]
)
def test_a_field_of_text_gets_the_json_mapping(fronts, name, kind):
    assert fronts.fields(kind, alone(fronts, name)) == dict.fromkeys(CLASSES, spelled(CASES[name].mapped))


def test_pydantics_types_for_base64_and_json_get_text(fronts):
    assert fronts.topic(CLASSES["model"](pydantic.Base64Bytes), alone(fronts, "bytes")).v == b"\xffa"
    assert fronts.topic(CLASSES["model"](pydantic.JsonValue), alone(fronts, "map")).v == {"1": "YQ=="}


@pytest.mark.parametrize("form", JsonForm)
@pytest.mark.parametrize("value", [ALL, {}], ids=["set", "unset"])
def test_rest_has_the_librarys_mapping(fronts, form, value):
    message = built(fronts, "All", value)
    data = b"\0" + message.SerializeToString()
    assert json.dumps(fronts.rest_read(form, data)) == json.dumps(mapped(message, form))
    assert fronts.rest_write(form, mapped(message, form)) == data


def test_sql_has_each_value(fronts):
    (row,) = fronts.sql("select columns('^[a-z]')::text from t", b"\0" + built(fronts, "All", ALL).SerializeToString()).to_pylist()
    assert row == {name: case.sql for name, case in CASES.items()}


def test_a_load_writes_each_value_of_a_query_back(fronts):
    data = b"\0" + built(fronts, "All", ALL).SerializeToString()
    assert fronts.load(fronts.sql("from t", data)) == data


def test_groups_and_extensions_of_proto2():
    schema = """syntax = "proto2"; message M { optional group G = 1 { required bytes b = 1; } extensions 9; } extend M { optional int64 e = 9; }"""
    fronts = Fronts("PROTOBUF", schema)
    value = {"g": {"b": "YQ=="}, "[e]": "5"}
    data = b"\0" + built(fronts, "M", value).SerializeToString()
    assert fronts.topic(dict, data) == {"g": {"b": b"a"}, "[e]": 5}
    assert fronts.rest_read(JsonForm.STANDARD, data) == value
    assert fronts.rest_write(JsonForm.STANDARD, value) == fronts.load(fronts.sql("from t", data)) == data
    with pytest.raises(DataError, match=r"\$\.g\.b: the required field is missing"):
        fronts.rest_write(JsonForm.STANDARD, {"g": {}})


def test_damaged_data_is_refused_or_read_as_by_the_library(fronts):
    chance = random.Random(1)
    message = built(fronts, "All", {name: value for name, value in ALL.items() if "any" not in name})
    whole = message.SerializeToString()
    compared = 0
    for _ in range(400):
        cut = chance.randrange(len(whole))
        data = whole[:cut] + chance.randbytes(1) + whole[cut + 1 :]
        with suppress(InvalidValueError):
            fronts.topic(dict, b"\0" + data)
        with suppress(DataError):
            assert fronts.rest_read(JsonForm.STANDARD, b"\0" + data) == mapped(message.FromString(data), JsonForm.STANDARD)
            compared += 1
    assert compared > 50


@pytest.mark.parametrize("absent", ["google", "google.type"])
def test_only_protobuf_needs_a_library_and_its_absence_is_no_fault_of_the_record(fronts, absent):
    program = f"""
import sys
from types import SimpleNamespace

sys.modules.update(dict.fromkeys([{absent!r}, "fastavro", "pydantic", "pyarrow"]))
from chronik._kafka.client.errors import ClientError
from chronik._kafka.records.reader import Record
from chronik._topics.schemas import Schemas
from chronik._topics.values import Values

answers = {{2: {{"schema": '{{"type": "map", "values": "int"}}'}}, 3: {fronts.get()}}}
schemas = Schemas(SimpleNamespace(ask=lambda _, segments, query: answers[segments[-1]]))
values = Values("t", dict, False)
for number, data in enumerate([b'{{"a":1}}', bytes([2, 2, 97, 4, 0]), bytes(1)], 1):
    record = Record(0, 0, None, number.to_bytes(5) + data, ())
    try:
        print(values.decode(record, 0, schemas))
    except ClientError as error:
        print(values.needs_registry(record, schemas), error)
"""
    as_json, avro, protobuf = subprocess.check_output([sys.executable, "-c", program], text=True).splitlines()
    assert (as_json, avro) == ("{'a': 1}", "{'a': 2}")
    assert protobuf.startswith("True") and "chronik[protobuf]" in protobuf
