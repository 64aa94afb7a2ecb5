"""`kraft-ctl` against a real three-node cluster."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from typer.testing import CliRunner

from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.consuming.reader import Reader
from cli.ctl.app import app
from cli.ctl.exits import Exit
from tests.integration.support.clients import settle_leaders, wait_applied, wait_known
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT, ProcessCluster, wait_until

pytestmark = pytest.mark.slow

PROGRAM = [sys.executable, "-P", str(ROOT / "chronik" / "ctl.py")]
ENVIRONMENT = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3", "CHRONIK_KAFKA__GROUP_INITIAL_REBALANCE_DELAY_MS": "0"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("ctl"), environment=ENVIRONMENT) as running:
        yield running
        assert running.surprises() == []


@pytest.fixture(autouse=True)
def defaults(cluster: ProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CHRONIKCTL_BOOTSTRAP_SERVERS", cluster.bootstrap)
    monkeypatch.setenv("CHRONIKCTL_ADMIN", ",".join(f"127.0.0.1:{node.admin}" for node in cluster.nodes.values()))


def text(*arguments: str, data: bytes = b"", code: int = Exit.OK) -> str:
    """Standard output of a command that ends with `code`; standard error if it fails."""
    result = CliRunner().invoke(app, arguments, input=data)
    assert result.exit_code == code, (arguments, result.output, result.exception)
    return result.stderr if code else result.stdout


def ask(*arguments: str, data: bytes = b"") -> Any:
    return json.loads(text(*arguments, "--format", "json", data=data))


def consumed(*arguments: str) -> list[Any]:
    return [json.loads(line) for line in text("consume", *arguments, "--format", "json").splitlines()]


def test_topics() -> None:
    made = ask("topic", "create", "made", "--partitions", "2", "--config", "retention.ms=1000")
    assert made.pop("under_replicated") >= 0  # a follower may need a moment
    assert made == {"topic": "made", "partitions": 2, "replicas": 3, "leaderless": 0, "internal": False}
    assert "already exists" in text("topic", "create", "made", code=Exit.FAILED)
    assert "made" in [one["topic"] for one in ask("topic", "list")]
    text("topic", "alter", "made", "--partitions", "3", "--config", "max.message.bytes=5000", "--unset", "retention.ms")
    wait_until("the third partition", lambda: ask("topic", "describe", "made")["partitions"][2]["leader"])
    described = ask("topic", "describe", "made")
    assert described["config"] == {"max.message.bytes": "5000"} and described["groups"] == []
    assert [(one["partition"], sorted(one["replicas"]), one["end_offset"]) for one in described["partitions"]] == [
        (n, [1, 2, 3], 0) for n in range(3)
    ]
    assert "confirmation" in text("topic", "delete", "made", code=Exit.USAGE)
    text("topic", "delete", "made", "--yes")
    assert "no such topic" in text("topic", "describe", "made", code=Exit.NOT_FOUND)


def test_names_of_topics_are_completed() -> None:
    text("topic", "create", "completed")
    words = {"_KRAFT_CTL_COMPLETE": "complete_bash", "COMP_WORDS": "kraft-ctl topic describe comp", "COMP_CWORD": "3"}
    assert CliRunner().invoke(app, [], prog_name="kraft-ctl", env=words).stdout.split() == ["completed"]


def test_settings() -> None:
    text("topic", "create", "set")
    text("config", "set", "topic", "set", "retention.ms=5", "cleanup.policy=compact")
    assert {one["name"]: one["value"] for one in ask("config", "show", "topic", "set")} == {"retention.ms": "5", "cleanup.policy": "compact"}
    assert "retention.ms" in text("config", "set", "topic", "set", "retention.ms=soon", "cleanup.policy=delete", code=Exit.FAILED)
    text("config", "unset", "topic", "set", "retention.ms")
    assert [one["name"] for one in ask("config", "show", "topic", "set")] == ["cleanup.policy"]
    assert len(ask("config", "show", "topic", "set", "--all")) > 20
    text("config", "set", "broker", "2", "message.max.bytes=2000000")
    assert [one["name"] for one in ask("config", "show", "broker", "2") if one["source"] == "broker"] == ["message.max.bytes"]
    text("config", "unset", "broker", "2", "message.max.bytes")
    assert "[1, 2, 3]" in text("config", "show", "broker", "9", code=Exit.NOT_FOUND)


def test_a_copy_keeps_partitions_and_order() -> None:
    for name in ("original", "copied"):
        text("topic", "create", name, "--partitions", "3", "--config", "max.message.bytes=4096", "--config", "retention.ms=-1")
    headers = [{"name": "h", "value": None}, {"name": "h", "value_base64": "/w=="}]
    rows = [{"partition": n % 3, "timestamp": 900 - n, "key": f"k{n}", "value_base64": "/w0K" * 30, "headers": headers} for n in range(300)]
    text("produce", "original", "--json", data="\r\n\r\n".join(map(json.dumps, rows)).encode("utf-16"))
    text("produce", "copied", "--json", data=text("consume", "original", "--format", "json").encode())
    found = [{name: one[name] for name in rows[0]} for one in consumed("copied", "--last", "999")]
    assert sorted(found, key=lambda one: one["partition"]) == sorted(rows, key=lambda one: one["partition"])
    assert "1 record of copied acknowledged" in text("produce", "copied", data=b"a\n" + b"x" * 5000 + b"\n", code=Exit.FAILED)


def test_records() -> None:
    text("topic", "create", "records", "--partitions", "3")
    written = ask("produce", "records", "--key-separator", ":", "-H", "source:test", data=b"a:1\nb:2\na:3\nc:4\n")
    assert written["records"] == 4 == sum(one["records"] for one in written["partitions"])
    found = consumed("records")
    assert sorted((one["key"], one["value"]) for one in found) == [("a", "1"), ("a", "3"), ("b", "2"), ("c", "4")]
    assert all(one["headers"] == [{"name": "source", "value": "test"}] for one in found)
    copy = text("consume", "records", "--format", "json").encode() + b'{"key": "a", "value": null}\n'
    text("produce", "records", "--json", "--compression", "zstd", data=copy)
    assert [one["value"] for one in consumed("records", "--last", "1")] == [None]
    assert sorted(one["value"] or "" for one in consumed("records", "--last", "100")) == ["", *"11223344"]
    assert len(consumed("records", "--count", "7")) == 7
    assert consumed("records", "--from-time", "0s") == []
    assert len(consumed("records", "--from-time", "1h")) == 9
    partition = found[0]["partition"]
    assert [one["offset"] for one in consumed("records", "--partition", str(partition), "--from-offset", "1")][:1] == [1]
    text("produce", "records", "--partition", "1", "--whole", data=b"two\nlines")
    assert text("consume", "records", "--last", "1", "--show", "partition") == "1\ttwo\nlines\n"
    assert "3 partitions" in text("produce", "records", "--partition", "3", data=b"x", code=Exit.NOT_FOUND)


def test_reading_goes_on_behind_records_that_are_deleted_meanwhile(cluster: ProcessCluster) -> None:
    text("topic", "create", "shrinking", "--partitions", "1")
    text("produce", "shrinking", data=b"0\n1\n2\n3\n")
    with Client(parse_servers(cluster.bootstrap)) as client:
        reader = Reader(client, "shrinking", [0])
        wait_known(cluster, "shrinking")
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        (deleted,) = admin.delete_records([TopicPartition("shrinking", 0, 2)]).values()
        assert deleted.result(WAIT_S).low_watermark == 2
        assert [record.value for records in reader.read({0: 0}, follow=False) for _, record in records] == [b"2", b"3"]


def test_aborted_records_are_not_shown(cluster: ProcessCluster) -> None:
    text("topic", "create", "transactions", "--partitions", "1")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "ctl", "log_level": 0})
    producer.init_transactions(WAIT_S)
    for number in range(6):
        producer.begin_transaction()
        producer.produce("transactions", b"%d" % number)
        producer.flush(WAIT_S)
        producer.abort_transaction() if number % 2 else producer.commit_transaction()
    wait_until("the last marker", lambda: text("consume", "transactions") == "0\n2\n4\n")
    assert text("consume", "transactions", "--last", "2") == "2\n4\n"  # markers and aborted records use offsets, too
    assert text("consume", "transactions", "--group", "of-transactions") == "0\n2\n4\n"
    text("group", "delete", "of-transactions", "--yes")


def test_a_group_reads_each_record_once_over_several_commands() -> None:
    text("topic", "create", "in-group", "-p", "3", "-r", "3")
    assert text("topic", "consume", "in-group", "-g", "shell") == ""
    text("topic", "produce", "in-group", "--key-separator", ":", data=b"".join(b"%d:%d\n" % (number, number) for number in range(20)))
    read = [text("consume", "in-group", "-g", "shell", *more).split() for more in (("-n", "7"), ("-n", "1"), (), ())]
    assert [len(lines) for lines in read] == [7, 1, 12, 0]
    assert sorted(int(line) for lines in read for line in lines) == list(range(20))
    assert ask("group", "describe", "shell")["lag"] == 0
    assert "group reset" in text("consume", "in-group", "-g", "shell", "--last", "1", code=Exit.USAGE)
    text("group", "delete", "shell", "--yes")


def test_old_records_are_deleted() -> None:
    text("topic", "create", "trimmed", "-p", "2", "-c", "retention.ms=-1")
    rows = [{"value": str(day), "timestamp": 1_700_000_000_000 + day * 86_400_000} for day in range(6)]
    text("produce", "trimmed", "-p", "0", "--json", data="\n".join(map(json.dumps, rows)).encode())
    assert "--yes" in text("topic", "delete-records", "trimmed", "--all", code=Exit.USAGE)
    assert "trimmed-1 ends at offset 0" in text("topic", "delete-records", "trimmed", "-o", "2", "-y", code=Exit.FAILED)
    assert "no partition 2" in text("topic", "delete-records", "trimmed", "--all", "-p", "2", "-y", code=Exit.NOT_FOUND)
    steps = ((("-o", "2", "-p", "0"), "2345"), (("-o", "1", "-p", "0"), "2345"), (("--before-time", "2023-11-18T00:00Z"), "45"), (("--all",), ""))
    for flags, left in steps:
        text("topic", "delete-records", "trimmed", "-y", *flags)
        assert text("consume", "trimmed").split() == list(left)


def test_large_input_keeps_its_order_and_is_written_once(cluster: ProcessCluster) -> None:
    """Also while the leader is killed."""
    text("topic", "create", "large", "--partitions", "1")
    victim = cluster.nodes[cluster.wait_leader("large")]
    with subprocess.Popen([*PROGRAM, "produce", "large", "--timeout", "60"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        for number in range(100_000):
            process.stdin.write(b"%d with some more bytes\n" % number)
            if number == 50_000:
                victim.kill()
        out, _ = process.communicate(timeout=100)
    assert process.returncode == 0 and out.startswith(b"100000 records written to large-0 from offset 0")
    lines = text("consume", "large").splitlines()
    assert [int(line.split()[0]) for line in lines] == list(range(100_000))
    victim.start()
    cluster.wait_ready()
    settle_leaders(cluster)


def test_new_records_are_followed_until_ctrl_c(tmp_path: Path) -> None:
    text("topic", "create", "live", "--partitions", "3")
    text("produce", "live", data=b"old\n")
    output = tmp_path / "output"
    with open(output, "wb") as file, subprocess.Popen([*PROGRAM, "consume", "live", "--follow"], stdout=file) as process:
        wait_until("the old record", lambda: output.read_text() == "old\n")
        text("produce", "live", data=b"new\n")
        wait_until("the new record", lambda: output.read_text() == "old\nnew\n")
        process.send_signal(signal.SIGINT)
        assert process.wait(WAIT_S) == Exit.OK


def test_groups(cluster: ProcessCluster) -> None:
    text("topic", "create", "orders", "--partitions", "2")
    for partition in ("0", "1"):
        text("produce", "orders", "--partition", partition, data=b"1\n2\n3\n4\n")
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "billing", "client.id": "worker", "enable.auto.commit": False})
    consumer.subscribe(["orders"])
    wait_until("the assignment", lambda: consumer.poll(0.2) or consumer.assignment())
    described = ask("group", "describe", "billing")
    assert (described["state"], [one["client"] for one in described["members"]]) == ("Stable", ["worker"])
    assert [(one["offset"], one["lag"], one["client"]) for one in described["partitions"]] == [(None, None, "worker")] * 2
    assert "stop its consumers" in text("group", "reset", "billing", "--to-earliest", "--topic", "orders", code=Exit.FAILED)
    assert "stop its consumers" in text("group", "delete", "billing", "--yes", code=Exit.FAILED)
    consumer.close()

    def reset(*arguments: str) -> list[int]:
        return [one["new_offset"] for one in ask("group", "reset", "billing", *arguments)["partitions"]]

    def offsets() -> list[int]:
        return [one["offset"] for one in ask("group", "describe", "billing")["partitions"]]

    assert reset("--to-latest", "--topic", "orders") == [4, 4] == offsets()
    assert reset("--by=-3", "--dry-run") == [1, 1] and offsets() == [4, 4]
    assert reset("--by=-3", "--topic", "orders:1") == [1] and offsets() == [4, 1]
    assert reset("--to-offset", "99") == [4, 4] and reset("--to-time", "1h") == [0, 0] and reset("--to-earliest") == [0, 0]
    assert ask("group", "describe", "billing")["lag"] == 8
    assert ask("topic", "describe", "orders")["groups"] == [{"group": "billing", "state": "Empty", "lag": 8}]
    assert [(one["group"], one["state"]) for one in ask("group", "list")] == [("billing", "Empty")]
    text("group", "delete", "billing", "--yes")
    assert "no such group" in text("group", "describe", "billing", code=Exit.NOT_FOUND)


def test_a_deleted_topic_comes_back(cluster: ProcessCluster) -> None:
    """Also after a restart, and although producers have made a new one meanwhile."""
    text("config", "set", "broker", "all", "chronik.topic.undelete.ms=3600000")
    text("topic", "create", "mistake", "--partitions", "1", "--config", "retention.ms=86400000")
    text("produce", "mistake", data=b"a\nb\nc\n")
    wait_applied(cluster)
    place = TopicPartition("mistake", 0, 2)
    reader = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "readers"})
    reader.commit(offsets=[place], asynchronous=False)
    text("topic", "delete", "mistake", "--yes")
    wait_applied(cluster)
    (kept,) = ask("topic", "list", "--deleted")
    assert kept["topic"] == "mistake" and 3500 < kept["seconds_left"] <= 3600
    text("topic", "create", "mistake", "--partitions", "1")
    text("produce", "mistake", data=b"new\n")
    assert [one["value"] for one in consumed("mistake")] == ["new"] and reader.committed([TopicPartition("mistake", 0)], WAIT_S)[0].offset < 0
    assert "already exists" in text("topic", "undelete", "mistake", code=Exit.FAILED)
    reader.close()  # it would ask its old coordinator, without a retry
    node = cluster.nodes[2]
    node.kill()
    node.start()
    node.wait_ready()
    settle_leaders(cluster)
    text("topic", "delete", "mistake", "--yes")
    wait_applied(cluster)
    assert text("topic", "undelete", "mistake", "--id", kept["topic_id"]) == "restored topic mistake: 1 partition\n"
    wait_until("its records", lambda: [one["value"] for one in consumed("mistake")] == ["a", "b", "c"])
    wait_applied(cluster)
    reader = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "readers"})
    assert reader.committed([TopicPartition("mistake", 0)], WAIT_S)[0].offset == 2
    reader.close()
    assert ask("topic", "describe", "mistake")["config"] == {"retention.ms": "86400000"}
    text("topic", "delete", "mistake", "--yes")
    wait_applied(cluster)
    text("topic", "create", "mistake", "--partitions", "1", "--config", "share.group.id=newcomers")
    text("produce", "mistake", data=b"job\n")
    wait_applied(cluster)
    assert ask("topic", "undelete", "mistake", "--id", kept["topic_id"], "--replace")["losses"]["unfinished_jobs"] == 1
    wait_until("its records again", lambda: [one["value"] for one in consumed("mistake")] == ["a", "b", "c"])
    assert "no deleted topic" in text("topic", "undelete", "other", code=Exit.NOT_FOUND)
    text("config", "set", "broker", "all", "chronik.topic.undelete.ms=0")
    wait_until("the end of the other one", lambda: ask("topic", "list", "--deleted") == [])


def test_state_of_the_cluster(cluster: ProcessCluster) -> None:
    text("health", "--wait", "healthy", "--timeout", "60")
    status = ask("status")
    assert (status["status"], status["nodes"], status["healthy_nodes"], status["reasons"]) == ("healthy", 3, 3, [])
    assert int(text("term")) == status["term"] >= 1
    assert [(one["node_id"], one["health"]) for one in ask("nodes")] == [(1, "healthy"), (2, "healthy"), (3, "healthy")]
    assert sum(one["leading"] for one in ask("replication-status")) == len(ask("partitions")) - 1 > 1
    assert ask("verify-data", str(cluster.nodes[1].directory / "data"))["ok"]


def test_a_setting_or_an_offset_that_does_not_exist_is_named(cluster: ProcessCluster) -> None:
    text("topic", "create", "typos")
    wait_known(cluster, "typos")
    for line, warning in [
        ("config unset topic typos retention.msx", "did you mean retention.ms?"),
        ("topic alter typos --unset retention.msx", "did you mean retention.ms?"),
        ("consume typos --from-offset 5", "the highest end offset is 0"),
    ]:
        result = CliRunner().invoke(app, line.split())
        assert result.exit_code == 0 and warning in result.stderr, result.output


def test_lost_nodes(cluster: ProcessCluster) -> None:
    """The last test: nodes 2 and 3 do not come back."""
    assert "running" in text("unregister", "3", "--yes", code=Exit.FAILED)
    cluster.nodes[3].kill()
    wait_until("the cluster to notice", lambda: [one["health"] for one in ask("nodes")] == ["healthy", "healthy", "unreachable"])
    wait_until("the node to be removed", lambda: ask("unregister", "3", "--yes"))
    wait_until("its vote to be taken away", lambda: [one["node_id"] for one in ask("nodes")] == [1, 2])
    cluster.nodes[2].kill()
    wait_until("the loss of the quorum", lambda: "quorum not reached: got 1/2, need 2" in CliRunner().invoke(app, ["status"]).stdout)
    text("status", code=Exit.FAILED)
    assert "quorum not reached: got 1/2, need 2" in text("term", code=Exit.FAILED)
