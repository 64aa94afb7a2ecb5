"""No query rounds a number, or overflows, because of the types that its files and topics got."""

import os
import random
from datetime import datetime
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from chronik._sql import api
from chronik._sql.numbers.fitting import Fitting
from chronik._sql.numbers.plans import Planner
from chronik._sql.window import Window
from tests.support.examples import examples
from tests.support.memory_source import MemorySource
from tests.support.random_queries import in_order, random_query

TYPED = [("chronik.types", b"price=decimal")]
THIRD = Decimal(1) / 3


@pytest.mark.slow
def test_random_queries_give_the_cells_of_pythons_decimal(load, tmp_path):
    """SEEDS=100-200 tries others."""

    def produce(topic, values, headers):
        load.source.produce(topic, *values, headers=headers)

    for seed in range(*map(int, os.environ.get("SEEDS", f"0-{examples(40)}").split("-"))):
        query, cells = random_query(random.Random(seed), tmp_path, produce, f"s{seed}")
        found = [row["v"] for row in load.query(query)]
        assert (in_order(found), load.said) == (in_order(cells), ""), (seed, query)


@pytest.fixture
def lists(load):
    Path("a.csv").write_text("id,price\n1,10.5\n")
    Path("b.csv").write_text("id,price\n2,10.25\n3,0.04\n")
    return load


def prices(rows):
    return [str(row["price"]) for row in rows]


def test_a_union_of_price_lists_keeps_each_price(lists):
    assert prices(lists.query("from 'a.csv' union all from 'b.csv'")) == ["10.50", "10.25", "0.04"]
    assert prices(lists.query("create table t as from 'a.csv'; from t union all from 'b.csv'")) == ["10.50", "10.25", "0.04"]


def test_numbers_beside_times_in_an_object_keep_their_digits(load):
    for name, price in (("a", "0.1"), ("b", "0.12345678901234567891")):
        Path(f"{name}.jsonl").write_text(f'{{"sale": {{"day": "2026-03-31", "price": {price}}}}}')
    rows = load.query("select sale.price, year(sale.day) as year from (from read_json('a.jsonl') union all from read_json('b.jsonl'))")
    assert rows == [{"price": Decimal("0.1"), "year": 2026}, {"price": Decimal("0.12345678901234567891"), "year": 2026}]


def test_numbers_in_lists_and_maps_of_parquet_keep_their_digits(load):
    columns = {
        "list": pa.array([[Decimal("1.25")]], pa.large_list(pa.decimal128(38, 2))),
        "map": pa.array([[("a", Decimal("1.5"))]], pa.map_(pa.string(), pa.decimal128(38, 1))),
        "short": pa.array([Decimal("0.125")], pa.decimal32(5, 3)),
    }
    pq.write_table(pa.table(columns), "a.parquet")
    assert prices(load.query("select unnest([list[1], map['a'], short]) as price from 'a.parquet'")) == ["1.250", "1.500", "0.125"]


def test_a_long_product_of_prices_does_not_overflow(load):
    Path("a.csv").write_text("price,rate,other\n9999999.99,1.123456789,0.5\n")
    (row,) = load.query("select price * price * rate as product, coalesce(price, other) as price from 'a.csv'")
    assert row == {"product": Decimal("112345678675308.6423123456789"), "price": Decimal("9999999.99")}


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("select sum(price * 0.015) as price from {0} union all select sum(price) from {0}", ["0.15435", "10.29"]),
        ("select case when sum(price) > 1 then sum(price) * 0.95 else sum(price) end as price from {0} group by id order by id", ["9.7375", "0.04"]),
        ("select greatest(sum(price), sum(price) * 1.19) * 1.07 as price from {0} union all select sum(price) from {0}", ["13.102257", "10.29"]),
        ("select sum(price * price) as price from {0} union all select sum(price) from {0}", ["105.0641", "10.29"]),
    ],
)
@pytest.mark.parametrize("table", ["'b.csv'", "'b.parquet'", "avro"])
def test_sums_of_different_scales_keep_their_digits(lists, table, query, wanted):
    rows = [{"id": 2, "price": Decimal("10.25")}, {"id": 3, "price": Decimal("0.04")}]
    pq.write_table(pa.Table.from_pylist(rows), "b.parquet")
    money = {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}
    fields = [{"name": "id", "type": "int"}, {"name": "price", "type": money}]
    schema_id = lists.source.register("avro-value", "AVRO", {"type": "record", "name": "Price", "fields": fields})
    lists.source.produce("avro", *(lists.source.codec.encode(row | {"price": str(row["price"])}, schema_id) for row in rows))
    assert ([row["price"] for row in lists.query(query.format(table))], lists.said) == (list(map(Decimal, wanted)), "")


def test_a_rounding_that_no_types_prevent_is_named_with_a_cast_that_helps(lists):
    query = "create table t as from 'a.csv'; select sum(price * 0.015) as price from 'a.csv' union all select sum(price){} from t"
    lists.query(query.format(""))
    assert "with 4 and 1 digits after the point" in lists.said
    assert "DECIMAL(38,4)" in lists.said
    assert (prices(lists.query(query.format("::decimal(38, 4)"))), lists.said) == (["0.1575", "10.5000"], "")


def test_the_default_of_lag_keeps_its_digits_although_it_gets_the_type_of_the_column(lists):
    rows = lists.query("select lag(a.price, 1, b.price) over () as price from 'a.csv' a, 'b.csv' b where b.id = 3")
    assert (prices(rows), lists.said) == (["0.04"], "")


def test_an_insert_that_rounds_to_the_type_of_the_first_file_is_named(lists):
    lists.query("create table t as from 'a.csv'; insert into t from 'b.csv'; from t")
    assert "with 2 and 1 digits after the point" in lists.said


@pytest.mark.parametrize("rounded", ["price::decimal(38, 1)", "cast(price as numeric(5,1))", "round(price, 1)"])
def test_a_rounding_that_the_user_asks_for_gives_no_warning(lists, rounded):
    assert (prices(lists.query(f"select {rounded} as price from 'b.csv'")), lists.said) == (["10.3", "0.0"], "")


def test_long_integers_beside_doubles_that_no_decimal_holds_are_named(load):
    Path("a.jsonl").write_text('{"id": 9007199254740993, "size": 1e300, "n": 1}')
    load.query("select unnest([n, size]) as v from 'a.jsonl'")
    assert load.said == ""
    load.query("select unnest([id, size]) as v from 'a.jsonl'")
    assert "more than 15 digits with doubles" in load.said


@pytest.fixture
def source():
    found = MemorySource()
    found.produce("short", {"price": "1.5"}, key=b"a", headers=TYPED)
    found.produce("long", {"price": str(THIRD)}, key=b"a", headers=TYPED)
    return found


@pytest.mark.parametrize(
    "query",
    [
        "select price from short union all select price from long",
        "select price from latest(short) union all select price from latest(long)",
        "select sum(price) from short union all select sum(price) from long",
        "create view v as select price from short; from v union all select price from long",
        "create temp view v as select price from short; from v union all select price from long",
        "create temp table t as select 1 as n; select price from short, t union all select price from long",
        "create temp macro same(x) as x; select same(price) from short union all select price from long",
        "begin; select price from short union all select price from long",
    ],
)
def test_a_query_across_topics_keeps_all_digits(source, query):
    assert (source.rows(query), source.warnings) == ([(Decimal("1.5"),), (THIRD,)], [])


@pytest.mark.parametrize(
    ("first", "params"),
    [
        ("select price * ? from short where _key in ?", [Decimal("1.0"), ["a", "b's"]]),
        ("select price from short where _timestamp < $end + interval 1 day and price < $Most", {"end": datetime(2200, 1, 1), "most": 2.5}),
        ("select price from short where $2 = '?' and $1 is null", [None, "?"]),
        ("select price from short join 'a.csv' on a.id = 1", None),
        ("select price from short join read_csv('a.csv', header = true) as ids on ids.id = 1", None),
        ("select price from short, 'a.parquet' ids where ids.id = 1", None),
    ],
)
def test_a_query_with_parameters_or_files_keeps_all_digits(source, tmp_path, monkeypatch, first, params):
    monkeypatch.chdir(tmp_path)
    Path("a.csv").write_text("id\n1\n")
    pq.write_table(pa.table({"id": [1]}), "a.parquet")
    rows = api.run(source, f"{first} union all select price from long", params, Window()).fetchall()
    assert rows == [(Decimal("1.5"),), (THIRD,)]


def test_a_parameter_keeps_its_digits(source):
    assert api.run(source, "select least(price, ?) from short", [THIRD], Window()).fetchall() == [(THIRD,)]


def test_a_topic_keeps_its_columns_in_a_query_that_rounds_nothing(source):
    source.rows("select price from short union all select price from long")
    assert source.rows("select typeof(short.price), typeof(long.price) from short, long") == [("DECIMAL(38,9)", "DECIMAL(38,28)")]


def test_a_value_after_the_sample_that_lacks_room_is_reported(source):
    values = [{"price": "1.5"}] * 3000
    for part in (values, [{"price": "1" + "0" * 15}], values):
        source.produce("short", *part, headers=TYPED)
    rows = source.rows("select price from short union all select price from long", sample=10)
    assert (rows.count((None,)), rows[-1]) == (1, (THIRD,))
    assert "1 record of short does not fit" in source.warnings[0]


def test_a_frame_keeps_its_digits_beside_a_topic(source):
    frame = pa.table({"price": [Decimal("0.123456789012")]})
    rows = api.run(source, "select price from short where price > ? union all from frame", [0], Window(), {"frame": frame}).fetchall()
    assert rows == [(Decimal("1.5"),), (Decimal("0.123456789012"),)]


def test_the_union_of_two_results_keeps_all_digits(source):
    short, long = (api.run(source, f"select price from {topic}", None, Window()) for topic in ("short", "long"))
    assert short.union(long).fetchall() == [(Decimal("1.5"),), (THIRD,)]


@pytest.fixture
def ledgers(source):
    source.produce("new", b'{"ref": 9007199254740993, "n": 3, "rate": 0.123456789012345678901, "rates": [0.123456789012345678901]}')
    source.produce("old", b'{"ref": 1.5, "n": 2.5, "price": 19.99}')
    return source


@pytest.mark.parametrize("cast", ["n::double", "cast(n as double)", "try_cast((select n as m) as float8)"])
def test_a_cast_of_another_column_does_not_hide_a_long_id(ledgers, cast):
    rows = ledgers.rows(f"select ref, {cast} from new union all select ref, n from old")
    assert (rows, ledgers.warnings) == ([(9007199254740993, 3.0), (1.5, 2.5)], [])


@pytest.mark.parametrize(
    "query",
    [
        "select rate from new union all select sum(price::decimal(38, 2)) from old",
        "select rate::decimal(38, 21) from new union all select price::decimal(38, 2) from old",
        "select coalesce(rate, cast(rate as decimal(38, 2))) from new",
        "select 1::decimal(38, 2); select rate from new union all select sum(1.25)",
        "create table t (p decimal(38, 2)); select rate from new union all from t",
        "create view v as select price::decimal(38, 2) from old; select rate from new union all from v",
        "create macro cents(x) as x::decimal(38, 2); select rate from new union all select cents(price) from old",
    ],
)
def test_a_cast_of_another_value_does_not_hide_a_rounding(ledgers, query):
    ledgers.rows(query)
    assert "with 21 and 2 digits after the point" in ledgers.warnings[0]


@pytest.mark.parametrize(
    "query",
    [
        "select ref::double, rate::double from new union all select ref, price from old",
        "select 'äöü', coalesce(cast(ref as double precision), 0.5), rate :: numeric(38, 2) from new",
        "select rate::decimal(38, 2) as r, r, r + 1 from new order by r",
        "select cast(rate as dec(38, 2)), count(*) from new group by rate::decimal(38, 2)",
        "select list_transform(rates, lambda x: x::decimal(38, 2)), rates::decimal(38, 2)[], rates::double[] from new",
        "select columns('^r(ef|ate)$')::double, {'a': rate}::struct(a decimal(38, 1)), rate::decimal from new limit 1::int",
        "select * replace (rate::decimal(38, 2)::double as rate) from new",
        "create type money as decimal(38, 2); select rate::money from new",
        "create view v as select rate::decimal(38, 2), cast(ref as double) from new; from v",
        "create view v as select list_transform(rates, lambda x: x::decimal(9, 2)) from new; from v",
        "create macro cents(x) as x::decimal(38, 2); create macro more(x) as cents(x) + 1; select cents(rate), rate.cents(), more(rate) from new",
        "create macro cents(x) as x::decimal(38, 2); create view v as select cents(rate), rate.cents() from new; from v",
        "select ref, n::double from new union all select n, n from new",
        "create macro rough(x) as x::double; select rough(ref) from new",
        "create table t (a decimal(38, 2), b decimal(9, 2)); insert into t select rate, rate from new; update t set a = rate from new; from t",
    ],
)
def test_a_written_cast_keeps_the_types_and_gives_no_warning(ledgers, query, monkeypatch):
    found = []
    choose = Fitting.choose

    def watched(fitting, note):
        found.append((fitting.risks is not None, choose(fitting, note)))
        return found[-1][1]

    monkeypatch.setattr(Fitting, "choose", watched)
    ledgers.rows(query)
    assert ledgers.warnings == []
    assert (True, {}) in found
    assert not any(choice for _, choice in found)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('"qname"', '"name"'),
        ('"path"', '"parts"'),
        ('"arguments":', '"arguments":1,"types":'),
        ('"return_type"', '"type_of_result"'),
        ('"type_info"', '"details"'),
        ('"scale"', '"places"'),
        ('"alias"', '"label"'),
        ('"error":false', '"error":true'),
        ("OPERATOR_CAST", "CAST"),
        ("expression_class", "class"),
        ('"child_type":', '"child_type":1,"item":'),
        ("{", "<"),
    ],
)
def test_a_plan_of_another_shape_gives_a_warning_and_the_rows(ledgers, monkeypatch, old, new):
    plan = Planner._plan
    monkeypatch.setattr(Planner, "_plan", lambda *arguments: plan(*arguments).replace(old, new))
    assert ledgers.rows("select n + 1, len([rate]) from new") == [(4, 1)]
    assert "cannot read the plans of DuckDB" in ledgers.warnings[0]
