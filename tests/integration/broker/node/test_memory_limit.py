"""Nodes in a real cgroup of the smallest size. The kernel must kill no process: Kubernetes would end the whole container."""

import json
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from broker.backup.archive import Archive
from broker.config import RemoteConfig
from broker.io.machine import NODE_BYTES_MIN
from broker.remote.bucket import open_bucket
from tests.support.conditions import WAIT_S
from tests.support.memory_group import memory_group
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.ports import free_ports

pytestmark = [pytest.mark.area("backup"), pytest.mark.long, pytest.mark.timeout(900)]

PARTITIONS = 6
RECORDS = 300_000
TOO_LARGE = (
    "select len(repeat('x', 900_000_000))",
    "select len(list(range)) from range(2e8::bigint)",
)
"""DuckDB counts only the memory of the second."""


@contextmanager
def limited(directory, nodes=1, flags=(), **environment):
    with memory_group(nodes * NODE_BYTES_MIN) as group:
        cluster = ProcessCluster(directory, nodes, {"CHRONIK_KAFKA__NUM_PARTITIONS": str(PARTITIONS), **environment})
        for node in cluster.nodes.values():
            node.program = group.program
            node.flags = list(flags)
        with cluster:
            yield cluster, group
            assert all(node.running for node in cluster.nodes.values())
        assert (group.kills, cluster.surprises()) == (0, [])


def produce(cluster, topic, records):
    reports = []
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 20, "on_delivery": lambda error, _: reports.append(error)})
    for key, value in records:
        while len(producer) > 50_000:
            producer.poll(0.05)
        producer.produce(topic, value, key)
    assert producer.flush(120) == 0 and set(reports) == {None}


def events():
    return ((None, b'{"number": %d, "text": "%s"}' % (number, b"x" * 1000)) for number in range(RECORDS))


@contextmanager
def load(cluster):
    """A producer of up to 20 MB/s, and a consumer of it that begins with the old events."""
    stop = threading.Event()

    def records():
        while not stop.wait(0.05):
            yield from [(None, bytes(10_000))] * 100

    def consume():
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "load"})
        consumer.assign([TopicPartition(topic, number, 0) for topic in ("events", "load") for number in range(PARTITIONS)])
        count = 0
        while not stop.is_set():
            count += len(consumer.consume(1000, 0.2))
        consumer.close()
        return count

    produce(cluster, "load", [(None, b"")])
    with ThreadPoolExecutor() as threads:
        producing = threads.submit(produce, cluster, "load", records())
        consuming = threads.submit(consume)
        try:
            yield
        finally:
            stop.set()
        producing.result()
        assert consuming.result() > 0


def outcome(node, query):
    url = f"http://127.0.0.1:{node.admin}/console/api/sql"
    answer = httpx.post(url, json={"query": query}, headers={"Chronik-Console": "1"}, timeout=600)
    return json.loads(answer.raise_for_status().text.splitlines()[-1])


def check_refused(nodes, queries):
    """All at once."""
    with ThreadPoolExecutor(len(nodes) * len(queries)) as threads:
        running = [threads.submit(outcome, node, query) for node in nodes for query in queries]
    for one in running:
        assert "MB of memory" in one.result().get("message", ""), one.result()


def test_under_load_ordinary_queries_are_answered_and_large_ones_refused(tmp_path):
    with limited(tmp_path) as (cluster, _):
        node = cluster.nodes[1]
        produce(cluster, "events", events())
        with load(cluster):
            check_refused([node], [*TOO_LARGE, "select len(string_agg(text)) from events"])
            assert len(outcome(node, "select * from events limit 1000")["rows"]) == 1000
            assert outcome(node, "select count(*) from events")["rows"] == [[str(RECORDS)]]
            groups = outcome(node, "select number % 2, sum(len(text)) from events group by 1 order by 1")
            assert groups.get("rows") == [["0", str(500 * RECORDS)], ["1", str(500 * RECORDS)]], groups
        assert "helper process was stopped" not in node.log.read_text()


def test_three_nodes_share_one_limit(tmp_path):
    with limited(tmp_path, nodes=3) as (cluster, _):
        produce(cluster, "events", events())
        check_refused(cluster.nodes.values(), TOO_LARGE)
        assert outcome(cluster.nodes[2], "select number from events limit 1")["rows"]


def test_large_requests_to_the_rest_proxy_take_turns(tmp_path):
    (port,) = free_ports(1)
    body = json.dumps({"records": [{"value": {"text": "x" * 200}}] * 60_000})

    def post(_):
        headers = {"Content-Type": "application/vnd.kafka.json.v2+json"}
        return httpx.post(f"http://127.0.0.1:{port}/topics/events", content=body, headers=headers, timeout=600).status_code

    with limited(tmp_path, CHRONIK_REST_PROXY_PORT=str(port)) as (cluster, _), ThreadPoolExecutor(12) as threads:
        produce(cluster, "events", [(None, b"{}")])
        assert list(threads.map(post, range(12))) == [200] * 12
        assert outcome(cluster.nodes[1], "select text from events limit 1").get("rows"), "the gateway has kept the memory"


def test_the_gateway_gives_way_before_the_limit_and_comes_back(tmp_path):
    with limited(tmp_path) as (cluster, group):
        node = cluster.nodes[1]
        assert outcome(node, "select 1")["rows"] == [["1"]]
        size = NODE_BYTES_MIN - group.number("memory.stat", "total_rss") - 20_000_000
        take = f"import time; held = [b'x' * 100_000 for _ in range({size // 100_000}) if not time.sleep(0.001)]"
        subprocess.run([*group.enter, sys.executable, "-c", take], check=True)
        assert "helper process was stopped" in node.log.read_text()
        assert outcome(node, "select 2")["rows"] == [["2"]]


def test_a_compaction_uses_less_than_its_setting_allows(tmp_path):
    keys = 3_000_000
    settings = {"CHRONIK_KAFKA__LOG_CLEANER_DEDUPE_BUFFER_SIZE": str(1 << 30), "CHRONIK_KAFKA__LOG_CLEANER_BACKOFF_MS": "500"}
    with limited(tmp_path, **settings) as (cluster, _):
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        config = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0", "min.compaction.lag.ms": "45000"}
        admin.create_topics([NewTopic("keys", 1, 1, config=config)])["keys"].result()
        produce(cluster, "keys", ((b"%040d" % (number % keys), b"v") for number in range(keys + 1)))

        def first_offset():
            consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "first"})
            consumer.assign([TopicPartition("keys", 0, 0)])
            offset = consumer.poll(WAIT_S).offset()
            consumer.close()
            time.sleep(2)
            return offset

        wait_until("the last record to replace the first", lambda: first_offset() == 1, 600)
        assert "interrupted" not in cluster.nodes[1].log.read_text()


def test_a_backup_larger_than_the_memory_is_made_and_restored(tmp_path):
    url = (tmp_path / "bucket").as_uri()
    (tmp_path / "bucket").mkdir()
    with limited(tmp_path / "old", CHRONIK_REMOTE_URL=url, CHRONIK_REMOTE_BACKUP_INTERVAL="2s") as (cluster, _):
        produce(cluster, "events", events())
        produce(cluster, "events", events())
        written_ms = 1000 * time.time()
        produce(cluster, "later", [(None, b"")])
        archive = Archive(open_bucket(RemoteConfig(url=url)))
        wait_until("a backup of all records", lambda: archive.newest().time_ms > written_ms)
    with limited(tmp_path / "new", flags=["--restore-from", url]) as (cluster, _):
        assert outcome(cluster.nodes[1], "select count(*) from events")["rows"] == [[str(2 * RECORDS)]]
