"""Names of topics, what a query reads, and its errors."""

import tomllib
from pathlib import Path

import crc32c
import pytest

from chronik import _extras
from chronik._kafka.records.batch import CRC_START, HEADER_BYTES
from chronik._kafka.records.reader import Record
from chronik._sql.errors import SqlError
from chronik._sql.names import is_complete, split_statements
from chronik._sql.source import Fetched

COUNT = 30_000


@pytest.fixture
def long(source):
    """One partition, whose timestamps are its offsets."""
    for start in range(0, COUNT, 100):
        source.append("t", [Record(0, start + index, None, b'{"n":%d,"padding":"%s"}' % (start + index, b"x" * 80)) for index in range(100)])
    return source


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("select n from shop.orders-eu", 1),
        ('select "shop.orders-eu".n from "shop.orders-eu"', 1),
        ("select n from 'shop.orders-eu' -- from nothing", 1),
        ("select 'é', n from/* c */SHOP.orders-eu--x", 1),
        ("select n from 2024.events.json", 2),
        ("select n from order", 3),
        ("select a.n + b.n from order a, 2024.events.json b where a.n is distinct from b.n", 5),
        ("select a.n + b.n from (order a join (from Case) b using (_offset))", 7),
        ("select 10 * a.n + b.n from Case a join case b using (_offset)", 45),
        ("with x as (select n from order) select (select max(n) from x)", 3),
        ("select extract(year from a-b) from (select date '2026-01-02' a, 2 b)", 2025),
        ("select count(*) from (describe order)", 9),
        ("create table kept as from order; select n from kept", 3),
        ("pivot order on n using sum(n) group by _offset", 3),
    ],
)
def test_topics_are_found_wherever_a_table_can_stand(source, query, wanted):
    for number, topic in enumerate(["shop.orders-eu", "2024.events.json", "order", "Case", "case", "a-b"], 1):
        source.produce(topic, {"n": number})
    assert [row[-1] for row in source.rows(query)] == [wanted]


@pytest.mark.parametrize(
    ("query", "kind", "text"),
    [
        ("from ordrs", "not_found", "there is no topic ordrs; did you mean orders?"),
        ("from latest(ordrs)", "not_found", "there is no topic ordrs; did you mean orders?"),
        ("from shop-eu.item", "not_found", "there is no topic shop-eu.item; did you mean shop-eu.items?"),
        ("from xyz", "not_found", "`show tables` lists the topics"),
        ("select staus from orders", "query", '"status"'),
        ("selec 1", "query", "syntax error"),
        (" ; -- nothing", "query", "the query is empty"),
    ],
)
def test_errors_name_the_nearest_match(source, query, kind, text):
    source.produce("orders", {"status": "new"})
    source.create("shop-eu.items")
    with pytest.raises(SqlError) as caught:
        source.rows(query)
    assert (caught.value.kind, text in str(caught.value)) == (kind, True), caught.value


def test_show_tables_lists_the_topics(source):
    assert source.rows("show tables") == []
    source.create("a")
    assert source.rows("SHOW TABLES;") == [("a",)]


def test_statements_end_at_semicolons_outside_strings_and_comments():
    assert split_statements("select 'é;' /* ; */; ;from a-b -- ;") == ["select 'é;' /* ; */", "from a-b -- ;"]
    assert [is_complete(text) for text in ("from t; -- x", "select ';", "from t")] == [True, False, False]


@pytest.mark.parametrize(
    ("rest", "window", "count"),
    [
        ("limit 5", {}, 5),
        ("where _offset between 20000 and 20009", {}, 10),
        ("where _offset in (5, 29000)", {}, 2),
        ("where _offset < 5 or _offset > 29994", {}, 10),
        ("where _partition = 1", {}, 0),
        ("where _timestamp >= to_timestamp(29.9)", {}, 100),
        ("where _timestamp >= to_timestamp(29.9) and n % 2 = 0 and padding > 'a'", {}, 50),
        ("", {"since_ms": 29_990}, 10),
        ("", {"last": 7}, 7),
    ],
)
def test_a_query_reads_only_what_it_needs(long, rest, window, count):
    assert len(long.rows(f"select n from t {rest}", sample=10, **window)) == count
    assert long.fetched < COUNT // 8


def test_a_relation_keeps_its_ends_and_the_next_query_has_new_ones(source):
    source.produce("t", {"n": 1})
    engine = source.engine()
    with engine.running():
        engine.sql("create view v as from t")
        relation = engine.sql("select count(*) from t a, t b")
        source.produce("t", {"n": 2})
        assert relation.fetchall() == relation.fetchall() == [(1,)]
        assert engine.progress() == (4, 4)
    with engine.running():
        assert engine.sql("select sum(n) from v").fetchall() == [(3,)]


@pytest.mark.parametrize("rest", ["", "where _timestamp > to_timestamp(1)"])
def test_records_that_are_deleted_during_a_query_are_an_error(long, rest):
    engine = long.engine()
    with pytest.raises(SqlError, match="deleted after the query began"), engine.running():
        relation = engine.sql(f"select count(*) from t {rest}")
        long.partitions["t"][0].start = 5000
        relation.fetchall()


def test_a_scan_waits_for_a_broker_but_not_forever(source):
    source.produce("t", {"n": 1})
    fetch = source.fetch
    failures = [SqlError("unreachable", "no leader")]

    def failing(*arguments):
        if failures:
            raise failures.pop()
        return fetch(*arguments)

    source.fetch = failing
    assert source.rows("select n from t") == [(1,)]
    source.fetch = lambda *_: Fetched(())
    with pytest.raises(SqlError, match="no broker has returned t-0 from offset 0"):
        source.rows("from t")


def test_a_damaged_batch_is_an_error_that_names_it(long):
    batches = long.partitions["t"][0].batches
    next_offset, batch, records = batches[150]
    batches[150] = next_offset, batch[:-5] + b"?" + batch[-4:], records
    with pytest.raises(SqlError, match="t: the batch with the offsets 15000 to 15099 of partition 0 cannot be read: its checksum"):
        long.rows("select count(*) from t")


def test_damaged_batches_can_be_skipped_and_are_named(long):
    batches = long.partitions["t"][0].batches
    ((whole,),) = long.rows("select count(*) from t")
    for number in (0, 150):
        next_offset, batch, records = batches[number]
        batches[number] = next_offset, batch[:-5] + b"?" + batch[-4:], records
    next_offset, batch, records = batches[7]
    batches[7] = next_offset, with_one_record_more(batch), records
    engine = long.engine()
    engine.skip_damaged_batches()
    with engine.running():
        assert engine.connection.sql(engine.prepare("select count(*) from t")).fetchall() == [(whole - 300,)]
    assert engine.has_hidden_misfits()
    assert sorted(text.split()[6] for text in engine.warnings()) == ["0", "15000", "700"]


def with_one_record_more(batch):
    """Return a batch with a right checksum, whose header announces a record that it lacks."""
    count = int.from_bytes(batch[HEADER_BYTES - 4 : HEADER_BYTES]) + 1
    checked = batch[CRC_START : HEADER_BYTES - 4] + count.to_bytes(4) + batch[HEADER_BYTES:]
    return batch[: CRC_START - 4] + crc32c.crc32c(checked).to_bytes(4) + checked


def test_stop_ends_a_query_and_the_next_one_runs(long):
    engine = long.engine(sample=10)
    fetch = long.fetch
    with pytest.raises(SqlError) as caught, engine.running():
        relation = engine.sql("select sum(n) from t")
        long.fetch = lambda *arguments: engine.stop() or fetch(*arguments)
        relation.fetchall()
    assert caught.value.kind == "stopped"
    long.fetch = fetch
    with engine.running():
        assert engine.sql("select count(*) from t").fetchall() == [(COUNT,)]


def test_the_message_without_the_extra_names_its_requirements(monkeypatch):
    wanted = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]["optional-dependencies"]["sql"]
    assert _extras.missing("sql", "SQL") is None
    monkeypatch.setattr(_extras, "find_spec", lambda name: None)
    assert " install " in _extras.missing("sql", "SQL")
    assert " ".join(f"'{one}'" for one in wanted if ";" not in one) in _extras.missing("sql", "SQL")
