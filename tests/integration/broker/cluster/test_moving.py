"""Nodes restart, leave and join while clients work: nothing is lost, nothing is written twice, no request of a client fails."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path

import pytest

from tests.integration.support.clients import make_topic, produce, producer_of
from tests.integration.support.commands import administer
from tests.integration.support.load import Load
from tests.integration.support.nodes import FEW_COORDINATORS, get, in_sync, replicas
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from tools.harness.ports import free_ports


@pytest.mark.long
def test_clients_do_not_notice_a_rolling_restart(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, environment=FEW_COORDINATORS) as cluster:
        with Load(cluster) as load:
            done = administer(cluster, "rolling-restart")
            assert (done.returncode, done.stdout) == (0, "restart nodes 1, 2, 3: done, 3 of 3 nodes\n"), done.stderr + cluster.log_tails()
        assert load.problems() == [] and cluster.surprises() == []
        assert [node.log.read_text().count("Stopped; starting again") for node in cluster.nodes.values()] == [1, 1, 1]
        tasks = [get(node, "/admin/tasks") for node in cluster.nodes.values()]
        assert tasks[0] == tasks[1] == tasks[2] and tasks[0][0]["state"] == "done"

        cluster.nodes[3].kill()
        wait_until("its absence to be known", lambda: "node 3 (" in cluster.nodes[1].get("/health")[1])
        refused = administer(cluster, "rolling-restart")
        assert refused.returncode == 1 and "node 3 does not respond" in refused.stderr


def join(cluster: ProcessCluster, number: int) -> NodeProcess:
    """Start a new node."""
    first, (kafka, raft, admin) = cluster.nodes[1], free_ports(3)
    seeds = f'["1@127.0.0.1:{first.raft}"]'
    node = cluster.nodes[number] = NodeProcess(number, first.directory.parent / f"node-{number}", (kafka, raft, admin), seeds, first.environment)
    node.start()
    node.wait_ready()
    return node


@pytest.mark.long
def test_a_node_leaves_and_another_one_gets_its_share_under_load(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, 4, FEW_COORDINATORS) as cluster:
        one, leaving, plan = cluster.nodes[1], cluster.nodes[2], tmp_path / "plan.json"
        make_topic(cluster, "filled", 30)
        sizes = {number: 400 * (1 + number % 4) for number in range(30)}  # KB, much more than the load writes
        producer = producer_of(cluster, **{"linger.ms": 5})
        for number, size in sizes.items():
            produce(producer, "filled", [bytes(100_000)] * (size // 100), number)
        with Load(cluster, size=10) as load:
            plan.write_text(administer(cluster, "decommission", "2", "--dry-run", "--format", "json").stdout)
            make_topic(cluster, "late", 4)
            late = administer(cluster, "decommission", "2", "--execute", str(plan), "--yes")
            assert late.returncode == 1 and "The cluster has changed since the plan was made" in late.stderr
            plan.write_text(administer(cluster, "decommission", "2", "--dry-run", "--format", "json").stdout)
            planned = {(move["topic"], move["partition"]): move["replicas"] for move in json.loads(plan.read_text())}
            done = administer(cluster, "decommission", "2", "--execute", str(plan), "--yes")
            assert done.returncode == 0, done.stderr + done.stdout + cluster.log_tails()
            assert leaving.process is not None and leaving.process.wait(WAIT_S) == 4  # its data directory is not used again
            now = replicas(one)
            assert planned == {place: now[place] for place in planned} and not any(2 in nodes for nodes in now.values())

            join(cluster, 5)
            assert administer(cluster, "config", "set", "broker", "all", "chronik.rebalance.after.ms=5000").returncode == 0
            wait_until("the cluster to rebalance by itself", lambda: get(one, "/admin/tasks/2")["what"] == "rebalance")
            done = administer(cluster, "task", "wait", "2")
            assert done.returncode == 0, done.stderr + done.stdout + cluster.log_tails()
        assert load.problems() == [] and cluster.surprises() == []
        now = replicas(one)
        held = Counter(node for nodes in now.values() for node in nodes)
        assert set(held) == {1, 3, 4, 5} and max(held.values()) - min(held.values()) <= 1
        preferred = Counter(nodes[0] for nodes in now.values())
        assert max(preferred.values()) - min(preferred.values()) <= 1
        stored = [sum(sizes[number] for (topic, number), nodes in now.items() if topic == "filled" and node in nodes) for node in held]
        assert max(stored) <= 1.1 * sum(stored) / 4 and min(stored) >= 0.9 * sum(stored) / 4, stored
        wait_until(
            "the preferred leaders",
            lambda: all(row["leader"] == row["replicas"][0] for row in get(one, "/admin/cluster/partitions") if row["topic"] == "filled"),
        )


def start_moves(cluster: ProcessCluster, nodes: str) -> str:
    """Move the topic of the load to these nodes, one partition at a time. Returns the task when the first one has moved."""
    started = administer(cluster, "reassign", f"sent={nodes}", "--at-a-time", "1", "--no-wait", "--format", "json")
    task: str = json.loads(started.stdout)["id"]
    wait_until("the first move", lambda: get(cluster.nodes[1], f"/admin/tasks/{task}")["done"] > 0)
    return task


def nodes_of(node: NodeProcess, topic: str) -> list[set[int]]:
    """The nodes of each partition."""
    return [set(nodes) for (name, _), nodes in replicas(node).items() if name == topic]


@pytest.mark.long
def test_moves_survive_killed_nodes_and_can_be_cancelled_under_load(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, 4, FEW_COORDINATORS) as cluster:
        one, receiver = cluster.nodes[1], cluster.nodes[3]
        with Load(cluster) as load:
            assert administer(cluster, "reassign", "sent=1,2,3").returncode == 0

            # The node that carries out the task is killed: another one goes on.
            task = start_moves(cluster, "1,2,4")
            controller = cluster.nodes[get(one, "/admin/cluster/leader")["node_id"]]
            controller.kill()
            controller.start()
            done = administer(cluster, "task", "wait", task)
            assert done.returncode == 0, done.stderr + done.stdout + cluster.log_tails()
            assert nodes_of(one, "sent") == [{1, 2, 4}] * 6
            cluster.wait_ready()

            # The node that receives partitions is killed: the task waits, says why, and can be cancelled.
            task = start_moves(cluster, "1,2,3")
            receiver.kill()
            wait_until("the reason", lambda: "node 3 does not respond" in get(one, f"/admin/tasks/{task}")["message"])
            load.wait_progress()
            cancelled = administer(cluster, "task", "cancel", task)
            assert cancelled.returncode == 0 and "cancelled" in cancelled.stdout, cancelled.stderr + cluster.log_tails()
            assert {1, 2, 4} in nodes_of(one, "sent") and {1, 2, 3} in nodes_of(one, "sent")
            load.wait_progress()
            receiver.start()
            wait_until("all replicas to be in sync", lambda: in_sync(cluster))
        assert load.problems() == [] and cluster.surprises() == []
