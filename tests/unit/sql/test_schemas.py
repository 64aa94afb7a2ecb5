"""Columns from Avro, Protobuf and JSON Schema. tests/property/sql/test_sql.py compares random data with the registry's codec."""

from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import pytest

from chronik._sql.errors import SqlError
from gateway.registry.schema import guid_of

pytestmark = pytest.mark.medium


def record(name="R", **fields):
    return {"type": "record", "name": name, "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}


def write(source, kind, schema, *values, subject="t-value", message=None, references=()):
    schema_id = source.register(subject, kind, schema, references)
    source.produce("t", *(source.codec.encode(one, schema_id, message) for one in values))
    return schema_id


def types_of(source, **window):
    return {name: kind for name, kind in source.engine(**window).columns("t") if name in ("_key", "_value") or not name.startswith("_")}


def test_logical_types_of_avro(source):
    def logical(kind, name, **more):
        return {"type": kind, "logicalType": name, **more}

    schema = record(
        price=logical("bytes", "decimal", precision=30, scale=2),
        day=logical("int", "date"),
        at=logical("long", "timestamp-millis"),
        clock=logical("int", "time-millis"),
        exact=logical("long", "timestamp-nanos"),
    )
    usual = {"price": "1234567890123456789012345678.91", "day": 1, "at": 1500, "clock": 5, "exact": 1_000_000_001}
    write(source, "AVRO", schema, usual, usual | {"at": 2**63 - 1})
    rest = date(1970, 1, 2), time(0, 0, 0, 5000), "1970-01-01 00:00:01.000000001+00"
    assert source.rows('select price, day, clock, exact::text, "at", _error from t') == [
        (Decimal(usual["price"]), *rest, datetime(1970, 1, 1, 0, 0, 1, 500_000, UTC), None),
        (Decimal(usual["price"]), *rest, None, "value.at: 9223372036854775807 does not fit the type TIMESTAMPTZ"),
    ]


def test_the_columns_are_those_of_all_versions_also_outside_the_sample(source):
    first = write(source, "AVRO", record(n="int", old="string"), *[{"n": 1, "old": "a"}] * 10)
    write(source, "AVRO", record(n="long", new=["null", "double"]), {"n": 2**40, "new": 0.5})
    source.produce("t", *[source.codec.encode({"n": 1, "old": "a"}, first)] * 10)
    assert types_of(source, sample=4) == {"_key": "VARCHAR", "n": "BIGINT", "old": "VARCHAR", "new": "DOUBLE"}
    assert source.rows("select n, old, new, _error from t where _offset in (9, 10)", sample=4) == [(1, "a", None, None), (2**40, None, 0.5, None)]


def test_a_schema_of_another_subject_outside_the_sample_fills_what_fits(source):
    first = write(source, "AVRO", record(n="int", m="float"), *[{"n": 1, "m": 1.0}] * 10)
    values = [{"n": 5, "m": 0.5, "more": None}, {"n": 2**40, "m": 0.5, "more": None}, {"n": 5, "m": 0.1, "more": None}, {"n": 5, "m": 1, "more": 1}]
    write(source, "AVRO", record(n="long", m="double", more=["null", "int"]), *values, subject="other")
    source.produce("t", *[source.codec.encode({"n": 1, "m": 1.0}, first)] * 10)
    assert source.rows("select n, m, _error from t where _offset between 10 and 13", sample=4) == [
        (5, 0.5, None),
        (None, 0.5, "value.n: 1099511627776 does not fit the type INTEGER"),
        (5, None, "value.m: 0.1 does not fit the type FLOAT"),
        (5, 1, "value.more: there is no column for this field"),
    ]


def test_types_that_disagree_and_types_inside_themselves_are_json(source):
    write(source, "AVRO", record(a="int", next=["null", "R"]), {"a": 1, "next": {"a": 2, "next": None}})
    write(source, "AVRO", record(a="string"), {"a": "1"})
    assert source.rows("select a, next from t") == [("1", '{"a":2,"next":null}'), ('"1"', None)]


def test_a_union_of_referenced_records_has_a_column_for_each(source):
    source.register("paid", "AVRO", record("shop.Paid", cents="int"))
    source.register("sent", "AVRO", record("shop.Sent", to="string"))
    references = [("shop.Paid", "paid", 1), ("shop.Sent", "sent", 1)]
    write(source, "AVRO", ["shop.Paid", "shop.Sent"], {"shop.Paid": {"cents": 5}}, {"shop.Sent": {"to": "Ulm"}}, references=references)
    assert source.rows("select Paid.cents, Sent.to from t") == [(5, None), (None, "Ulm")]


@pytest.mark.parametrize("body", [b"", b"\x02", b"\x00\x00\x00", b"\xfe\xff\xff\xff\x0f\x00\x00", b"\x00\x01", b"\x00\x02\xff", b"\xff" * 20])
def test_damaged_avro_is_a_row_with_an_error(source, body):
    schema_id = write(source, "AVRO", record(a={"type": "array", "items": "null"}, s="string"), {"a": [None], "s": "x"})
    source.produce("t", b"\0" + schema_id.to_bytes(4) + body)
    assert source.rows("select s, _error is not null from t") == [("x", False), (None, True)]


PROTO = """syntax = "proto3"; package shop;
import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto"; import "google/protobuf/struct.proto";
import "confluent/meta.proto"; import "confluent/type/decimal.proto"; import "address.proto";
message Other { int32 unused = 1; }
message Order {
  enum State { NEW = 0; PAID = 1; }
  uint64 id = 1 [(confluent.field_meta).doc = "x"]; State state = 2; optional int32 count = 3; google.protobuf.Timestamp made = 4;
  google.protobuf.StringValue note = 5; google.protobuf.Struct more = 6; confluent.type.Decimal price = 7; Address home = 8;
  map<int32, string> names = 9; repeated Order parts = 10;
}"""


def test_protobuf_with_imports_and_a_message_that_is_not_the_first(source, tmp_path):
    source.register("address", "PROTOBUF", 'syntax = "proto3"; package shop; message Address { string city = 1; }')
    full = {"id": 2**64 - 1, "state": "PAID", "count": 0, "made": "1970-01-01T00:00:01.000000002Z", "note": "n", "more": {"a": [True]}}
    full |= {"price": {"value": "B88=", "scale": 2}, "home": {"city": "Ulm"}, "names": {"1": "a"}, "parts": [{"id": 3}]}
    write(source, "PROTOBUF", PROTO, full, {}, message="Order", references=[("address.proto", "address", 1)])
    assert "unused" not in types_of(source)
    assert source.rows("select id, state, count, made::text, note, more, price, home, names, parts[1] ->> 'id', _error from t") == [
        (2**64 - 1, "PAID", 0, "1970-01-01 00:00:01.000000002+00", "n", '{"a":[true]}', "19.99", {"city": "Ulm"}, {1: "a"}, "3", None),
        (0, "NEW", None, None, None, None, None, None, {}, None, None),
    ]
    assert source.rows("select year(made) from t where made between '1970-01-01 00:00:01Z' and now()") == [(1970,)]
    assert len(source.rows(f"copy t to '{tmp_path}/t.parquet'; from '{tmp_path}/t.parquet'")) == len(source.rows("from t")) == 2


def test_protobuf_fields_that_the_schema_lacks_are_reported(source):
    schema_id = write(source, "PROTOBUF", 'syntax = "proto3"; message M { int32 a = 1; }', {"a": 1})
    source.produce("t", source.codec.encode({"a": 2}, schema_id) + b"\x10\x01")
    assert source.rows("select a, _error from t") == [(1, None), (2, "value.@unknown: there is no column for this field")]


def test_a_json_schema_gives_columns_that_no_record_has(source):
    properties = {"n": {"type": "number"}, "to": {"$ref": "#/$defs/to"}, "self": {"$ref": "#"}, "s": {"type": ["string", "null"]}}
    schema = {"type": "object", "properties": properties, "$defs": {"to": {"properties": {"zip": {"type": "integer"}}}}}
    write(source, "JSON", schema, {"extra": True, "n": 1})
    assert types_of(source) == {"_key": "VARCHAR", "n": "DOUBLE", "to": "STRUCT(zip BIGINT)", "self": "JSON", "s": "VARCHAR", "extra": "BOOLEAN"}
    assert source.rows("select n, extra from t") == [(1.0, True)]


def test_keys_and_plain_values_with_schemas_and_ids_in_headers(source):
    key = source.codec.encode({"id": 7}, source.register("t-key", "AVRO", record(id="long")))
    schema_id = source.register("t-value", "AVRO", '"string"')
    data = source.codec.encode("a", schema_id)
    guid = UUID(guid_of(source.registry.by_id(schema_id))).bytes
    source.produce("t", data, key=key)
    source.produce("t", data[5:], key=key, headers=(("__value_schema_id", b"\1" + guid),))
    assert source.rows("select _key.id, _value, _error from t") == [(7, "a", None)] * 2


def test_a_topic_that_moved_from_json_to_avro_has_one_set_of_columns(source):
    source.produce("t", {"n": 1, "s": "json"}, None)
    write(source, "AVRO", record(n="int", s="string"), {"n": 2, "s": "avro"})
    assert source.rows("select n, s, _tombstone, _error from t") == [(1, "json", False, None), (None, None, True, None), (2, "avro", False, None)]


def test_without_a_registry_values_are_bytes_and_the_query_says_so(source):
    write(source, "AVRO", record(n="int"), {"n": 1})

    def absent(*_):
        raise SqlError(kind, "no registry here")

    source.schema = source.versions = absent
    kind = "no_registry"
    assert source.rows("select _value from t") == [(b"\0\0\0\0\1\2",)]
    assert "the values of t are shown as bytes" in source.warnings[0]
    with pytest.raises(SqlError, match="no registry here"):
        source.rows("select n from t")
    kind = "unreachable"
    with pytest.raises(SqlError, match="no registry here"):
        source.rows("from t")


@pytest.mark.parametrize("sample", [2, None])
def test_a_type_that_later_joins_a_union_is_found_in_its_branch(source, sample):
    card = record("Card", number="string")
    cash = record("Cash", cents="long")
    old = record(payment=["null", card], code="string", tags={"type": "array", "items": "long"})
    new = record(payment=["null", card, cash], code=["string", "long"], tags={"type": "array", "items": ["long", "string"]})
    write(source, "AVRO", old, {"payment": {"number": "1"}, "code": "a", "tags": [1]}, {"payment": None, "code": "b", "tags": []})
    write(source, "AVRO", new, {"payment": {"number": "2"}, "code": "c", "tags": [2]}, {"payment": {"cents": 5}, "code": 7, "tags": ["x"]})
    assert source.rows("select payment.Card.number, payment.Cash.cents, code.string, tags[1].long, _error from t", sample=sample) == [
        ("1", None, "a", 1, None),
        (None, None, "b", None, None),
        ("2", None, "c", 2, None),
        (None, 5, None, None, None),
    ]


def test_a_row_names_its_schema_and_type(source):
    write(source, "AVRO", record("Paid", n="long") | {"namespace": "shop"}, {"n": 1}, subject="t-Paid")
    write(source, "AVRO", record("shop.Refunded", n="long"), {"n": 1}, subject="t-Refunded")
    write(source, "AVRO", [record("A", n="long"), record("B", m="long")], {"B": {"m": 1}}, {"A": {"n": 1}}, subject="union")
    proto = 'syntax = "proto3"; package shop; message Sent { int64 n = 1; } message Lost { int64 n = 1; }'
    schema_id = write(source, "PROTOBUF", proto, {"n": 1}, message="Lost", subject="proto")
    source.produce("t", source.codec.encode({"n": 1}, schema_id, "Sent"))
    titled = write(source, "JSON", {"title": "Note", "type": "object"}, {"n": 1}, subject="json")
    guid = guid_of(source.registry.by_id(titled))
    source.produce("t", b'{"n": 1}', headers=(("__value_schema_id", b"\1" + UUID(guid).bytes),))
    source.produce("t", {"n": 1, "_type": "mine"}, None, b"\0\0\0\0\x63?")
    named = [
        ("1", "shop.Paid"),
        ("2", "shop.Refunded"),
        ("3", "B"),
        ("3", "A"),
        ("4", "shop.Lost"),
        ("4", "shop.Sent"),
        ("5", "Note"),
        (guid, "Note"),
    ]
    assert source.rows("select _schema_id, _schema_name from t") == [*named, (None, None), (None, None), ("99", None)]
    assert [row[-2:] for row in source.rows("from t where _schema_name = 'shop.Refunded'")] == [("2", "shop.Refunded")]


@pytest.mark.parametrize(
    ("times", "kind", "texts"),
    [
        (
            ["0001-01-01T00:00:00Z", "9999-12-31T23:59:59.999999Z"],
            "TIMESTAMP WITH TIME ZONE",
            ["0001-01-01 00:00:00+00", "9999-12-31 23:59:59.999999+00"],
        ),
        (
            ["0001-01-01T00:00:00Z", "2026-01-01T00:00:00.000000001Z"],
            "VARCHAR",
            ["0001-01-01 00:00:00.000000000+00", "2026-01-01 00:00:00.000000001+00"],
        ),
        (["9999-12-31T23:59:59.999999999Z"], "VARCHAR", ["9999-12-31 23:59:59.999999999+00"]),
    ],
)
def test_the_first_and_last_days_of_protobuf_are_values(source, times, kind, texts):
    stamp = "google.protobuf.Timestamp"
    proto = f'syntax = "proto3"; import "google/protobuf/timestamp.proto"; message M {{ {stamp} one = 1; repeated {stamp} some = 2; }}'
    write(source, "PROTOBUF", proto, *({"one": one, "some": [one]} for one in times))
    assert types_of(source)["one"] == kind
    assert source.rows('select one::text, "some"[1]::text, _error from t order by one') == [(text, text, None) for text in texts]


def change(scale, after, before=None, unit="Micro"):
    """An event of Debezium."""
    fields = [
        {"field": "price", "type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": str(scale)}},
        {"field": "rate", "type": "struct", "name": "io.debezium.data.VariableScaleDecimal", "fields": []},
        {"field": "day", "type": "int32", "name": "io.debezium.time.Date"},
        {"field": "made", "type": "int64", "name": f"io.debezium.time.{unit}Timestamp"},
        {"field": "slots", "type": "array", "items": {"type": "int64", "name": "io.debezium.time.MicroTime"}},
    ]
    sides = [{"field": side, "type": "struct", "fields": fields} for side in ("before", "after")]
    return {"schema": {"type": "struct", "name": "shop.Envelope", "fields": sides}, "payload": {"before": before, "after": after}}


@pytest.mark.parametrize("more", ["", ", schema.name", ", _error"])
def test_json_of_debezium_has_decimals_and_times(source, more):
    first = {"price": "B88=", "rate": {"scale": 1, "value": "8Q=="}, "day": 1, "made": 1_000_001, "slots": [5]}
    source.produce("t", change(2, first), change(3, {"price": "B88=", "made": 2000}, unit=""), change(2, {"price": 0.25}), None)
    assert [row[:5] for row in source.rows(f"select unnest(payload.after){more} from t")] == [
        (Decimal("19.99"), Decimal("-1.5"), date(1970, 1, 2), datetime(1970, 1, 1, 0, 0, 1, 1), [time(0, 0, 0, 5)]),
        (Decimal("1.999"), None, None, datetime(1970, 1, 1, 0, 0, 2), None),
        (Decimal("0.25"), None, None, None, None),
        (None,) * 5,
    ]
    assert source.warnings == []


def test_the_schema_of_debezium_types_what_the_sample_lacks_and_misfits_are_reported(source):
    usual = [change(2, {"price": "AQ=="})] * 10
    source.produce("t", *usual, change(2, {"price": "no base64!", "day": 2**31 - 1}, before={"price": "Ag==", "day": 0}), *usual)
    query = "select payload.before.price, payload.before.day, payload.after.price, payload.after.day from t where _offset = 10"
    assert source.rows(query, sample=4) == [(Decimal("0.02"), date(1970, 1, 1), None, None)]
    assert "does not fit the type DATE" in source.warnings[0]


@pytest.mark.parametrize("schema", [{"type": "struct"}, {"type": "struct", "fields": [1]}, {"type": "object"}, {}, "v1"])
def test_other_fields_with_the_names_schema_and_payload_stay_as_they_are(source, schema):
    source.produce("t", {"schema": schema, "payload": {"price": "B88="}, "n": 1})
    assert source.rows("select payload.price from t") == source.rows("select payload.price from t where n = 1") == [("B88=",)]
