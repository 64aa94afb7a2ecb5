"""`chronik.write_topic` and `chronik sql --into` against real nodes."""

import json
import random
import re
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pandas
import polars
import pyarrow as pa
import pyarrow.parquet
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import SerializationContext

import chronik
from chronik._kafka.client.producing.partitioner import partition_of
from chronik._sql.loading import load
from chronik.testing import Cluster, Schema
from tests.support.conditions import WAIT_S

CTL = [sys.executable, "-P", str(Path(chronik.__file__).with_name("ctl.py"))]
ROWS = [{"id": 1, "name": 'a"\n', "total": 1.5, "tags": ["x"]}, {"id": (1 << 62) + 1, "name": None, "total": 2.0, "tags": []}]
FIELDS = [{"name": "id", "type": "long"}, {"name": "zip", "type": "string"}]
FIELDS += [{"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}}]
ORDER = Schema.avro({"type": "record", "name": "Order", "fields": FIELDS})


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    for name in ("CHRONIKCTL_CONFIG", "CHRONIKCTL_REGISTRY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def node():
    with Cluster() as cluster:
        yield cluster


def addresses(cluster):
    return {"bootstrap_servers": cluster.bootstrap_servers, "registry": cluster.schema_registry_url}


def ctl(cluster, *arguments):
    flags = ["-b", cluster.bootstrap_servers, "--registry", cluster.schema_registry_url]
    return subprocess.run([*CTL, "sql", *flags, *arguments], capture_output=True, text=True, check=False)


def column(cluster, topic, name):
    return chronik.read_topic(topic, schema=pa.schema({name: pa.int64()}), **addresses(cluster)).read_all()[name].to_pylist()


def parquet_file():
    pyarrow.parquet.write_table(pa.Table.from_pylist(ROWS), "rows.parquet")
    return Path("rows.parquet")


@pytest.mark.parametrize("kind", ["pandas", "polars", "lazy", "arrow", "relation", "parquet"])
def test_rows_read_back_the_same(node, kind):
    data = {
        "pandas": lambda: pandas.DataFrame(ROWS).set_index("id"),
        "polars": lambda: polars.DataFrame(ROWS).with_columns(polars.col("name").cast(polars.Categorical)),
        "lazy": lambda: polars.LazyFrame(ROWS),
        "arrow": lambda: pa.Table.from_pylist(ROWS),
        "relation": lambda: chronik.sql("from frame", tables={"frame": pa.Table.from_pylist(ROWS)}, **addresses(node)),
        "parquet": parquet_file,
    }[kind]()
    assert chronik.write_topic(kind, data, key="id", **addresses(node)) == 2
    assert chronik.read_topic(kind, list(ROWS[0]), **addresses(node)).read_all().to_pylist() == ROWS
    assert [one.key for one in node.records(kind)] == [b"%d" % row["id"] for row in ROWS]


def test_the_path_of_a_csv_or_json_file(node):
    Path("a.csv").write_text("zip;n\n01067; 1,5\n")
    Path("a.jsonl").write_text('{"zip": "01067", "n": 1.5}')
    with pytest.warns(chronik.SqlWarning, match="to keep all characters of 01067"):
        chronik.write_topic("files", "a.csv", csv={"decimal": "comma"}, **addresses(node))
    chronik.write_topic("files", "*.jsonl", **addresses(node))
    assert [one.value for one in node.records("files")] == [b'{"zip":"01067","n":1.5}', b'{"zip": "01067", "n": 1.5}']


def test_times_and_decimals_read_back_with_the_schema_of_the_frame(node):
    moment = datetime(2026, 3, 1, 9, 30, 0, 1, UTC)
    table = pa.table({"at": [moment], "local": [moment.replace(tzinfo=None)], "day": [moment.date()], "price": [Decimal("0.10")]})
    chronik.write_topic("typed", table, **addresses(node))
    assert chronik.read_topic("typed", schema=table.schema, **addresses(node)).read_all() == table


def test_a_topic_is_copied_with_keys_times_headers_and_tombstones(node):
    node.produce("original", '{"a":1}', None, key=b"\xff", headers=[("h", b"1"), ("h", None)], timestamp=int(1000 * time.time()) - 5000)
    node.produce("original", '{"a":2}')
    assert ctl(node, "from original", "--into", "copy").stdout == "wrote 3 records to the new topic copy, as JSON\n"
    parts = [[(one.key, one.value, one.headers, one.timestamp) for one in node.records(topic)] for topic in ("original", "copy")]
    assert parts[0] == parts[1]


@pytest.mark.parametrize("query", ["from {}", "select * exclude (_timestamp) from {} t where t._offset >= 0 order by t._offset"])
def test_a_copy_has_the_bytes_of_the_values(node, query):
    fields = [{"type": "int32", "name": "io.debezium.time.Date", "field": "born"}]
    change = {"id": 2, "schema": {"type": "struct", "fields": fields}, "payload": {"born": 20000}}
    values = [json.dumps(change).encode(), b'{"id": 1, "ID": "A-1", "_key": 1.50}']
    source = f"changes{len(query)}"
    node.produce(source, *values)
    done = ctl(node, query.format(source), "--into", f"{source}-a", "--key", "id")
    assert (done.returncode, done.stderr) == (0, "")
    chronik.write_topic(f"{source}-b", chronik.sql(query.format(source), **addresses(node)), key="id", **addresses(node))
    for copy in ("a", "b"):
        assert [(one.key, one.value) for one in node.records(f"{source}-{copy}")] == list(zip((b"2", b"1"), values, strict=True))


def test_rows_that_a_query_has_changed_are_refused_or_reported(node):
    fields = [{"type": "int32", "name": "io.debezium.time.Date", "field": "born"}]
    node.produce("people", json.dumps({"schema": {"type": "struct", "fields": fields}, "payload": {"born": 20000}}))
    with pytest.raises(chronik.SqlError, match="as the column schema says to Kafka Connect"):
        chronik.write_topic("reshaped", chronik.read_topic("people", **addresses(node)), **addresses(node))
    node.produce("twins", '{"id": 1, "ID": 2, "secret": 3}')
    assert "the field 'ID' is stored as ID_1" in ctl(node, "select * exclude (secret, id) from twins", "--into", "reshaped").stderr
    with pytest.warns(chronik.SqlWarning, match="the field 'ID' is stored as ID_1"):
        chronik.write_topic("reshaped", chronik.read_topic("twins", **addresses(node)), **addresses(node))
    with pytest.warns(chronik.SqlWarning, match="_raw is left out; _key is the record's key"):
        chronik.write_topic("reshaped", pa.table({"a": [1], "_raw": ["x"], "_key": ["k"]}), **addresses(node))


@dataclass
class Sale:
    article: str
    price: Decimal
    discount: Decimal | None = None


def test_a_csv_file_has_the_prices_of_a_topic_with_a_schema(node):
    sales = chronik.Topic("sales", Sale, schema=True)
    sales.send(Sale("a", Decimal(1)))
    Path("sales.csv").write_text("article,price,discount\n4711,2.40,\n12,10,0.5\n")
    assert chronik.write_topic("sales", "sales.csv", **addresses(node)) == 2
    seen = []
    node.run(sales.handler(group="sales")(seen.append))
    assert sorted(seen, key=lambda one: one.price)[1:] == [Sale("4711", Decimal("2.40")), Sale("12", Decimal(10), Decimal("0.5"))]


@dataclass
class Payment:
    amount: Decimal
    at: datetime


def test_a_copy_keeps_the_digits_and_zones_of_a_json_schema(node):
    payment = Payment(Decimal("2.40"), datetime.fromisoformat("2026-03-01T09:00:00+02:00"))
    for name in ("paid", "checked"):
        chronik.Topic(name, Payment, schema=True).send(payment)
    node.produce("paid", None, key="gone")
    for target in ("checked", "bare"):
        assert chronik.write_topic(target, chronik.sql("from paid", **addresses(node)), **addresses(node)) == 2
    text = b'{"amount":"2.40","at":"2026-03-01T09:00:00+02:00"}'
    first, *copies = (one.value for one in node.records("checked"))
    assert (first[5:], copies) == (text, [first, None])
    assert [one.value for one in node.records("bare")] == [text, None]


def test_a_csv_file_gets_the_schema_of_the_subject(node):
    node.produce("orders", {"id": 0, "zip": "", "total": Decimal(0)}, schema=ORDER)
    Path("orders.csv").write_text("id;zip;total\r\n1234567890123456789;01067;1.234,50\r\n2;80331;7\r\n", "utf-8-sig")
    done = ctl(node, "from 'orders.csv'", "--into", "orders", "--key", "id")
    assert done.stdout == "wrote 2 records to orders, with version 1 of subject orders-value\n", done.stderr
    decode = AvroDeserializer(SchemaRegistryClient(node.schema_registry_config()))
    record = node.records("orders")[1]
    found = decode(record.value, SerializationContext("orders", "value"))
    assert (record.key, found) == (b"1234567890123456789", {"id": 1234567890123456789, "zip": "01067", "total": Decimal("1234.50")})
    with pytest.raises(chronik.SqlError, match=r"name schema .*, but no registry with a subject orders-value"):
        chronik.write_topic("orders", pa.table({"id": [1]}), bootstrap_servers=node.bootstrap_servers)


def test_a_file_can_be_part_of_a_query_and_is_checked_there(node):
    Path("a.csv").write_text("k;n\nx;1.234\n")
    Path("b.jsonl").write_text('{"k": "x", "day": "01-02-03"}\n')
    query = "select k, n + 1 as n, day from a.csv join 'b.jsonl' using (k)"
    refused = ctl(node, query, "--into", "joined")
    assert (refused.returncode, refused.stdout) == (1, "")
    assert re.search(r"a.csv, line 2, column n: '1.234' .* decimal=comma.* Nothing was stored", refused.stderr)
    assert ctl(node, query, "--into", "joined", "--csv", "decimal=comma").returncode == 0
    assert [json.loads(one.value) for one in node.records("joined")] == [{"k": "x", "n": 1235, "day": "01-02-03"}]
    assert "DuckDB reads read_csv('a.csv'" in ctl(node, "from read_csv('a.csv', ignore_errors = true)", "--into", "guessed").stderr


@pytest.mark.parametrize(
    "query",
    [
        "select sales.id, 'sales.csv' as file from 'sales.csv'",
        "-- from 'old.csv'\nselect sales.id, 'sales.csv' as file from /* new */ sales.csv where sales.id > ''",
        "create table t as select s.id from \"sales.csv\" s; select \"it's\".* from t join 'ü/it''s.2026.csv' using (id)",
        "select id, max(file) as file from (pivot 'ü/*.csv' on id in ('007') using count(*) group by id, file) group by id",
    ],
)
def test_a_checked_file_has_the_alias_that_duckdb_gives_it(node, query):
    Path("ü").mkdir()
    Path("sales.csv").write_text("id\n007\n")
    Path("ü/it's.2026.csv").write_text("id,file\n007,sales.csv\n")
    topic = f"alias-{len(query)}"
    done = ctl(node, "--into", topic, "--", query)
    assert done.returncode == 0, done.stderr
    assert "keep all characters of 007" in done.stderr
    assert "DuckDB reads" not in done.stderr
    assert [one.value for one in node.records(topic)] == [b'{"id":"007","file":"sales.csv"}']


def test_a_late_bad_row_or_a_hidden_misfit_stores_nothing(node):
    node.create_topic("untouched")
    with pytest.raises(chronik.SqlError, match="row 100001, column a"):
        chronik.write_topic("untouched", pa.table({"a": [1.0] * 100_000 + [float("inf")]}), **addresses(node))
    node.produce("mixed", '{"a": 1}', '{"a": 1}', "no JSON")
    refused = ctl(node, "select a from mixed", "--into", "untouched")
    assert (refused.returncode, "Nothing was stored" in refused.stderr) == (1, True)
    assert ctl(node, "create table a as select 1", "--into", "untouched").returncode == 2
    assert node.records("untouched") == []


def test_statements_that_would_write_point_to_into(node):
    node.produce("target", '{"a": 1}')
    for statement in ("insert into target values (1)", "copy (select 1 a) to Target;", "-- a\ncopy target from 'a.csv'"):
        with pytest.raises(chronik.SqlError, match="--into target"):
            node.sql(statement)
    assert not Path("Target").exists()
    with pytest.warns(chronik.SqlWarning, match="is a file, not the topic"):
        node.sql("create table target (a int); insert into target values (1); copy (select 1 a) to 'target' (format csv)")
    assert Path("target").read_text() == "a\n1\n"


def test_batches_shrink_to_the_limit_and_a_large_row_is_named(node):
    node.create_topic("small", 3, config={"max.message.bytes": 5000})
    table = pa.table({"n": range(3000), "text": ["x" * (6000 if n == 2500 else 50) for n in range(3000)]})
    with pytest.raises(chronik.WriteError, match=r"row 2501, with \d+ bytes") as caught:
        chronik.write_topic("small", table, key="n", **addresses(node))
    assert sorted(column(node, "small", "n")) == [n for one in caught.value.stored for n in one]
    assert caught.value.unknown == []


@pytest.mark.parametrize("seed", range(6))
def test_after_any_failure_the_account_is_exact_and_the_rest_completes_the_load(node, monkeypatch, seed):
    chance = random.Random(seed)
    monkeypatch.setattr(load, "CHUNK_ROWS_MAX", 500)
    topic = f"failing-{seed}"
    node.create_topic(topic, 3)
    fault = ("refuse", "lose", "silence", "interrupt", "refuse", "drop")[seed]
    at = 500 * chance.randrange(1, 5)

    def disturb(done, total):
        assert total == 3000
        if done != at:
            return
        if fault == "interrupt":
            raise KeyboardInterrupt
        {
            "refuse": lambda: node.fail("Produce", "TOPIC_AUTHORIZATION_FAILED"),
            "lose": lambda: node.lose_answer("Produce", 2),
            "silence": lambda: node.lose_answer("Produce", 10_000),
            "drop": node.drop_connections,
        }[fault]()

    stored, unknown = {*range(3000)}, set()
    try:
        chronik.write_topic(
            topic, pa.table({"n": range(3000)}), key="n", progress=disturb, timeout=1 if fault == "silence" else 10, **addresses(node)
        )
        assert fault in ("lose", "drop")
    except (chronik.WriteError, KeyboardInterrupt) as error:
        failure = error.__cause__ or error
        stored, unknown = ({n for one in ranges for n in one} for ranges in (failure.stored, failure.unknown))
        assert (stored, bool(unknown)) == ({*range(at)}, fault == "silence")
        assert f"Of 3000 rows, {at} are stored: rows 1 to {at}" in str(failure)
    finally:
        node.end_faults()
    found = column(node, topic, "n")
    assert len(found) == len(set(found)) and stored <= set(found) <= stored | unknown
    chronik.write_topic(topic, pa.table({"n": pa.array(sorted({*range(3000)} - set(found)), pa.int64())}), key="n", **addresses(node))
    by_partition = [[json.loads(one.value)["n"] for one in node.records(topic, partition=number)] for number in range(3)]
    assert by_partition == [[n for n in range(3000) if partition_of(b"%d" % n, 3) == number] for number in range(3)]


def test_a_load_outlasts_the_death_of_a_leader_and_of_all_nodes(monkeypatch):
    monkeypatch.setattr(load, "CHUNK_ROWS_MAX", 500)
    with Cluster(3) as cluster:
        cluster.create_topic("t", 3)
        restart = threading.Thread(target=cluster.restart)
        dead = []

        def disturb(done, _):
            if done == 500:
                dead.append(cluster.kill(leader_of=("t", 0)))
            if done == 1500:
                for number in {1, 2, 3} - set(dead):
                    cluster.kill(number)
                restart.start()

        assert chronik.write_topic("t", pa.table({"n": range(3000)}), key="n", progress=disturb, timeout=WAIT_S, **addresses(cluster)) == 3000
        restart.join()
        assert sorted(column(cluster, "t", "n")) == list(range(3000))
