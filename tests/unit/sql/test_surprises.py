"""A query gives the answer that its text suggests, or says why it does not."""

import gc
import math
import struct
import time
import warnings
import weakref
from decimal import Decimal

import duckdb
import pyarrow.dataset as ds
import pytest

from chronik._sql import api, engine, names, table
from chronik._sql.errors import SqlError, SqlWarning
from chronik._sql.window import Window
from tests.unit.sql.test_schemas import record

pytestmark = pytest.mark.medium

JOIN = "select c.country, sum(o.total) from orders o join {} c on c._key = o.customer group by 1 order by 1"


def sql(source, query, tables={}, **window):  # noqa: B006
    return api.run(source, query, None, Window(**window), tables)


@pytest.fixture
def shop(source):
    for key, country, time_ms in [(b"c1", "DE", 10), (b"c2", "FR", 10), (b"c3", "US", 2000)]:
        source.produce("customers", {"country": country}, key=key, timestamp=time_ms)
    source.produce("orders", {"customer": "c1", "total": 1}, timestamp=10)
    source.produce("orders", *({"customer": f"c{number}", "total": 10} for number in (1, 2, 3)), timestamp=2000)
    return source


@pytest.mark.parametrize("window", [{"since_ms": 1000}, {"last": 3}])
def test_a_window_keeps_latest_whole_beside_other_topics(shop, window):
    shop.produce("customers", *[{"country": "US"}] * 3, key=b"c3", timestamp=2000)
    wanted = [("DE", 10), ("FR", 10), ("US", 10)]
    assert (shop.rows(JOIN.format("latest(customers)"), **window), shop.warnings) == (wanted, [])
    assert shop.rows("select (select count(*) from latest(customers)) from customers limit 1", **window) == [(3,)]
    shop.rows("create view known as from latest(customers); select 1", **window)
    assert (shop.rows(JOIN.format("known"), **window), shop.warnings) == (wanted, [])


@pytest.mark.parametrize(
    ("query", "warning"),
    [
        (JOIN.format("customers"), "older records of orders and customers are not matched"),
        ("from orders where customer not in (select _key from customers)", "are not matched"),
        ("from orders a join orders b using (customer)", "older records of orders are not matched"),
        ("from latest(customers)", "limits latest(customers)"),
        ("with c as (from customers) from latest(c)", "topics behind latest(c)"),
        ("select _key from orders union all select _key from customers", None),
        ("from orders", None),
    ],
)
def test_a_window_that_cuts_a_second_table_says_so(shop, query, warning):
    shop.rows(query, since_ms=1000)
    assert [warning in one for one in shop.warnings] == ([True] if warning else [])
    shop.rows(query)
    assert shop.warnings == []


def test_latest_reads_a_with_of_the_name_of_a_topic(shop):
    assert shop.rows("with customers as (from customers where country = 'DE') select _key from latest(customers)") == [("c1",)]


def test_latest_says_that_it_merges_records_without_a_key(shop):
    assert shop.rows("select count(*) from latest(orders)") == [(1,)]
    assert "orders has records without a key" in shop.warnings[0]


def test_since_in_the_future_is_reported(shop):
    assert shop.rows("from orders", since_ms=int(time.time() + 3600) * 1000) == []
    assert "in the future" in shop.warnings[0]


@pytest.fixture
def mixed(source):
    source.produce("t", *({"status": one, "n": 1, "in": {"list": [one]}, "to": {"city": "Ulm"}} for one in ["paid"] * 5 + [3]), {"to": []})
    return source


@pytest.mark.parametrize(
    ("query", "name"),
    [
        ("select count(*) from t where status like 'pa%'", "status"),
        ("from t where lower(STATUS) = 'paid'", "status"),
        ("select max(status), max(status ->> '$') from t", "status"),
        ("select count(*) from t where columns('^stat') like 'pa%'", "status"),
        ("select count(*) from t where \"in\".list[1] like 'pa%'", "in.list"),
        ("select count(*) from t where \"to\".city like 'U%'", "to"),
    ],
)
def test_json_that_is_used_as_text_is_reported(mixed, query, name):
    mixed.rows(query)
    assert [f"Write ({name} ->> '$')" in one for one in mixed.warnings] == [True]


@pytest.mark.parametrize(
    "query",
    [
        "from t",
        "select sum(n) from t",
        'select "to" from t',
        "select status ->> '$' as status from t where status is not null",
        "select json_type(status), \"in\".list[1] ->> '$' from t",
    ],
)
def test_json_that_is_used_as_json_is_not_reported(mixed, query):
    mixed.rows(query)
    assert mixed.warnings == []


def test_the_advice_for_json_is_in_errors_and_finds_the_texts(mixed):
    with pytest.raises(SqlError, match=r"Write \(status ->> '\$'\)"):
        mixed.rows("select count(*) from t where status = 'paid'")
    for read in (lambda one: one.fetchall(), lambda one: one.df(), lambda one: one.to_arrow_table(), str):
        with warnings.catch_warnings(action="ignore"), pytest.raises(duckdb.ConversionException, match=r"Write \(status ->> '\$'\)"):
            read(sql(mixed, "select count(*) from t where status = 'paid'"))
    assert mixed.rows("select count(*) from t where (status ->> '$') = 'paid'") == [(5,)]


def test_texts_in_a_field_that_is_null_in_the_sample_are_reported(source):
    source.produce("t", *[{"coupon": None}] * 10, {"coupon": "free"}, *[{"coupon": None}] * 10)
    source.rows("select count(*) from t where coupon like 'f%'", sample=4)
    assert "coupon of t has the type JSON" in source.warnings[0]


@pytest.mark.parametrize(
    ("columns", "other"),
    [
        ('"userID"', "userID_1"),
        ("count(userId)", "userID_1"),
        ("o.ID", "o.ID_1"),
        ("_offset", "_offset_1"),
        ("coalesce(userId, userID_1)", None),
        ("*", None),
    ],
)
def test_a_name_that_two_fields_share_is_reported(source, columns, other):
    source.produce("t", {"userId": 1, "o": {"id": 1}, "_offset": 9}, {"userID": 2, "o": {"ID": 2}})
    source.rows(f"select {columns} from t")
    assert [one.endswith(f"are in the column {other}") for one in source.warnings] == ([True] if other else [])


def test_a_quoted_spelling_that_the_sample_lacks_is_reported(source):
    source.produce("t", *[{"userId": 1}] * 10, {"userID": 2}, *[{"userId": 1}] * 10)
    source.rows('select "userID" from t', sample=4)
    assert "The sample has no field userID" in source.warnings[0]


def test_a_transaction_is_waited_for_briefly_and_then_reported(source):
    source.produce("t", {"n": 1})
    log = source.partitions["t"][0]
    log.hidden = 2
    assert source.rows("select count(*) from t") == [(1,)]
    assert "an open transaction hides up to 2 of the newest records of t" in source.warnings[0]
    describe = source.describe

    def committing(topic):
        found = describe(topic)
        source.produce("t", {"n": 2}, {"n": 3})  # and the next transaction is open
        return found

    source.describe = committing
    assert (source.rows("select count(*) from t"), source.warnings) == ([(3,)], [])


@pytest.mark.parametrize("use", ["sum(count)", "max(status)"])
def test_each_use_of_a_relation_warns(source, use):
    source.produce("t", {"count": 1, "status": 1}, *[{"count": 1, "status": "a"}] * 9, {"count": 1.5}, *[{"count": 1, "status": "a"}] * 10)
    relation = sql(source, "from t", sample=4)
    with warnings.catch_warnings():
        warnings.simplefilter("error", SqlWarning)
        for _ in range(3):
            with pytest.raises(duckdb.Error, match=r"does not fit|has the type JSON"):
                relation.aggregate(use).fetchall()


def test_a_topic_that_hides_a_table_or_file_is_reported(shop, tmp_path, monkeypatch):
    assert shop.rows("create table orders as select 1; select count(*) from orders") == [(4,)]
    assert shop.warnings == ["orders is the topic of that name; for your table or view, write memory.main.orders"]
    assert shop.rows("from memory.main.orders") == [(1,)]
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.csv").write_text("n\n1\n")
    shop.produce("a.csv", {"n": 2})
    assert shop.rows("select n from 'a.csv'") == [(2,)]
    assert "for the file, write './a.csv'" in shop.warnings[0]
    assert shop.rows("select n from './a.csv'") == [(1,)]


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("from (values ('x'), ('orders'))", [("x",), ("orders",)]),
        ("select\u00a0count(*)\u00a0from\u00a0orders\u00a0where 'a\u00a0b' != 'a  b'", [(4,)]),
        ("prepare p as select count(*) from orders; execute p", [(4,)]),
        ("select count(*) from orders where customer collate nocase = 'C1'", [(2,)]),
        ("with recursive r(n) as (select 0 union select n + 1 from r, orders where n < 2) from r", [(0,), (1,), (2,)]),
        ("select count(*) from orders using sample 2", [(2,)]),
    ],
)
def test_forms_of_select(shop, query, wanted):
    assert shop.rows(query) == wanted


def test_results_can_be_combined(shop):
    totals = sql(shop, "select customer, sum(total) as total from orders group by 1")
    countries = sql(shop, "select _key as customer, country from latest(customers)")
    wanted = [("c1", 11, "DE"), ("c2", 10, "FR"), ("c3", 10, "US")]
    assert sorted(totals.join(countries, "customer").fetchall()) == wanted
    assert sql(shop, "from a join b using (customer) order by 1", {"a": totals, "b": countries.limit(5)}).fetchall() == wanted
    assert len(totals.union(sql(shop, "select 'c4', 1")).union(totals).fetchall()) == 7


def test_a_printed_result_shows_the_fields_and_is_collected(shop):
    relation = sql(shop, "from customers")
    assert all(text in str(relation) and text in repr(relation) for text in ("country", "DE", "c1", "Further columns: _partition"))
    assert "_raw" in relation.columns
    assert "42" in str(sql(shop, "select 42"))
    reference = weakref.ref(relation)
    del relation
    gc.collect()
    assert reference() is None


def test_a_filter_on_any_type_is_duckdbs_own(source):
    """Arrow applies the filters that DuckDB passes on."""
    times = {"type": "long", "logicalType": "timestamp-millis"}
    price = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    schema = record(d="double", f="float", t=times, p=price, s="string", b="bytes", o=["null", record("O", x=["null", "double"])])
    schema_id = source.register("t-value", "AVRO", schema)
    for number, text in enumerate(["", "a", "B", "é", "a\0"]):
        value = {
            "d": 0.0,
            "f": number / 10,
            "t": number,
            "p": f"0.0{number}",
            "s": text,
            "b": text,
            "o": {"x": number or None} if number < 4 else None,
        }
        data = source.codec.encode(value, schema_id)
        source.produce("t", data[:5] + struct.pack("<d", [-0.0, 0.1, math.nan, math.inf, 7][number]) + data[13:])
    constants = {
        "d": ["0", "0.1", "'nan'", "'inf'"],
        "f": ["0.1", "0.1::double"],
        "t": ["to_timestamp(0.0015)", "to_timestamp(0.002)"],
        "p": ["0.015", "0.02"],
        "s": ["''", "'a'", "'é'"],
        "b": ["'a'::blob"],
        "o.x": ["2", "'nan'"],
    }
    tests = [f"{name} {test} {one}" for name, some in constants.items() for one in some for test in ("=", "!=", ">", "<=", "is distinct from")]
    tests += [
        f"{name} {test}" for name, some in constants.items() for test in ("is null", f"in ({', '.join(some)})", f"in (select {name} from plain)")
    ]
    made = source.engine()
    with made.running():
        made.sql("create table plain as from t")
        for test in [*tests, "o is null", "o is not null", "s like 'a%'"]:
            found, wanted = (made.sql(f"select _offset from {name} where {test} order by 1").fetchall() for name in ("t", "plain"))
            assert found == wanted, test


def test_the_pandas_example_keeps_every_digit(source):
    import pandas

    source.produce("t", b'{"id": 9007199254740993, "total": 0.12345678901234567890}', b"{}")
    frame = sql(source, "select id, total, sum(id) over () as sum from t").to_arrow_table().to_pandas(types_mapper=pandas.ArrowDtype)
    assert [frame[name][0] for name in frame] == [9007199254740993, Decimal("0.12345678901234567890"), 9007199254740993]


# -- other versions of the libraries ------------------------------------------------------------------------------


def test_a_duckdb_that_bypasses_the_scanner_gets_an_error(shop, monkeypatch):
    monkeypatch.setattr(table.Dataset, "scanner", lambda self, **options: ds.Scanner.from_dataset(self, **options))
    with pytest.raises(SqlError, match="scans tables in a way that Chronik does not support"):
        shop.rows("select count(*) from orders")


def test_the_tokenizer_gets_only_ascii(shop, monkeypatch):
    texts = []
    tokenize = duckdb.tokenize
    monkeypatch.setattr(names.duckdb, "tokenize", lambda text: texts.append(text) or tokenize(text))
    assert shop.rows("select '日本' as größe, count(*) from orders") == [("日本", 4)]
    assert {text.isascii() for text in texts} == {True}


def test_an_error_with_another_text_is_still_an_error(shop):
    made = engine.Engine(shop)
    with pytest.raises(SqlError, match="never seen"), made.running():
        made.prepare("from ordrs")
        raise duckdb.CatalogException("never seen")
