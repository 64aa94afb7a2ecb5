"""What operators search for in the logs of a cluster: correlation ids, and the lines about lag and commits."""

from __future__ import annotations

import json
import re
import signal
import urllib.request

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition

from tests.integration.support.clients import QUIET, make_topic, produce, producer_of
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("logs"), environment={"CHRONIK_KAFKA__REPLICA_LAG_TIME_MAX_MS": "3000"}) as made:
        make_topic(made, "orders")
        yield made


def lines_with(node, text):
    return [line for line in node.log.read_text().splitlines() if text in line]


def ask(node, path, id_, body=None):
    """Returns the id in the response, and its body."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{node.host}:{node.admin}{path}", data, {"X-Correlation-ID": id_})
    with urllib.request.urlopen(request, timeout=WAIT_S) as response:
        return response.headers["X-Correlation-ID"], json.load(response)


@pytest.mark.parametrize("given", ["", "two words", "a] [b", "x" * 101])
def test_a_request_without_a_usable_id_gets_a_new_one(cluster, given):
    first, second = (ask(cluster.nodes[1], "/health/live", given)[0] for _ in range(2))
    assert re.fullmatch("[0-9a-f]{12}", first) and first != second


def test_a_forwarded_request_and_its_task_have_their_ids_on_other_nodes(cluster):
    leader = json.loads(cluster.nodes[1].get("/admin/cluster/leader")[1])["node_id"]
    asked, restarted = (node for number, node in cluster.nodes.items() if number != leader)
    id_, task = ask(asked, "/admin/cluster/restart", "change-42", {"node_ids": [restarted.node]})
    assert id_ == "change-42"
    of_request, of_task = "[correlation_id=change-42]", f"[correlation_id=task-{task['id']}]"

    def logged_elsewhere(text):
        return [line for node in cluster.nodes.values() if node is not asked for line in lines_with(node, text)]

    wait_until("the end of the task", lambda: any(lines_with(node, f": done {of_task}") for node in cluster.nodes.values()))
    begun, answered = lines_with(asked, of_request)
    assert f"its correlation id is task-{task['id']}" in begun and "POST /admin/cluster/restart: 20" in answered
    (applied,) = logged_elsewhere(of_request)
    assert "StartTask is applied to the metadata" in applied
    assert lines_with(restarted, f"requests a restart of this node {of_task}")
    cluster.wait_ready()


def test_a_kafka_request_has_its_id_on_the_leader_of_the_metadata(cluster):
    found = [line for node in cluster.nodes.values() for line in lines_with(node, "CreateTopics is applied")]
    assert re.search(r"\[correlation_id=127\.0\.0\.1:\d+#\d+\]$", found[0])


def test_a_failed_commit_is_logged_once(cluster):
    options = {"bootstrap.servers": cluster.bootstrap, "group.id": "billing", "enable.auto.commit": False, **QUIET}
    member, outsider = Consumer(options), Consumer(options)
    member.subscribe(["orders"])
    wait_until("an assignment", lambda: member.poll(0.1) or member.assignment())
    for _ in range(5):
        with pytest.raises(KafkaException):
            outsider.commit(offsets=[TopicPartition("orders", 0, 0)], asynchronous=False)
    member.close()
    outsider.close()
    (line,) = [line for node in cluster.nodes.values() for line in lines_with(node, "OffsetCommit failed: UNKNOWN_MEMBER_ID")]
    assert re.search(r"\[WARN\] .* for group 'billing' .*\[correlation_id=127\.0\.0\.1:\d+#\d+\]$", line)


def test_a_lag_beyond_the_threshold_and_its_end_are_logged(cluster):
    leader = cluster.nodes[cluster.wait_leader("orders")]
    paused = next(node for node in cluster.nodes.values() if node is not leader)
    producer = producer_of(cluster)
    produce(producer, "orders", [b"espresso"])
    began, ended = f"Replication lag exceeds threshold (3 seconds): node {paused.node} ", f"Node {paused.node} no longer lags"

    def lagging():
        return sum(len(lines_with(node, began)) - len(lines_with(node, ended)) for node in cluster.nodes.values())

    def lags_after_a_write():
        produce(producer, "orders", [b"espresso"])
        return lagging()

    wait_until("no lag", lambda: not lagging())
    paused.send(signal.SIGSTOP)
    try:
        wait_until("the warning", lags_after_a_write)
    finally:
        paused.send(signal.SIGCONT)
    wait_until("its end", lambda: not lagging())
