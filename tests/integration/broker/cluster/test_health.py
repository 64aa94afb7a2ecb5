"""Every node reports the truth about the cluster: dead, frozen and joining nodes, a lost majority, a full disk."""

from __future__ import annotations

import json
import signal
from collections.abc import Iterator
from typing import Any

import pytest
from confluent_kafka import Producer

from tests.integration.support.clients import QUIET, make_topic
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from tests.support.wire import Wire

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("health"), 4, faulty_disks=True) as running:
        make_topic(running, "orders", 4)
        yield running
        assert running.surprises() == []


def health(node: NodeProcess) -> dict[str, Any]:
    """The body of /health. Its status code must agree with it, and with /health/ready."""
    code, body = node.get("/health")
    found: dict[str, Any] = json.loads(body)
    assert code == (503 if found["status"] == "unhealthy" else 200), found
    return found


def codes(node: NodeProcess) -> set[str]:
    return {problem["code"] for problem in health(node).get("problems", ())}


def reason(node: NodeProcess, code: str) -> str:
    return next((str(problem["reason"]) for problem in health(node).get("problems", ()) if problem["code"] == code), "")


def rows(node: NodeProcess) -> dict[tuple[str, int], tuple[int, list[int]]]:
    return {(row["topic"], row["partition"]): (row["leader"], row["isr"]) for row in json.loads(node.get("/admin/cluster/partitions")[1])}


def all_well(cluster: ProcessCluster) -> bool:
    ignored = {"disk_nearly_full", "disk_slow", "loop_stalled"}  # the machine that runs the tests
    return all(codes(node) <= ignored and node.get("/health/ready")[0] == 200 for node in cluster.nodes.values())


def test_a_dead_node_is_named_by_all_others_and_leaves_every_isr(cluster: ProcessCluster) -> None:
    wait_until("a healthy cluster", lambda: all_well(cluster))
    dead = cluster.nodes[3]
    dead.kill()
    others = [node for node in cluster.nodes.values() if node is not dead]
    for node in others:
        wait_until("the dead node to be named", lambda node=node: "is closed (ConnectionRefused)" in reason(node, "node_unreachable"))  # type: ignore[misc]
        assert f"node 3 (127.0.0.1:{dead.raft}) has not responded since 20" in reason(node, "node_unreachable")
        wait_until("the isr", lambda node=node: all(leader > 0 and 3 not in isr for leader, isr in rows(node).values()), 20)  # type: ignore[misc]
        assert "under_replicated_partitions" in codes(node) and health(node)["status"] == "degraded"
        members = {member["node_id"]: member for member in json.loads(node.get("/admin/cluster/members")[1])}
        assert members[3]["health"] == "unreachable" and members[3]["unreachable_since"].startswith("20")
    wait_until("the same view everywhere", lambda: rows(others[0]) == rows(others[1]) == rows(others[2]))


def test_a_lost_majority_is_reported_with_numbers_and_nobody_is_named_as_leader(cluster: ProcessCluster) -> None:
    """Node 3 is dead; node 2 is frozen: its port is open, but it does not answer."""
    cluster.nodes[2].send(signal.SIGSTOP)
    one, four = cluster.nodes[1], cluster.nodes[4]
    cut_off = [place for place, (_, isr) in rows(one).items() if place[0] == "orders" and len(set(isr) - {2}) < 2]
    assert cut_off, "partitions with replicas on nodes 2 and 3"
    for node in (one, four):
        wait_until("the frozen node to be named", lambda node=node: "paused" in str(health(node)), 20)  # type: ignore[misc]
        wait_until("no leader", lambda node=node: all(rows(node)[place][0] == -1 for place in cut_off), 20)  # type: ignore[misc]
        assert "leaderless_partitions" in codes(node)
    four.kill()
    wait_until("the lost quorum", lambda: "quorum not reached: got 1/" in reason(one, "no_leader"), 20)
    ready = one.get("/health/ready")
    assert ready[0] == 503 and json.loads(ready[1])["status"] == "no_leader" and "quorum not reached" in ready[1]
    assert "chronik_node_ready 0.0" in one.get("/metrics")[1]
    wait_until("no leader anywhere", lambda: {leader for leader, _ in rows(one).values()} == {-1})
    assert all(isr == [1] or 1 not in isr for _, isr in rows(one).values()) or rows(one)[("__meta", 0)][1] == [1]
    cluster.nodes[2].send(signal.SIGCONT)
    for number in (3, 4):
        cluster.nodes[number].start()
    cluster.wait_ready()
    wait_until("a healthy cluster", lambda: all_well(cluster))


def test_a_full_disk_is_reported_by_all_nodes_until_there_is_room(cluster: ProcessCluster) -> None:
    full = cluster.nodes[1]
    full.faults(free_bytes=0)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "message.timeout.ms": 1000, **QUIET})

    def reported() -> bool:
        for partition in range(4):
            producer.produce("orders", b"x" * 100_000, partition=partition)
        producer.flush(2)
        return full.get("/health")[0] == 503

    wait_until("the full disk", reported)
    assert "MiB are free" in reason(full, "disk_full")
    assert json.loads(full.get("/health/ready")[1])["status"] == "disk_full"
    wait_until("the other nodes to tell", lambda: reason(cluster.nodes[2], "disk_full").startswith("node 1: the disk is full"))
    assert health(cluster.nodes[2])["status"] == "degraded"
    wait_until("its log", lambda: "disk is full" in full.log.read_text())
    full.faults()
    wait_until("a healthy cluster", lambda: all_well(cluster))


def test_a_node_that_joins_says_what_it_waits_for(cluster: ProcessCluster) -> None:
    node = cluster.nodes[4]
    for number in (1, 2, 3):
        cluster.nodes[number].kill()
    node.kill()
    node.start()
    wait_until("the admin interface", lambda: node.get("/health")[0] == 503)
    wait_until("the reasons", lambda: "it cannot start without a majority" in str(health(node)))
    wait_until("why they are absent", lambda: "the node is not running" in str(health(node)))
    assert node.get("/health/ready")[0] == 503


def test_nodes_whose_disks_are_all_full_pass_the_probe_of_the_chart_and_serve_consumers(tmp_path):
    with ProcessCluster(tmp_path, faulty_disks=True) as cluster:
        make_topic(cluster, "orders")
        producer = Producer({"bootstrap.servers": cluster.bootstrap, **QUIET})
        producer.produce("orders", b"before")
        assert producer.flush(60) == 0
        for node in cluster.nodes.values():
            node.faults(free_bytes=0)

        def full():
            producer.produce("orders", bytes(100_000))
            producer.flush(0.5)
            return all("chronik_wal_disk_full 1.0" in node.get("/metrics")[1] for node in cluster.nodes.values())

        wait_until("all disks to be full", full)
        producer.purge()
        wait_until("readiness", lambda: all(node.get("/health/ready?exclude=disk_full")[0] == 200 for node in cluster.nodes.values()))
        assert {health(node)["status"] for node in cluster.nodes.values()} == {"unhealthy"}
        with Wire(cluster.nodes[cluster.wait_leader("orders")].kafka) as wire:
            assert b"before" in wire.fetch("orders")[1]
