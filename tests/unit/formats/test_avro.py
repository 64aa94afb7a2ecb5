"""Each type of Avro in each front end. fastavro writes the data, and the table spells the values out."""

import math
import random
from contextlib import suppress
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from io import BytesIO
from typing import Any, Generic, NamedTuple, NewType, TypeVar
from uuid import UUID

import fastavro
import pyarrow as pa
import pydantic
import pytest

from chronik import InvalidValueError
from gateway.registry.errors import DataError
from gateway.registry.formats.json_form import JsonForm
from tests.unit.formats.fronts import CLASSES, Fronts, spelled
from tests.unit.gateway.registry.harness import record

pytestmark = pytest.mark.medium


class Case(NamedTuple):
    """`standard`: where that JSON form differs from the readable one."""

    schema: Any
    value: Any
    sql: str | None
    readable: Any
    standard: Any = None


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


def fixed(size, **more):
    return {"type": "fixed", "name": f"F{size}", "size": size, **more}


def written(schema, value):
    output = BytesIO()
    fastavro.schemaless_writer(output, schema, value)
    return output.getvalue()


ID = UUID(bytes=b"0123456789abcdef")
LONG = "12676506002282294014967032053.76"
SPAN = bytes([1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0])
MILLIS = datetime(1969, 12, 31, 23, 59, 59, 999_000)
MICROS = datetime(9999, 12, 31, 23, 59, 59, 999_999)
CASES = {
    "null": Case("null", None, None, None),
    "boolean": Case("boolean", True, "true", True),
    "int": Case("int", -(2**31), "-2147483648", -(2**31)),
    "long": Case("long", 2**63 - 1, "9223372036854775807", 2**63 - 1),
    "float": Case("float", 0.10000000149011612, "0.1", 0.1),
    "double": Case("double", 0.1 + 0.2, "0.30000000000000004", 0.1 + 0.2),
    "nan": Case("double", math.nan, "nan", "NaN"),
    "infinity": Case("float", -math.inf, "-inf", "-Infinity"),
    "bytes": Case("bytes", b"\xffa", r"\xFFa", "\xffa"),
    "string": Case("string", "é" * 70, "é" * 70, "é" * 70),
    "fixed": Case(fixed(3), b"\xffab", r"\xFFab", "\xffab"),
    "enum": Case({"type": "enum", "name": "E", "symbols": ["A", "B"]}, "B", "B", "B"),
    "array": Case({"type": "array", "items": "long"}, [1, -1], "[1, -1]", [1, -1]),
    "map": Case({"type": "map", "values": "bytes"}, {"k": b"a"}, "{k=a}", {"k": "a"}),
    "record": Case(record("n.In", a="int"), {"a": 1}, "{'a': 1}", {"a": 1}),
    "recursive": Case(record("L", n=["null", "L"]), {"n": {"n": None}}, """{'n': '{"n":null}'}""", {"n": {"n": None}}, {"n": {"L": {"n": None}}}),
    "present": Case(["null", "string"], "a", "a", "a", {"string": "a"}),
    "absent": Case(["string", "null"], None, None, None),
    "union": Case(["null", "string", "long"], 7, "{'string': NULL, 'long': 7}", {"long": 7}),
    "decimal": Case(logical("bytes", "decimal", precision=38, scale=2), Decimal(LONG), LONG, LONG, "\x10" + "\0" * 12),
    "fixed_decimal": Case(fixed(2, logicalType="decimal", precision=4, scale=2), Decimal("-0.10"), "-0.10", "-0.10", "\xff\xf6"),
    "big_decimal": Case(logical("bytes", "big-decimal"), b"\2a\4", r"\x02a\x04", "\2a\4"),
    "uuid": Case(logical("string", "uuid"), ID, str(ID), str(ID)),
    "fixed_uuid": Case(fixed(16, logicalType="uuid"), ID.bytes, "0123456789abcdef", "0123456789abcdef"),
    "date": Case(logical("int", "date"), date(1969, 12, 31), "1969-12-31", -1),
    "time_ms": Case(logical("int", "time-millis"), MILLIS.time(), "23:59:59.999", 86_399_999),
    "time_us": Case(logical("long", "time-micros"), time(0, 0, 0, 1), "00:00:00.000001", 1),
    "timestamp_ms": Case(logical("long", "timestamp-millis"), MILLIS.replace(tzinfo=UTC), "1969-12-31 23:59:59.999+00", -1),
    "timestamp_us": Case(logical("long", "timestamp-micros"), MICROS.replace(tzinfo=UTC), f"{MICROS}+00", 253_402_300_799_999_999),
    "timestamp_ns": Case(logical("long", "timestamp-nanos"), 1999, "1970-01-01 00:00:00.000001999+00", 1999),
    "local_ms": Case(logical("long", "local-timestamp-millis"), MILLIS, "1969-12-31 23:59:59.999", -1),
    "local_us": Case(logical("long", "local-timestamp-micros"), MILLIS, "1969-12-31 23:59:59.999", -1000),
    "local_ns": Case(logical("long", "local-timestamp-nanos"), 1999, "1970-01-01 00:00:00.000001999", 1999),
    "duration": Case(fixed(12, logicalType="duration"), timedelta(days=32, milliseconds=3), repr(SPAN)[2:-1], SPAN.decode()),
    "unknown_logical": Case(logical("long", "date"), 5, "5", 5),
}
ALL = record(**{name: case.schema for name, case in CASES.items()})
FOR_FASTAVRO = {name: case.value for name, case in CASES.items()} | {"duration": SPAN}
"""Its older versions take a duration only as bytes."""
ALL_DATA = written(ALL, FOR_FASTAVRO)
Letter = Enum("Letter", {"A": "A", "B": "B"})
Inner = make_dataclass("Inner", [("a", int)])
T = TypeVar("T")


@dataclass
class Page(Generic[T]):
    items: list[T]


def alone(name):
    schema = record(v=CASES[name].schema)
    return Fronts("AVRO", schema), written(schema, {"v": FOR_FASTAVRO[name]})


@pytest.mark.parametrize("name", CASES)
def test_each_class_gets_the_value(name):
    fronts, data = alone(name)
    value = CASES[name].value
    for kind in (type(value), Any):
        assert fronts.fields(kind, data) == dict.fromkeys(CLASSES, spelled(value))


@pytest.mark.parametrize(
    ("name", "kind", "value"),
    [
        ("enum", Letter, Letter.B),
        ("record", Inner, Inner(1)),
        ("array", tuple[int, ...], (1, -1)),
        ("uuid", NewType("Id", str), str(ID)),
        ("duration", bytes, SPAN),
        ("fixed_uuid", UUID, ID),
        ("timestamp_ms", int | None, -1),
        ("timestamp_ns", datetime, datetime(1970, 1, 1, 0, 0, 0, 1, UTC)),
        ("local_ns", datetime, datetime(1970, 1, 1, 0, 0, 0, 1)),
    ],
)
def test_a_field_may_declare_another_class(name, kind, value):
    fronts, data = alone(name)
    assert fronts.fields(kind, data) == dict.fromkeys(CLASSES, spelled(value))


def test_the_class_of_a_field_is_found_in_generic_and_pydantic_types():
    schema = record(items={"type": "array", "items": CASES["timestamp_ns"].schema})
    for kind in (Page[datetime], Page[pydantic.AwareDatetime]):
        assert Fronts("AVRO", schema).topic(kind, written(schema, {"items": [1000]})).items == [datetime(1970, 1, 1, 0, 0, 0, 1, UTC)]


@pytest.mark.parametrize("name", CASES)
def test_rest_has_the_value_in_each_form(name):
    fronts, data = alone(name)
    case = CASES[name]
    standard = case.standard or case.readable
    named = case.readable if "decimal" in name else standard
    for form, value in ((JsonForm.READABLE, case.readable), (JsonForm.NAMED_BRANCHES, named), (JsonForm.STANDARD, standard)):
        assert fronts.rest_read(form, data) == {"v": value}
        assert fronts.rest_write(form, {"v": value}) == data


def test_sql_has_each_value_and_a_load_writes_it_back():
    fronts = Fronts("AVRO", ALL)
    (row,) = fronts.sql("select columns('^[a-z]')::text from t", ALL_DATA).to_pylist()
    assert row == {name: case.sql for name, case in CASES.items()}
    assert fronts.load(fronts.sql("from t", ALL_DATA)) == ALL_DATA


def test_bytes_as_the_whole_schema_have_no_length():
    fronts = Fronts("AVRO", '"bytes"')
    assert fronts.topic(bytes | None, b"\2ab") == fronts.rest_write(JsonForm.STANDARD, "\2ab") == b"\2ab"
    assert fronts.load(fronts.sql("from t", b"\2ab")) == b"\2ab"


def test_a_default_of_a_named_fixed_is_written_as_its_bytes():
    fronts = Fronts("AVRO", record(a=fixed(2), b=("F2", "\xff\xfe")))
    assert fronts.load(pa.table({"a": [b"ab"]})) == fronts.rest_write(JsonForm.READABLE, {"a": "ab"}) == b"ab\xff\xfe"


def test_an_invalid_decimal_is_its_bytes():
    assert Fronts("AVRO", record(v=logical("bytes", "decimal", precision=2, scale=5))).topic(dict, b"\2a") == {"v": b"a"}


def test_a_time_that_python_lacks_fails_only_a_type_that_reads_it():
    schema = record(a="int", never=CASES["timestamp_ms"].schema)
    data = written(schema, {"a": 1, "never": 2**63 - 1})
    assert Fronts("AVRO", schema).topic(Inner, data) == Inner(1)
    with pytest.raises(InvalidValueError, match="declare its field as int"):
        Fronts("AVRO", schema).topic(dict, data)


def test_avro_that_begins_and_ends_like_json_is_avro():
    schema = record(a="int", s="string")
    value = {"a": -62, "s": "seventeen bytes }"}
    assert written(schema, value).startswith(b'{"')
    assert Fronts("AVRO", schema).topic(dict, written(schema, value)) == value


@pytest.mark.parametrize(("data", "reason"), [(b"\0\0", "left over"), (b"\x80\x80\x10\0", "more items than its bytes allow")])
def test_data_of_another_schema_is_invalid(data, reason):
    with pytest.raises(InvalidValueError, match=reason):
        Fronts("AVRO", {"type": "array", "items": "null"}).topic(list, data)


def test_damaged_data_is_refused_or_read_as_by_fastavro():
    chance = random.Random(1)
    fronts = Fronts("AVRO", ALL)
    compared = 0
    for _ in range(400):
        cut = chance.randrange(len(ALL_DATA))
        data = ALL_DATA[:cut] + chance.randbytes(chance.choice([0, 1, 1, 2])) + ALL_DATA[cut + 1 :]
        with suppress(DataError):
            fronts.rest_read(JsonForm.READABLE, data)
        with suppress(InvalidValueError):
            found = fronts.topic(dict, data)
            expected = fastavro.schemaless_reader(BytesIO(data), ALL)
            del found["fixed_decimal"], expected["fixed_decimal"]  # fastavro rounds it to its precision
            if isinstance(expected["duration"], bytes):  # from an older fastavro
                del found["duration"], expected["duration"]
            if isinstance(expected["fixed_uuid"], UUID):  # from a newer one
                expected["fixed_uuid"] = expected["fixed_uuid"].bytes
            assert spelled(found) == spelled(expected)
            compared += 1
    assert compared > 50
