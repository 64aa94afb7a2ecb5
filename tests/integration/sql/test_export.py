"""`chronik export` as real processes, into a directory and into MinIO; and the guide's recipe for Iceberg."""

import json
import os
import random
import re
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import polars
import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions
from obstore.store import LocalStore, S3Store

import chronik
from chronik.testing import Cluster, Schema
from tests.support.conditions import WAIT_S
from tests.support.delta_reader import read_rows
from tests.support.examples import some

CTL = [sys.executable, "-P", str(Path(chronik.__file__).with_name("ctl.py"))]
FINDS_NO_REGISTRY = """
from chronik._startup import prepare
prepare()
from cli.ctl import app, finding
finding.find_registry = lambda *_: None
app.main()
"""
"""The commands as they behave with brokers that name no registry. A test cluster always names its own."""
GUIDE = Path(__file__).parents[3] / "docs/guides/export.md"


@pytest.fixture(autouse=True)
def own_settings(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith(("AWS_", "CHRONIKCTL_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def node():
    with Cluster() as cluster:
        yield cluster


class Target:
    """A table, with all that its readers and exports need."""

    def __init__(self, name, minio=None, flags=()):
        self.name = name
        self._flags = flags
        self.uri = f"s3://test/{name}" if minio else str(Path(name).absolute())
        self.options = None
        if minio:
            self.options = {"aws_endpoint_url": minio.endpoint, "aws_region": minio.region, "aws_allow_http": "true"}
            self.options |= {"aws_access_key_id": minio.access_key, "aws_secret_access_key": minio.secret_key}

    def command(self, cluster, *more, has_registry=True):
        flags = ["-b", cluster.bootstrap_servers, *(("--registry", cluster.schema_registry_url) if has_registry else ())]
        storage = [f"--storage={name}={value}" for name, value in (self.options or {}).items()]
        return [*CTL, "export", self.name, "--delta", self.uri, *flags, *storage, *self._flags, *more]

    def export(self, cluster, *more, **options):
        return subprocess.run(self.command(cluster, *more, **options), capture_output=True, text=True, check=False)

    def follow(self, cluster, stack, *more):
        process = stack.enter_context(subprocess.Popen(self.command(cluster, "-f", "--interval=20ms", *more), stderr=subprocess.PIPE, text=True))
        stack.callback(process.kill)
        return process

    def by_polars(self):
        return polars.read_delta(self.uri, storage_options=self.options, credential_provider=None).to_dicts()

    def by_the_log(self):
        if self.options is None:
            return read_rows(LocalStore(self.uri))
        config = {name: value for name, value in self.options.items() if name != "aws_allow_http"}
        return read_rows(S3Store("test", prefix=self.name, config=config, client_options={"allow_http": True}))


def wait_for_line(process, pattern):
    lines = []
    while not lines or not re.search(pattern, lines[-1]):
        lines.append(process.stderr.readline())
        assert lines[-1], lines


class History:
    """Writes records, and knows which rows they must become. Without upserts, each has a number of its own as its key."""

    def __init__(self, cluster, topic, chance, is_upsert):
        self.wanted = {}
        self._is_upsert = is_upsert
        self._count = 0
        self._homes = {}
        self._cluster = cluster
        self._topic = topic
        self._chance = chance
        self._fields = {"n": "int"}
        self._partitions = 2
        self._refinements = 0
        cluster.create_topic(topic, 2)
        self._producer = Producer({**cluster.confluent_config(), "transactional.id": topic})
        self._producer.init_transactions(WAIT_S)
        self._write()

    def step(self):
        others = [self._add_field, self._widen, self._misfit, self._refine, self._refine, self._delete, self._transact, self._grow]
        self._chance.choice([self._write] * 6 + others)()

    def _produce(self, value, row, **options):
        key = self._key()
        self._cluster.produce(self._topic, value, key=key, partition=self._partition_of(key), **options)
        self._note(key, row)

    def _key(self):
        return str(self._chance.randrange(30) if self._is_upsert else self._count)

    def _partition_of(self, key):
        """A key stays in its partition, so that the order of its records does not depend on the clock."""
        return self._homes.setdefault(key, self._chance.randrange(self._partitions))

    def _note(self, key, row):
        self._count += 1
        self.wanted[key] = row
        if self._is_upsert and "_tombstone" in row:
            del self.wanted[key]

    def _write(self):
        fields = [{"name": name, "type": kind, **({} if name == "n" else {"default": None})} for name, kind in self._fields.items()]
        value = dict.fromkeys(self._fields, "x") | {"n": self._chance.randrange(1 << (30 if self._fields["n"] == "int" else 60))}
        self._produce(value, value, schema=Schema.avro({"type": "record", "name": "Event", "fields": fields}))

    def _add_field(self):
        self._fields[f"f{len(self._fields)}"] = ["null", "string"]

    def _widen(self):
        self._fields["n"] = "long"

    def _misfit(self):
        self._produce('{"n": "ten"}', {"_raw": b'{"n": "ten"}'})

    def _refine(self):
        """Each of these needs a wider column than the one before."""
        numbers = ("1", "0.5", "0.12345678901234567891")
        number = numbers[min(self._refinements // 2, 2)]
        self._refinements += 1
        self._produce(f'{{"r": {number}}}', {"r": Decimal(number)})

    def _delete(self):
        self._produce(None, {"_tombstone": True})

    def _transact(self):
        is_committed = self._chance.random() < 0.5
        value = {"n": 1, f"json{self._chance.randrange(3)}": 0.25}
        self._producer.begin_transaction()
        for _ in range(self._chance.choice((1, 300))):
            key = self._key()
            self._producer.produce(self._topic, json.dumps(value), key, self._partition_of(key) if self._is_upsert else -1)
            if is_committed:
                self._note(key, value)
        self._producer.flush()
        (self._producer.commit_transaction if is_committed else self._producer.abort_transaction)(30)

    def _grow(self):
        self._partitions += 1
        admin = AdminClient(self._cluster.confluent_config())
        admin.create_partitions([NewPartitions(self._topic, self._partitions)])[self._topic].result()
        self._producer.list_topics(self._topic)  # It refuses a partition that it does not know yet.

    def close(self):
        self._producer.close()
        self._cluster.wait_for(lambda: self._cluster.sql(f'select count(*) from "{self._topic}"').fetchall() == [(self._count,)])

    def check(self, rows):
        assert len(rows) == len(self.wanted)
        found = {}
        for row in rows:
            assert (row["_error"] is None) == (row["_raw"] is None)
            marks = {"_raw": row["_raw"] and row["_raw"]["value"], "_tombstone": row["_tombstone"] or None}
            found[row["_key"]] = {name: value for name, value in {**row, **marks}.items() if value is not None and (name[0] != "_" or name in marks)}
        assert found == self.wanted


@pytest.mark.filterwarnings("ignore::chronik.SqlWarning")
@pytest.mark.parametrize(
    ("store", "kind"),
    [
        ("directory", "--upsert"),
        ("minio", "--partition-by=day"),
        pytest.param("directory", "", marks=pytest.mark.long),
        pytest.param("minio", "--upsert", marks=pytest.mark.long),
    ],
)
@pytest.mark.parametrize(("seed", "kills"), [(0, 3), *(pytest.param(seed, 12, marks=pytest.mark.long) for seed in some(range(1, 4)))])
def test_two_exports_that_are_killed_write_each_committed_record_once(node, request, store, kind, seed, kills):
    chance = random.Random(f"{store} {kind} {seed}")
    target = Target(f"{store}{kind[1:7]}-{seed}", request.getfixturevalue("minio") if store == "minio" else None, kind.split())
    history = History(node, target.name, chance, is_upsert=kind == "--upsert")

    with ExitStack() as stack:
        processes = {}
        for number in range(kills + 1):
            group = f"{target.name}-{number}"
            processes[group] = target.follow(node, stack, "--group", group)
            if len(processes) < 2:
                continue
            node.wait_for(lambda: all(one.poll() is not None or node.committed(name, target.name) for name, one in processes.items()), 60)
            for _ in range(chance.randrange(10, 25)):
                history.step()
                time.sleep(chance.random() / 20)
            victim = processes.pop(chance.choice(sorted(processes)))
            victim.kill()
            log = victim.stderr.read()
            assert victim.wait() == -signal.SIGKILL and "Trying again" not in log, log
        history.close()
        done = target.export(node, "--format=json")
        assert done.returncode == 0, done.stderr
        history.check(target.by_polars())
        history.check(target.by_the_log())
    assert node.lag(json.loads(done.stdout)["group"]) == 0
    if kind == "--upsert":
        newest = node.sql(f'select _partition, _offset from latest("{target.name}") order by all').fetchall()
        assert sorted((row["_partition"], row["_offset"]) for row in target.by_the_log()) == newest


@dataclass
class Item:
    price: Decimal


@dataclass
class Order:
    id: UUID
    amount: Decimal
    created: datetime
    due: date | None
    items: list[Item]


@pytest.mark.smoke
@pytest.mark.parametrize("has_schema", [False, True])
def test_the_types_of_a_dataclass_reach_sql_and_the_table(node, has_schema):
    target = Target(f"typed-{has_schema}")
    url = f"chronik://{node.bootstrap_servers}"
    topic = chronik.Topic(target.name, Order, url=url, schema=has_schema, registry=node.schema_registry_url)
    created = datetime(2026, 3, 1, 9, 30, tzinfo=UTC)
    orders = [Order(UUID(int=1), Decimal(amount), created, None, [Item(Decimal("0.10"))]) for amount in ("2.40", "10", "9.5")]
    topic.send_many(orders)
    query = f'select max(id), max(amount), max(created), sum(items[1].price), typeof(max(due)) from "{target.name}"'
    assert node.sql(query).fetchall() == [(UUID(int=1), 10, created, Decimal("0.3"), "DATE")]
    assert [record.headers for record in topic.read()] == [{}] * 3
    done = target.export(node, "--type=amount=decimal(9,2)", "--type=amuont=date")
    assert (done.returncode, "the type for amuont does nothing" in done.stderr) == (0, True), done.stderr
    rows = [(str(row["amount"]), row["created"], row["id"], row["items"]) for row in target.by_polars()]
    assert sorted(rows) == [(amount, created, str(UUID(int=1)), [{"price": Decimal("0.1")}]) for amount in ("10.00", "2.40", "9.50")]


def test_a_warning_names_the_command_that_mends_the_table(node):
    target = Target("mended")
    node.produce("mended", '{"n": 1}')
    assert target.export(node).returncode == 0
    node.produce("mended", '{"n": "one"}')
    assert "--rebuild" in target.export(node).stderr
    assert target.export(node, "--rebuild").returncode == 0
    assert sorted((row["n"], row["_error"]) for row in target.by_polars()) == [('"one"', None), ("1", None)]


def test_it_follows_through_an_outage_shows_its_lag_and_ends_at_a_gap(node):
    target = Target("followed")
    node.produce("followed", '{"n": 0}')
    with ExitStack() as stack:
        process = target.follow(node, stack, "--timeout=1", "--group=lake")
        wait_for_line(process, "1 row, version 1")
        node.kill(1)
        wait_for_line(process, "Trying again")
        node.restart()
        node.produce("followed", '{"n": 1}')
        node.wait_for(lambda: node.committed("lake", "followed") == {0: 2})
        process.send_signal(signal.SIGTERM)
        assert process.wait() == 0
    node.produce("followed", '{"n": 2}', '{"n": 3}')
    assert node.lag("lake") == 2
    admin = AdminClient(node.confluent_config())
    for deletion in admin.delete_records([TopicPartition("followed", 0, 3)]).values():
        deletion.result()
    stopped = target.export(node, "--follow")
    assert (stopped.returncode, "offsets 2 to 2 of partition 0. Export to a new table" in stopped.stderr) == (1, True), stopped.stderr
    assert target.export(node, "--skip-gap").returncode == 0
    assert sorted(row["n"] for row in target.by_polars()) == [0, 1, 3]


def test_a_missing_registry_writes_no_row_and_a_refused_group_only_warns(node):
    target = Target("framed")
    node.produce("framed", '{"n": 0}')
    with node.fail("OffsetCommit", "GROUP_AUTHORIZATION_FAILED"):
        done = target.export(node, has_registry=False)
    assert (done.returncode, "does not show it" in done.stderr) == (0, True), done.stderr
    node.produce("framed", {"n": 1}, schema=Schema.avro({"type": "record", "name": "R", "fields": [{"name": "n", "type": "int"}]}))
    arguments = target.command(node, has_registry=False)[len(CTL) :]
    refused = subprocess.run([sys.executable, "-c", FINDS_NO_REGISTRY, *arguments], capture_output=True, text=True, check=False)
    assert (refused.returncode, "--registry" in refused.stderr, len(target.by_polars())) == (2, True, 1)
    assert target.export(node, has_registry=False).returncode == 0
    assert sorted(row["n"] for row in target.by_polars()) == [0, 1]


@pytest.mark.parametrize(
    ("policy", "retention_ms", "is_warned"), [("compact", 0, True), ("compact", 86_400_000, False), ("delete", 0, False)], ids=str
)
def test_an_upsert_warns_if_it_may_have_missed_tombstones(node, policy, retention_ms, is_warned):
    """A transaction's marker leaves an offset without a record, as compaction does."""
    target = Target(f"paused-{policy}-{retention_ms}", flags=["--upsert"])
    node.create_topic(target.name, 1, config={"cleanup.policy": policy, "delete.retention.ms": str(retention_ms)})
    node.produce(target.name, '{"n": 1}', key="a")
    assert "warning" not in target.export(node).stderr
    producer = Producer({**node.confluent_config(), "transactional.id": target.name})
    producer.init_transactions(WAIT_S)
    for key in ("b", "c"):  # the second begins when the first has its marker
        producer.begin_transaction()
        producer.produce(target.name, '{"n": 2}', key=key)
        producer.commit_transaction(WAIT_S)
    done = target.export(node, "--rebuild")
    assert (done.returncode, "may keep deleted keys" in done.stderr) == (0, is_warned)


def test_the_recipe_for_iceberg_appends_each_record_once(node, monkeypatch):
    catalogs = pytest.importorskip("pyiceberg.catalog")
    exceptions = pytest.importorskip("pyiceberg.exceptions")
    monkeypatch.setenv("CHRONIKCTL_BOOTSTRAP_SERVERS", node.bootstrap_servers)
    catalog = catalogs.load_catalog("test", type="sql", uri="sqlite:///catalog.db", warehouse=Path.cwd().as_uri())
    catalog.create_namespace("shop")
    monkeypatch.setattr(catalogs, "load_catalog", lambda *_: catalog)
    (recipe,) = [block for block in re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL) if "pyiceberg" in block]
    read_topic = chronik.read_topic

    def overtaken(*arguments, **options):
        monkeypatch.setattr(chronik, "read_topic", read_topic)
        exec(recipe, {})
        return read_topic(*arguments, **options)

    for n in range(3):
        node.produce("orders", json.dumps({"id": n, "total": 10.5, "created": "2026-03-01T09:30:00Z"}))
        exec(recipe, {})
    exec(recipe, {})
    node.produce("orders", '{"id": 3}')
    monkeypatch.setattr(chronik, "read_topic", overtaken)
    with pytest.raises(exceptions.CommitFailedException):
        exec(recipe, {})
    rows = catalog.load_table("shop.orders").scan().to_arrow().sort_by("id").to_pylist()
    assert [(row["id"], row["_error"]) for row in rows] == [(n, None) for n in range(4)]
