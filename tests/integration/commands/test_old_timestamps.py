"""Our writers refuse the records that the next retention check would delete, and no others."""

import json
import os
import time

import pyarrow as pa
import pytest

import chronik
from chronik._jobs.client.expiry import ExpiryGuard
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.errors import ClientError
from chronik._kafka.records.reader import Record
from chronik.testing import Cluster
from cli.ctl import old_lines
from tests.integration.support.commands import ctl

pytestmark = [pytest.mark.area("jobs", "sql"), pytest.mark.filterwarnings("ignore:columns that every topic has")]

DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def node():
    with Cluster() as cluster:
        yield cluster


def days_ago(days):
    return int(1000 * time.time()) - days * DAY_MS


def lines(*ages, **fields):
    return "".join(json.dumps({"value": str(days), "timestamp": days_ago(days), **fields}) + "\n" for days in ages)


def load(node, topic, *ages):
    rows = pa.table({"age": ages, "_timestamp": list(map(days_ago, ages))})
    return chronik.write_topic(topic, rows, bootstrap_servers=node.bootstrap_servers)


def test_expired_records_are_refused_until_the_printed_command_is_run(node):
    ctl(node, "topic create payments")
    refusal = ctl(node, "produce payments --json", lines(10, 9), code=1)
    assert "0 records of payments acknowledged" in refusal and "retention.ms=604800000" in refusal
    with pytest.raises(chronik.SqlError, match=r"retention.*exclude \(_timestamp\).*Nothing was stored"):
        load(node, "payments", 10, 9)
    assert node.records("payments") == []
    ctl(node, refusal.split("`")[1].removeprefix("chronik "))
    ctl(node, "produce payments --json", lines(10, 9))
    assert load(node, "payments", 10) == 1
    assert len(node.records("payments")) == 3


def test_a_newer_record_keeps_only_those_of_its_own_partition(node):
    ctl(node, "topic create mixed --partitions 2")
    assert "mixed-1" in ctl(node, "produce mixed --json", lines(10, 1, partition=0) + lines(10, partition=1), code=1)
    assert node.records("mixed") == []
    ctl(node, "produce mixed --json", lines(10, 1, partition=0))
    ctl(node, "produce mixed --json", lines(30, partition=0))
    assert load(node, "loaded", 10, 1) == 2
    assert load(node, "loaded", 30) == 1


def test_held_lines_are_written_in_their_order(node, monkeypatch):
    monkeypatch.setattr("chronik._values.lines.CHUNK_BYTES", 100)
    ctl(node, "topic create history --partitions 2")
    ages = [[*range(20, 8, -1), 1, 25], [*range(40, 35, -1), 2]]
    ctl(node, "produce history --json", lines(*ages[0], partition=0) + lines(*ages[1], partition=1))
    assert [[int(one.value) for one in node.records("history") if one.partition == number] for number in range(2)] == ages


@pytest.mark.parametrize("setting", ["cleanup.policy=compact", "message.timestamp.type=LogAppendTime", "chronik.retention.pause=0-{now}"])
def test_a_topic_that_keeps_old_records_accepts_them(node, setting):
    topic = setting.partition("=")[0]
    ctl(node, f"topic create {topic} --config {setting.format(now=days_ago(0))}")
    ctl(node, f"produce {topic} --json", lines(10, key="a"))


def test_old_jobs_are_accepted_under_a_hold(node):
    ctl(node, "topic create work --config share.group.id=workers")
    ctl(node, "produce work --json", lines(10), code=1)
    ctl(node, "config set group workers share.retention.hold.enable=true")
    ctl(node, "produce work --json", lines(10))


def test_a_user_who_may_only_write_is_not_refused():
    with Cluster(users={"app": "password"}, acls=True) as cluster:
        cluster.create_topic("orders")
        cluster.allow("app", "write", topic="orders")
        assert "1 record written" in ctl(cluster, "produce orders --json", lines(10), user="app", password="password")


def test_held_lines_do_not_wait_for_ever_for_a_silent_pipe(node, monkeypatch):
    monkeypatch.setattr(old_lines, "PATIENCE_S", 0.01)
    ctl(node, "topic create followed")
    reading, writing = os.pipe()
    with Client(parse_servers(node.bootstrap_servers)) as client, open(reading, "rb") as pipe, open(writing, "wb"):
        held = old_lines.OldLines(ExpiryGuard(client, "followed", 1, ""), 1)

        def chunks():
            yield [Record(0, days_ago(10), None, b"old")], [None]
            held.await_input(pipe)
            pytest.fail("the next read would block")

        with pytest.raises(ClientError, match="retention"):
            list(held.checked(chunks()))
