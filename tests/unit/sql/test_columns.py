"""The columns of topics without a schema, and what becomes of records that do not fit them."""

from datetime import UTC, datetime
from decimal import Decimal

import pytest

from chronik._kafka.records.reader import Record
from chronik._sql.errors import SqlError

pytestmark = pytest.mark.medium


def types_of(source, topic="t", **window):
    return dict(source.engine(**window).columns(topic))


def in_the_middle(source, usual, odd):
    """A topic whose sample of 4 misses `odd`, at offset 10."""
    source.produce("t", *[usual] * 10, odd, *[usual] * 10)


def test_a_record_has_its_place_key_fields_and_headers(source):
    source.produce("t", {"id": 7, "tags": ["a"], "to": {"city": "Ulm"}}, key=b"k", timestamp=1500, headers=(("h", b"1"), ("h", b"2"), ("n", None)))
    assert list(types_of(source)) == ["_partition", "_offset", "_timestamp", "_key", "id", "tags", "to", "_headers", "_tombstone", "_error", "_raw"]
    headers = [{"key": "h", "value": b"1"}, {"key": "h", "value": b"2"}, {"key": "n", "value": None}]
    time = datetime(1970, 1, 1, 0, 0, 1, 500_000, UTC)
    assert source.rows("from t") == [(0, 0, time, "k", 7, ["a"], {"city": "Ulm"}, headers, False, None, None)]
    assert source.rows("select header(_headers, 'h'), header(_headers, 'other') from t") == [("2", None)]
    assert source.warnings == []


def test_a_header_that_is_no_text_is_escaped(source):
    source.produce("t", {"id": 7}, headers=(("h", b"a\xff"), ("text", "é".encode()), ("n", None)))
    assert source.rows("select header(_headers, 'h'), header(_headers, 'text'), header(_headers, 'n') from t") == [("a\\xFF", "é", None)]


def test_the_error_of_a_record_with_nan_names_it(source):
    in_the_middle(source, {"price": 1}, b'{"price": NaN}')
    ((error,),) = source.rows("select _error from t where _error is not null")
    assert "JSON has no NaN" in error


@pytest.mark.parametrize(
    ("literals", "wanted", "values"),
    [
        (["1", "null", "-9223372036854775808"], "BIGINT", [1, None, -(2**63)]),
        (["1", "18446744073709551615"], "DECIMAL(38,0)", [1, 2**64 - 1]),
        (["19.99", "3", "1e-300", "0.30000000000000004"], "DOUBLE", [19.99, 3, 1e-300, 0.30000000000000004]),
        (["0.5", "9007199254740993"], "DECIMAL(38,9)", [Decimal("0.5"), 9007199254740993]),
        (["0.12345678901234567890"], "DECIMAL(38,20)", [Decimal("0.1234567890123456789")]),
        (["1e999", "1.50"], "JSON", ["1e999", "1.50"]),
        (["1", '"1"'], "JSON", ["1", '"1"']),
        (["true", "1"], "JSON", ["true", "1"]),
        (["null"], "JSON", [None]),
        (["{}"], "JSON", ["{}"]),
        (['"2026-01-01"', '"007"'], "VARCHAR", ["2026-01-01", "007"]),
        (["[1, 2.5]", "[]", "null"], "DOUBLE[]", [[1, 2.5], [], None]),
    ],
)
def test_the_type_of_a_field_holds_all_its_values(source, literals, wanted, values):
    source.produce("t", *(f'{{"a": {one}}}'.encode() for one in literals))
    assert types_of(source)["a"] == wanted
    assert source.rows("select a, _error from t") == [(one, None) for one in values]


@pytest.mark.parametrize(
    ("usual", "odd", "error"),
    [
        ("1", "1.5", "value.a: 1.5 does not fit the type BIGINT"),
        ("1", '"2"', 'value.a: "2" does not fit the type BIGINT'),
        ("1", "true", "value.a: true does not fit the type BIGINT"),
        ("1", "9223372036854775808", "value.a: 9223372036854775808 does not fit the type BIGINT"),
        ("1", "1e99999999999999999999", "value.a: 1e99999999999999999999 does not fit the type BIGINT"),
        ("1.5", "0.10000000000000000001", "value.a: 0.10000000000000000001 does not fit the type DOUBLE"),
        ("1.5", "9007199254740993", "value.a: 9007199254740993 does not fit the type DOUBLE"),
        ("1.5", "1e-400", "value.a: 1e-400 does not fit the type DOUBLE"),
        ("1.5", '"1.5"', 'value.a: "1.5" does not fit the type DOUBLE'),
        ('"x"', "5", "value.a: 5 does not fit the type VARCHAR"),
        ('"x"', "1.5", "value.a: 1.5 does not fit the type VARCHAR"),
        ('"x"', "[1]", "value.a: [1] does not fit the type VARCHAR"),
        ('"x"', "true", "value.a: true does not fit the type VARCHAR"),
        ("true", "0", "value.a: 0 does not fit the type BOOLEAN"),
        ("[1]", "1", "value.a: 1 does not fit the type LIST"),
        ('{"x": 1}', "[]", "value.a: [] does not fit the type STRUCT"),
    ],
)
def test_a_value_that_does_not_fit_is_reported_and_the_other_fields_stay(source, usual, odd, error):
    record = f'{{"a": {odd}, "b": 2}}'.encode()
    in_the_middle(source, f'{{"a": {usual}, "b": 1}}'.encode(), record)
    assert source.rows("select a, b, _error, _raw.value from t where _error is not null", sample=4) == [(None, 2, error, record)]
    assert source.rows("select count(a) from t", sample=4) == [(20,)]
    assert source.warnings[0].startswith(f"1 record of t does not fit its columns. The first is at partition 0, offset 10: {error}.")
    assert source.rows("select sum(b) from t", sample=4) == [(22,)]
    assert source.warnings == []


def test_a_misfit_is_counted_also_if_the_filter_drops_its_row(source):
    in_the_middle(source, {"a": 1}, {"a": 7.5})
    assert source.rows("select count(*) from t where a > 5", sample=4) == [(0,)]
    assert len(source.warnings) == 1


def test_a_field_after_the_sample_is_reported_and_a_whole_sample_finds_it(source):
    in_the_middle(source, {"a": {"x": [{"y": 1}]}}, {"a": {"x": [{"y": 1, "z": 2}]}, "late": None})
    assert source.rows("select _error from t where _offset = 10", sample=4) == [("value.a.x[].z: there is no column for this field",)]
    with pytest.raises(SqlError, match=r"(?s)late.*come from a sample of \d records.*--sample all"):
        source.rows("select late from t", sample=4)
    assert source.rows("select a.x[1].z from t where _offset = 10", sample=None) == [(2,)]


@pytest.mark.parametrize(
    "odd", [b"", b"text", b"17", b"[1]", b'{"a": 1} {"a": 2}', b'{"a": NaN}', b'{"a": 2, "b": "\xff"}', b"[" * 100_000, b"\0\0\0\0\x09x"], ids=len
)
def test_a_record_that_is_no_object_is_a_row_with_its_bytes(source, odd):
    source.produce("t", {"a": 1}, odd, {"a": 3})
    assert source.rows("select a, _raw.value, _tombstone from t") == [(1, None, False), (None, odd, False), (3, None, False)]
    assert source.rows("select sum(a) from t") == [(4,)]
    assert len(source.warnings) == 1


def test_a_byte_order_mark_is_ignored(source):
    source.produce("t", b'\xef\xbb\xbf{"a": 1}')
    assert source.rows("select a from t") == [(1,)]


def test_no_depth_of_a_value_ends_the_query(source):
    deep = [b'{"any": %s, "n": %s, "x": %s}' % ((b"[" * depth + b"]" * depth,) * 3) for depth in range(400, 1100, 3)]
    usual = [{"any": None, "n": 1, "x": 0.5}] * 10
    source.produce("t", *usual, *deep, *usual)
    assert source.rows("select count(*), count(_error) from t", sample=4) == [(20 + len(deep), len(deep))]


def test_text_and_bytes_are_one_column(source):
    source.produce("text", b"one", "zwölf".encode(), b'{"a": 1}', b"", None)
    source.produce("bytes", b"\xff", b"a", key=(5).to_bytes(4))
    assert source.rows("select _value, _tombstone from text") == [("one", False), ("zwölf", False), ('{"a": 1}', False), ("", False), (None, True)]
    assert source.rows("select _key, _value from bytes") == [(b"\0\0\0\5", b"\xff"), (b"\0\0\0\5", b"a")]


def test_bytes_among_texts_are_kept(source):
    source.append("t", [Record(0, 1, data, data) for data in [*[b"a"] * 10, b"\xff", *[b"a"] * 10]])
    wanted = (None, None, "key: it is not UTF-8 text; value: it is not UTF-8 text", {"key": b"\xff", "value": b"\xff"})
    assert source.rows("select _key, _value, _error, _raw from t where _offset = 10", sample=4) == [wanted]


@pytest.mark.parametrize("reverse", [False, True])
def test_names_that_sql_cannot_tell_apart_get_a_number(source, reverse):
    fields = [("ID", 1), ("id", 2), ("id_1", 3), ("_KEY", 4), ("", 5), ('a "b".c', 6), ("in", {"X": 7, "x": 8})]
    source.produce("t", dict(reversed(fields) if reverse else fields), key=b"k")
    query = 'select id, id_1, ID_2, _key, _KEY_1, _1, "a ""b"".c", "in".x, "in".X_1 from t where "a ""b"".c" = 6'
    assert source.rows(query) == [(2, 3, 1, "k", 4, 5, 6, 8, 7)]


def test_an_object_whose_names_are_data_is_json(source):
    source.produce("t", *({"by_user": {f"user{number}": number}} for number in range(300)))
    source.produce("t", *({"by_both": {f"user{number % 50}": {f"item{number}": 1}}} for number in range(1500)))
    assert [types_of(source)[name] for name in ("by_user", "by_both")] == ["JSON", "JSON"]
    assert source.rows("select sum((by_user ->> 'user7')::int) from t") == [(7,)]


def test_a_timestamp_that_is_no_time_is_reported(source):
    source.append("t", [Record(0, time, None, b"x") for time in (5, -1, 1_800_000_000_000_000_000)])
    error = "timestamp: 1800000000000000000 is not a time in ms"
    assert source.rows("select epoch_ms(_timestamp), _error from t") == [(5, None), (None, None), (None, error)]
    assert source.rows("select _value from t where _timestamp > to_timestamp(1)") == []
    assert error in source.warnings[0]


def test_latest_has_the_newest_record_of_each_key_without_deleted_keys(source):
    source.create("a.b-c", 2)
    for partition, key, value, time in [(0, b"x", 1, 9), (0, b"x", 2, 5), (0, b"gone", 3, 1), (0, b"moved", 4, 1), (1, b"moved", 5, 2)]:
        source.produce("a.b-c", {"n": value}, key=key, timestamp=time, partition=partition)
    source.produce("a.b-c", None, key=b"gone")
    assert source.rows("select _key, n from latest(a.b-c) order by n") == [("x", 2), ("moved", 5)]


def test_an_empty_topic_says_why_it_has_no_fields(source):
    source.create("t")
    assert source.rows("select count(*) from t") == [(0,)]
    with pytest.raises(SqlError, match="has no records from which its columns could be inferred"):
        source.rows("select status from t")


def test_nan_costs_only_its_own_field(source):
    source.produce("t", {"a": 0.5, "b": 1}, *[b'{"a": NaN, "b": 2, "s": "\\"NaN", "l": [1, -Infinity]}'] * 3)
    assert source.rows("select a, b, s, l from t where _offset = 1") == [(None, 2, '"NaN', [1, None])]
    assert "offset 1: value.a: JSON has no NaN" in source.warnings[0]
    assert (source.rows("select sum(b), max(s) from t"), source.warnings) == ([(7, '"NaN')], [])
