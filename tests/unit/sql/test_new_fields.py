"""A field that the sample lacks is warned of, whichever columns a query reads."""

import pytest

QUERIES = ["select * exclude (_error, _raw) from t", "select * exclude (_error, _raw, note) from t", "select sum(id) from t"]
PROTOBUF = 'syntax = "proto3"; message M { int32 id = 1; string note = 2; } message Refund { int32 refund = 1; }'


def avro(*names):
    return {"type": "record", "name": "R", "fields": [{"name": name, "type": "string" if name == "note" else "int"} for name in names]}


def usual_and_rare(source, kind):
    usual = {"id": 1, "note": "a"}
    rare = {**usual, "refund": 5}
    if kind == "plain":
        return usual, rare
    if kind == "AVRO":
        ids = source.register("t-value", kind, avro(*usual)), source.register("other-value", kind, avro(*rare))
        return source.codec.encode(usual, ids[0]), source.codec.encode(rare, ids[1])
    schema_id = source.register("t-value", kind, PROTOBUF if kind == "PROTOBUF" else {"type": "object"})
    first = source.codec.encode(usual, schema_id)
    return first, first[:5] + b"\x02\x02\x08\x05" if kind == "PROTOBUF" else source.codec.encode(rare, schema_id)


@pytest.mark.parametrize("kind", ["plain", "JSON", "AVRO", "PROTOBUF"])
def test_a_rare_field_is_named_once(source, kind):
    usual, rare = usual_and_rare(source, kind)
    for values in ([usual] * 50, [usual], [rare, rare, None], [usual] * 50):
        source.produce("t", *values)
        if len(values) == 1:
            source.rows(QUERIES[0], sample=10)
            assert source.warnings == []
    for query in QUERIES:
        source.rows(query, sample=10)
        (warning,) = source.warnings
        assert warning.startswith("the field refund of t has no column, because the sample lacks it; a record with it is at partition 0, offset 51")
        source.rows(query, sample=None)
        assert source.warnings == []


def test_a_null_lacks_nothing_and_many_fields_give_few_warnings(source):
    usual = [{'a"': 1}] * 50
    for values in (usual, [{"empty": None}, *({f"f{number}": 1} for number in range(30))], usual):
        source.produce("t", *values)
    source.rows('select "a""" from t', sample=10)
    assert [one.split()[2] for one in source.warnings[:-1]] == [f"f{number}" for number in range(10)]
    assert source.warnings[-1] == "t has further fields without a column"
