"""Diagnostics of a real cluster: lag of groups, phases of requests, traces, profiles, `doctor`, `top`."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, TopicPartition
from typer.testing import CliRunner

from cli.ctl.app import app
from cli.ctl.exits import Exit
from tests.integration.support.clients import make_topic, produce, producer_of
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow

ENVIRONMENT = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3", "CHRONIK_ADMIN_KAFKA_EXPORTER_METRICS": "true"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("diagnostics"), environment=ENVIRONMENT) as running:
        make_topic(running, "orders", 3)
        for partition in range(3):
            produce(producer_of(running), "orders", [b"x"] * 10, partition)
        yield running
        assert running.surprises() == []


@pytest.fixture(autouse=True)
def defaults(cluster: ProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CHRONIKCTL_BOOTSTRAP_SERVERS", cluster.bootstrap)
    monkeypatch.setenv("CHRONIKCTL_ADMIN", ",".join(f"127.0.0.1:{node.admin}" for node in cluster.nodes.values()))


def ask(*arguments: str) -> Any:
    """The JSON output of a command. Exit code 1 is fine: on a busy machine there may be problems."""
    result = CliRunner().invoke(app, [*arguments, "--format", "json"])
    assert result.exit_code in (Exit.OK, Exit.FAILED) and result.stdout, (arguments, result.output, result.exception)
    return json.loads(result.stdout)


def commit(cluster: ProcessCluster, group: str, offsets: list[int]) -> None:
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group})
    consumer.commit(offsets=[TopicPartition("orders", number, offset) for number, offset in enumerate(offsets)], asynchronous=False)
    consumer.close()


@pytest.fixture(scope="module")
def groups(cluster: ProcessCluster) -> dict[str, int]:
    """Lag by group. The groups have different coordinators, and the partitions different leaders."""
    offsets = {"back": [10, 10, 10], **{f"group/{number}": [10, 10, 10 - number] for number in range(6)}}
    for group, committed in offsets.items():
        commit(cluster, group, committed)
    wanted = {group: 30 - sum(committed) for group, committed in offsets.items()}

    def lags(node: int) -> dict[str, int]:
        return {one["group"]: one["lag"] for one in json.loads(cluster.nodes[node].get("/admin/groups")[1])}

    wait_until("all groups on all nodes", lambda: all(lags(node) == wanted for node in cluster.nodes))
    return wanted


def test_the_lag_of_every_group_is_known(cluster: ProcessCluster, groups: dict[str, int]) -> None:
    found = ask("group", "describe", "group/3")
    assert found["lag"] == 3 and found["lag_ms"] > 0
    assert [(one["lag"], one["lag_ms"] > 0) for one in found["partitions"]] == [(0, False), (0, False), (3, True)]
    assert [one["status"] for one in found["partitions"]][:2] == ["ok", "ok"]
    of_queues = {"waiting": [], "open_letters": 0, "failing_topics": [], "failing_tasks": [], "paused_topics": [], "problems": []}
    assert ask("lag")[-1] == {"group": "group/0", "state": "Empty", "status": "ok", "lag": 0, "lag_ms": 0, **of_queues}  # the worst come first
    texts = [node.get("/metrics")[1] for node in cluster.nodes.values()]
    reported = [
        found for text in texts for found in re.findall(r'^chronik_consumer_lag_records{group="(.*)",topic="orders"} (.*)$', text, re.MULTILINE)
    ]
    assert sorted(reported) == [(group, f"{lag}.0") for group, lag in sorted(groups.items())]


@pytest.mark.usefixtures("groups")
def test_series_of_kafka_exporter_are_reported_once(cluster: ProcessCluster) -> None:
    def found(name: str) -> list[str]:
        texts = [node.get("/metrics")[1] for node in cluster.nodes.values()]
        return sorted(line for text in texts for line in re.findall(rf"^{name}(?:{{.*}})? .*$", text, re.MULTILINE))

    ends = [f'kafka_topic_partition_current_offset{{partition="{number}",topic="orders"}} 10.0' for number in range(3)]
    wait_until("the offsets", lambda: [line for line in found("kafka_topic_partition_current_offset") if "orders" in line] == ends)
    assert found("kafka_brokers") == ["kafka_brokers 3.0"]
    lags = [line for line in found("kafka_consumergroup_lag") if 'consumergroup="group/3"' in line]
    assert lags == [f'kafka_consumergroup_lag{{consumergroup="group/3",partition="{n}",topic="orders"}} {lag}.0' for n, lag in enumerate((0, 0, 3))]


@pytest.mark.usefixtures("groups")
def test_a_group_that_goes_back_is_rewound(cluster: ProcessCluster) -> None:
    commit(cluster, "back", [10, 10, 4])
    wait_until("the older offset", lambda: [one["status"] for one in ask("lag") if one["group"] == "back"] == ["rewound"])
    assert "back" in [one["group"] for one in ask("lag", "--problems")]


def test_the_time_of_requests_is_broken_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a single node, because a request spends no time in `fsync` if two followers are faster than the disk of the leader."""
    with ProcessCluster(tmp_path, 1) as single:
        produce(producer_of(single), make_topic(single, "orders", replicas=1), [b"x"])
        monkeypatch.setenv("CHRONIKCTL_ADMIN", f"127.0.0.1:{single.nodes[1].admin}")
        rows = ask("latency-breakdown", "--node", "1")
    produced = {one["phase"]: one for one in rows if one["api"] == "Produce"}
    assert list(produced) == ["queue", "decode", "append", "fsync", "replicate", "respond", "in all"]
    assert 97 <= sum(one["share_percent"] for phase, one in produced.items() if phase != "in all") <= 103
    assert produced["fsync"]["p50_ms"] > 0 and produced["in all"]["p50_ms"] > 0


def test_the_requests_to_all_nodes_are_broken_down_together() -> None:
    (whole,) = (one for one in ask("latency-breakdown") if (one["api"], one["phase"]) == ("Produce", "in all"))
    assert whole["p50_ms"] > 0


def test_one_request_is_followed_to_all_replicas(cluster: ProcessCluster) -> None:
    """It is asked of one node, and arrives at another."""
    with ThreadPoolExecutor() as pool:
        tracing = pool.submit(ask, "trace-request", "--key", "ada", "--topic", "orders", "--wait", "60")
        producer = producer_of(cluster)
        while not tracing.done():
            for key in (b"grace", b"ada"):
                producer.produce("orders", b"mocha", key, partition=1)
            producer.flush(30)
        found = tracing.result()
    assert (found["topic"], found["partition"], found["node_id"]) == ("orders", 1, cluster.wait_leader("orders", 1))
    texts = [step["text"] for step in found["steps"]]
    assert texts[0] == "request received" and "committed: on the disks of a majority" in texts and "response sent" in texts
    assert {node for node in cluster.nodes if any(f"disk of node {node}" in text for text in texts)} == set(cluster.nodes)
    assert [step["ms"] for step in found["steps"]] == sorted(step["ms"] for step in found["steps"])
    records = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "traced"})
    records.assign([TopicPartition("orders", 1, found["offset"])])
    message = records.poll(WAIT_S)
    assert message is not None and message.key() == b"ada"
    records.close()


def test_a_key_that_nobody_produces(cluster: ProcessCluster) -> None:
    result = CliRunner().invoke(app, ["trace-request", "--key", "nobody", "--wait", "0.2"])
    assert result.exit_code == Exit.NOT_FOUND and "no record with the key nobody" in result.stderr


def test_a_profile_shows_functions_of_the_broker(cluster: ProcessCluster, tmp_path: Path) -> None:
    path = tmp_path / "profile.svg"
    with ThreadPoolExecutor() as pool:
        producer = producer_of(cluster)
        profiling = pool.submit(ask, "profile", "--seconds", "1", "--output", str(path))
        while not profiling.done():  # waiting threads are left out
            produce(producer, "orders", [b"x"] * 100)
    assert profiling.result()["size_bytes"] == path.stat().st_size
    text = path.read_text()
    assert text.startswith("<?xml") and "MainThread" in text and "broker/" in text
    node = cluster.nodes[1]
    assert node.post("/admin/profile/stop")[1]["error"] == "no_profile"


@pytest.mark.slow
def test_a_profile_from_the_start_of_a_node(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, 1, {"CHRONIK_CPU_PROFILE": "true"}) as single:
        node = single.nodes[1]
        wait_until("the profile", lambda: node.post("/admin/profile/stop")[0] == 200)
        assert node.get("/admin/profile/flamegraph")[1].startswith("<?xml")
        assert single.surprises() == []


def test_documented_log_lines(cluster: ProcessCluster) -> None:
    logs = {number: node.log.read_text() for number, node in cluster.nodes.items()}
    leader = next(number for number, text in logs.items() if re.search(r"\[INFO\] __meta-0: Became leader for term \d+", text))
    for wanted in ("Election timeout reached", r"Starting leader election, term=\d+"):
        assert re.search(rf"\[INFO\] __meta-0: {wanted}", logs[leader]), wanted
    node = cluster.nodes[leader]
    assert node.post("/admin/cluster/transfer-leader")[0] == 200
    following = [r"RequestVote sent to node \d", r"Vote granted by node \d"]
    wait_until(
        "an election with votes", lambda: any(all(re.search(one, other.log.read_text()) for one in following) for other in cluster.nodes.values())
    )
    for other in cluster.nodes.values():
        other.post("/admin/log-level", levels="chronik_raft=debug")
    produce(producer_of(cluster), "orders", [b"x"] * 5)
    debug = [r"Heartbeat sent to follower \d", r"AppendEntries successful: node=\d, entries=\d+", r"Log committed: index=\d+"]
    wait_until("debug lines", lambda: all(any(re.search(one, other.log.read_text()) for other in cluster.nodes.values()) for one in debug))
    for other in cluster.nodes.values():
        other.post("/admin/log-level", levels="info")


def test_promtool_accepts_the_metrics(cluster: ProcessCluster) -> None:
    program = shutil.which("promtool")
    if program is None:
        pytest.skip("promtool is not installed (Debian package prometheus)")
    for node in cluster.nodes.values():
        done = subprocess.run([program, "check", "metrics"], input=node.get("/metrics")[1], capture_output=True, text=True, check=False)
        assert done.returncode in (0, 3), done.stdout + done.stderr  # 3: only remarks about names, which are documented and stay


def test_doctor_and_top(cluster: ProcessCluster) -> None:
    findings = ask("doctor")["findings"]
    assert {"health", "ports", "clock", "disk", "limits"} <= {one["check"] for one in findings}
    assert [one for one in findings if one["level"] == "problem" and one["check"] != "disk"] == []  # temporary files may be in memory
    nodes = ask("top")["nodes"]
    assert [one["node_id"] for one in nodes] == [1, 2, 3] and all(one["memory_bytes"] > 0 for one in nodes)
