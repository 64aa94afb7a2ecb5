"""JSON objects arrive as they were, and types that a load does not know are named."""

import json
import subprocess
import sys
from pathlib import Path

import pandas
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from chronik._sql import api
from chronik._sql.window import Window

LINES = [
    '{"id": 1, "items": {"tea": 2}, "total": 10.50, "at": "2026-03-31T09:30:00+02:00", "note": null}',
    '{"total":1e2,"currency":"\\u20ac","id":2,"items":{"jam":1},"at":"2026-03-31T09:30:00Z"}',
]
ORDERS = [{"id": 1, "items": {"tea": 2}, "lines": [{"a": 1}, {}]}, {"id": 2, "items": {"jam": 1}, "lines": [{"b": 1}], "currency": "USD"}]


def write(path, objects):
    Path(path).write_text("".join(json.dumps(one) + "\n" for one in objects))


@pytest.mark.parametrize("query", [None, "from 'a.jsonl'", "select * from read_json('a.jsonl') where total > 1 order by id"])
def test_whole_objects_of_a_file_are_stored_byte_for_byte(load, query):
    Path("a.jsonl").write_bytes("\r\n".join(LINES).encode())
    load("a.jsonl", ["id"]) if query is None else load.query(query, ["id"])
    assert (load.values, load.keys, load.said) == ([line.encode() for line in LINES], [b"1", b"2"], "")


def test_the_items_of_an_indented_array_lose_only_their_spaces(load):
    Path("a.json").write_text('[\n {\n  "a": 1.50,\n  "b": "x y"\n },\n {"c": null}\n]')
    load("a.json")
    assert load.values == [b'{"a":1.50,"b":"x y"}', b'{"c": null}']


@pytest.mark.parametrize("table", ["'a.jsonl'", "orders"])
def test_objects_that_a_query_passes_on_gain_no_nulls(load, table):
    write("a.jsonl", ORDERS)
    load.source.produce("orders", *ORDERS)
    assert load.query(f"select *, 7 as shop from {table}") == [one | {"shop": 7} for one in ORDERS]
    assert load.query(f"select items, currency from {table}") == [{"items": {"tea": 2}, "currency": None}, {"items": {"jam": 1}, "currency": "USD"}]
    assert load.query(f"select lines as _value from {table}") == [one["lines"] for one in ORDERS]


def test_objects_of_a_result_gain_no_nulls(load):
    load.source.produce("orders", *ORDERS)
    assert load(api.run(load.source, "select items from orders", None, Window())) == [{"items": one["items"]} for one in ORDERS]


def test_a_union_keeps_the_inner_objects_of_each_file(load):
    write("a.jsonl", [{"items": {"tea": 2}}])
    write("b.jsonl", [{"items": {"jam": 1}}])
    assert load.query("from 'a.jsonl' union all by name from 'b.jsonl'") == [{"items": {"tea": 2}}, {"items": {"jam": 1}}]


def test_nulls_of_the_file_and_of_a_join_stay(load):
    write("a.jsonl", [{"id": 1, "note": None}, {"id": 2, "note": "x"}])
    write("b.jsonl", [{"id": 2, "size": 3}])
    rows = load.query("from 'a.jsonl' left join 'b.jsonl' using (id) order by id")
    assert (rows, load.said) == ([{"id": 1, "note": None, "size": None}, {"id": 2, "note": "x", "size": 3}], "")


def test_a_field_that_is_missing_in_one_object_and_null_in_another_is_named(load):
    write("a.jsonl", [{"to": {"zip": None, "city": "a"}}, {"to": {"city": "b"}}])
    assert load.query("""select "to" from 'a.jsonl'""")[1] == {"to": {"zip": None, "city": "b"}}
    assert "objects that lack zip get null" in load.said


def test_a_type_of_another_library_is_named_at_any_depth(load):
    money = pa.field("cents", pa.int64(), metadata={"ARROW:extension:name": "shop.money"})
    table = pa.table([[1], [{"cents": 250}]], pa.schema({"id": pa.int64(), "price": pa.struct([money])}))
    pq.write_table(table, "a.parquet")
    for way, data in ((load, table), (load, "a.parquet"), (load.query, "select price from 'a.parquet'")):
        assert way(data)[0]["price"] == {"cents": 250}
        assert "column price has the type shop.money, which Chronik does not know" in load.said


def test_the_periods_of_pandas_in_parquet_are_named_also_in_a_process_without_pandas(load):
    pandas.DataFrame({"month": pandas.period_range("2026-01", periods=2, freq="M"), "n": [1, 2]}).to_parquet("a.parquet")
    load.query("from 'a.parquet'")
    program = "from chronik._sql.loading.files import *\nwith Files({}, print) as files: files.read(Selection(['a.parquet']))"
    said = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert said.strip() == load.said
    assert load.said.startswith("column month has the type period[M] of pandas")


@pytest.mark.parametrize("table", ["'a.jsonl'", "t"])
@pytest.mark.parametrize("excluded", ["secret", '("Secret")', "(o.secret)"])
def test_objects_gain_no_nulls_when_a_query_excludes_a_field(load, table, excluded):
    lines = ['{"id": 1, "secret": "x"}', '{"id": 2, "count": 3, "secret": "y"}']
    Path("a.jsonl").write_text("\n".join(lines))
    load.source.produce("t", *map(str.encode, lines))
    assert load.query(f"select * exclude {excluded} from {table} o") == [{"id": 1}, {"id": 2, "count": 3}]
