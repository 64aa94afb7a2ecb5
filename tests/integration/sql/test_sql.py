"""`kafka.sql`, `chronik.sql`, `chronik.read_topic` and `chronik sql` against real nodes."""

import gc
import os
import signal
import subprocess
import sys
import time
import warnings
from datetime import timedelta
from pathlib import Path

import duckdb
import pyarrow.compute as pc
import pyarrow.parquet
import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

import chronik
from chronik.testing import Cluster, Schema
from tests.support.conditions import WAIT_S

pytestmark = pytest.mark.slow

CTL = [sys.executable, "-P", str(Path(chronik.__file__).with_name("ctl.py"))]
ORDER = Schema.avro({"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}, {"name": "status", "type": "string"}]})
ORDERS = [{"id": 1, "status": "paid"}, {"id": 2, "status": "failed"}, {"id": 3, "status": "paid"}]
TOPIC = "sql.orders-eu"


@pytest.fixture(autouse=True)
def no_contexts(tmp_path, monkeypatch):
    monkeypatch.delenv("CHRONIKCTL_CONFIG", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


@pytest.fixture(scope="module")
def node():
    with Cluster() as cluster:
        cluster.produce(TOPIC, ORDERS[0], schema=ORDER, timestamp=int(time.time() * 1000) - 7_200_000)
        cluster.produce(TOPIC, *ORDERS[1:], schema=ORDER)
        yield cluster


def addresses(cluster):
    return {"bootstrap_servers": cluster.bootstrap_servers, "registry": cluster.schema_registry_url}


def ctl(cluster, *arguments, **options):
    flags = ["-b", cluster.bootstrap_servers, "--registry", cluster.schema_registry_url]
    return subprocess.run([*CTL, "sql", *flags, *arguments], capture_output=True, text=True, check=False, **options)


def fill(cluster, topic, count, partitions=1):
    cluster.create_topic(topic, partitions)
    for partition in range(partitions):
        for start in range(0, count, 500):
            cluster.produce(topic, *(f'{{"n": {n}, "padding": "{"x" * 300}"}}' for n in range(start, start + 500)), partition=partition)


def test_importing_chronik_imports_nothing_of_sql():
    program = "import sys, chronik; print(*(name for name in sys.modules if name.startswith(('chronik.', 'duckdb', 'pyarrow', 'msgspec'))))"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split() == []


def test_a_relation_can_be_used_again_and_after_its_function_has_returned(node):
    def query():
        return chronik.sql(f"select a.id from {TOPIC} a join {TOPIC} b using (id) where b.status = ? order by 1", ["paid"], **addresses(node))

    relation = query()
    gc.collect()
    assert relation.fetchall() == relation.fetchall() == [(1,), (3,)]
    assert relation.filter("id > 1").to_arrow_table().to_pylist() == [{"id": 3}]


@pytest.mark.filterwarnings("error")
def test_dataframes(node):
    import pandas
    import polars

    node.produce("sql.mixed", '{"a": 1, "b": {"c": null}}', '{"a": "x"}', headers={"h": "v"})
    for topic in (TOPIC, "sql.mixed"):
        relation = chronik.sql(f"from {topic}", **addresses(node))
        frames = [relation.df(), relation.pl(), polars.DataFrame(chronik.read_topic(topic, **addresses(node)))]
        frames.append(chronik.read_topic(topic, **addresses(node)).read_pandas())
        assert [list(frame["_offset"])[:2] for frame in frames] == [[0, 1]] * 4
    names = pandas.DataFrame({"id": [2], "name": ["Ann"]})
    assert chronik.sql(f"select name, status from {TOPIC} join names using (id)", tables={"names": names}, **addresses(node)).fetchall() == [
        ("Ann", "failed")
    ]


def test_read_topic_selects_columns_and_rows(node):
    def ids(**options):
        return [row["id"] for row in chronik.read_topic(TOPIC, ["id"], **options, **addresses(node)).read_all().to_pylist()]

    assert [ids(since="1h"), ids(since=timedelta(hours=3)), ids(last=1), ids(where=pc.field("status") == "paid")] == [[2, 3], [1, 2, 3], [3], [1, 3]]
    with pytest.raises(chronik.SqlError, match="has no column staus; did you mean status"):
        chronik.read_topic(TOPIC, ["staus"], **addresses(node))
    with pytest.raises(chronik.SqlError, match=f"did you mean {TOPIC}"):
        chronik.read_topic("sql.orders", **addresses(node))
    with pytest.raises(TypeError, match="did you mean bootstrap_servers"):
        chronik.read_topic(TOPIC, bootstrap_server="a:1")


def test_python_warns_of_what_is_missing(node):
    node.produce("sql.odd", '{"n": 1}', "oops")
    with pytest.warns(chronik.SqlWarning, match="offset 1: value: it is not a JSON object") as caught:
        assert node.sql("select sum(n) from sql.odd").fetchall() == [(1,)]
    assert caught[0].filename == __file__
    with warnings.catch_warnings(), pytest.raises(duckdb.Error, match="it is not a JSON object"):
        warnings.simplefilter("error", chronik.SqlWarning)
        node.sql("select sum(n) from sql.odd").fetchall()
    with pytest.warns(chronik.SqlWarning, match="no schema registry is known"):
        chronik.sql(f"from {TOPIC}", bootstrap_servers=node.bootstrap_servers)


def test_only_committed_records_count(node):
    node.produce("sql.transactions", "plain")
    producer = Producer(node.confluent_config() | {"transactional.id": "sql"})
    producer.init_transactions()
    for value, end in [("aborted", producer.abort_transaction), ("committed", producer.commit_transaction), ("open", bool)]:
        producer.begin_transaction()
        producer.produce("sql.transactions", value)
        producer.flush()
        end()
    node.produce("sql.transactions", "behind the open one")
    with pytest.warns(chronik.SqlWarning, match="an open transaction hides up to 2 of the newest records"):
        assert node.sql("select _value from sql.transactions").fetchall() == [("plain",), ("committed",)]
    with pytest.warns(chronik.SqlWarning, match="It begins at partition 0, offset 5"):
        assert chronik.sql("select _value from sql.transactions", last=1, **addresses(node)).fetchall() == [("committed",)]
    producer.abort_transaction()


def test_deleted_records_and_a_replaced_topic_are_errors(node):
    node.produce("sql.gone", "a", "b")
    relation = chronik.sql("from sql.gone", **addresses(node))
    admin = AdminClient(node.confluent_config())
    for future in admin.delete_records([TopicPartition("sql.gone", 0, 1)]).values():
        future.result()
    with pytest.raises(duckdb.Error, match="at offset 0 were deleted after the query began"):
        relation.fetchall()
    node.delete_topic("sql.gone")
    node.produce("sql.gone", "c", "d")
    with pytest.raises(duckdb.Error, match=r"topic sql\.gone was deleted"):
        relation.fetchall()


def test_the_command_prints_copies_and_exits(node, tmp_path):
    query = f"select status, count(*) n from {TOPIC} group by 1 order by 1; copy {TOPIC} to 'orders.parquet'; from sql.ordes-eu"
    done = ctl(node, "--since", "1h", input=query, cwd=tmp_path)
    assert done.stdout == "status  n\nfailed  1\npaid    1\nCount\n    2\n"
    assert (done.returncode, done.stderr.splitlines()[-1]) == (4, f"error: there is no topic sql.ordes-eu; did you mean {TOPIC}?")
    assert pyarrow.parquet.read_table(tmp_path / "orders.parquet")["id"].to_pylist() == [2, 3]


@pytest.mark.skipif(sys.platform == "win32", reason="needs a pseudo terminal")
def test_the_prompt_survives_errors_and_ctrl_c_and_keeps_a_history(node, tmp_path):
    main, terminal = os.openpty()
    process = subprocess.Popen([*CTL, "sql", "-b", node.bootstrap_servers], stdin=terminal, stdout=terminal, stderr=terminal)
    os.close(terminal)

    def expect(text, typed=""):
        os.write(main, typed.encode())
        seen = b""
        while text.encode() not in seen:
            seen += os.read(main, 1)

    try:
        node.produce("sql.prompt", '{"n": 20}')
        expect("sql> ")
        expect("did you mean sql.prompt?", "from sql.promt;\n")
        expect("sql> ")
        expect("reading", "select count(*) from sql.prompt, range(1e15::bigint) r where hash(r.range) = n;\n")
        process.send_signal(signal.SIGINT)
        expect("sql> ")
        expect(" ... ", "select n + 22\n")
        expect("42", "from sql.prom\t;\n")
        expect("sql> ")
        os.write(main, b"\x04")
        assert process.wait(WAIT_S) == 0
    finally:
        process.kill()
        os.close(main)
    history = tmp_path / "chronik" / "sql_history"
    assert "sql.promt" in history.read_text()
    assert history.stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_query_outlives_its_leader(kafka_cluster, fault):
    fill(kafka_cluster, "t", 3000, partitions=3)
    reader = chronik.read_topic("t", ["_partition", "n"], bootstrap_servers=kafka_cluster.bootstrap_servers, timeout=3)
    rows = reader.read_next_batch().to_pylist()
    getattr(kafka_cluster, fault)(leader_of=("t", 0))
    rows += reader.read_all().to_pylist()
    assert sorted(tuple(row.values()) for row in rows) == [(partition, n) for partition in range(3) for n in range(3000)]


@pytest.mark.chronik(users={"ann": "hush"}, acls=True, tls=True)
def test_logins_and_tls_come_from_arguments_variables_files_and_contexts(kafka, tmp_path, monkeypatch):
    kafka.produce("open", *ORDERS, schema=ORDER)
    kafka.produce("listed", "a")
    kafka.produce("hidden", "a")
    kafka.allow("ann", "read", topic="open")
    kafka.allow("ann", "describe", topic="listed")
    arguments = {**addresses(kafka), "user": "ann", "password": "hush", "tls_ca": Path(kafka.ca_file)}

    def total(**options):
        return chronik.sql("select sum(id) from open", **options).fetchall()

    assert total(**arguments) == kafka.sql("select sum(id) from open, hidden").fetchall() == [(6,)]
    for topic in ("listed", "hidden"):
        with pytest.raises(chronik.SqlError, match=f"TOPIC_AUTHORIZATION_FAILED; grant .*; a query needs the right READ on topic {topic}"):
            chronik.sql(f"from open, {topic}", **arguments)
    with pytest.raises(chronik.SqlError, match="login of user ann"):
        total(**arguments | {"password": "wrong"})

    file = tmp_path / "client.properties"
    login = 'sasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config=a.ScramLoginModule required username="ann" password="hush";'
    file.write_text(
        f"bootstrap.servers={kafka.bootstrap_servers}\nsecurity.protocol=SASL_SSL\nssl.ca.location={Path(kafka.ca_file).as_posix()}\n{login}"
    )
    assert total(command_config=file, registry=kafka.schema_registry_url) == [(6,)]

    monkeypatch.setenv("CHRONIKCTL_PASSWORD", "hush")
    flags = ["-b", kafka.bootstrap_servers, "--registry", kafka.schema_registry_url, "--user", "ann", "--tls-ca", kafka.ca_file]
    subprocess.run([*CTL, "context", "set", "prod", *flags], check=True, capture_output=True)
    assert total(context="prod") == [(6,)]
    with pytest.raises(chronik.SqlError, match="there is no context test"):
        total(context="test")
    for name, value in arguments.items():
        monkeypatch.setenv(f"CHRONIKCTL_{name.upper()}", str(value))
    assert total() == [(6,)]
    assert ctl(kafka, "from listed").returncode == 5
