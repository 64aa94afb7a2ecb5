"""Changes over the admin API of any node: leadership, membership, snapshots, log levels."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.integration.support.clients import ADMIN, consume, make_topic, producer_of, reassign, settle_leaders, wait_known
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until

pytestmark = pytest.mark.slow

post = NodeProcess.post


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("operations"), 4) as running:
        make_topic(running, "orders", 6)
        yield running
        assert running.surprises() == []


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    """For a test that leaves nodes dead."""
    with ProcessCluster(tmp_path) as running:
        yield running
        assert running.surprises() == []


def get(node: NodeProcess, path: str) -> Any:
    return json.loads(node.get(path)[1])


def led_by(cluster: ProcessCluster, node: int) -> list[tuple[str, int]]:
    return [(row["topic"], row["partition"]) for row in get(cluster.nodes[1], "/admin/cluster/partitions") if row["leader"] == node]


def wait_until_in_sync(cluster: ProcessCluster) -> None:
    wait_until("all in sync", lambda: all(len(row["isr"]) == 3 for node in cluster.nodes.values() for row in get(node, "/admin/cluster/partitions")))


def test_leadership_of_the_metadata_and_of_a_partition_moves_to_the_named_node(cluster: ProcessCluster) -> None:
    """Asked of a node that leads neither."""
    wait_until_in_sync(cluster)
    leader = get(cluster.nodes[1], "/admin/cluster/leader")["node_id"]
    voters = get(cluster.nodes[1], "/admin/cluster/partitions")[0]["isr"]
    target = next(node for node in voters if node != leader)
    code, body = post(cluster.nodes[4], "/admin/cluster/transfer-leader", target_node_id=target)
    assert (code, body) == (200, {"moved": [{"topic": "__meta", "partition": 0, "leader": target}], "failed": []})
    wait_until("the same leader everywhere", lambda: {get(node, "/admin/cluster/leader")["node_id"] for node in cluster.nodes.values()} == {target})
    row = next(row for row in get(cluster.nodes[1], "/admin/cluster/partitions") if row["topic"] == "orders")
    target, outside = next(node for node in row["isr"] if node != row["leader"]), next(node for node in cluster.nodes if node not in row["replicas"])
    code, body = post(cluster.nodes[outside], "/admin/cluster/transfer-leader", target_node_id=target, topic="orders", partition=row["partition"])
    assert (code, body["moved"][0]["leader"]) == (200, target)
    code, body = post(cluster.nodes[1], "/admin/cluster/transfer-leader", target_node_id=outside, topic="orders", partition=row["partition"])
    assert (code, body["message"]) == (409, f"node {outside} has no replica that is in sync")


def test_a_node_gives_away_everything_that_it_leads_and_does_not_get_it_back_at_once(cluster: ProcessCluster) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    admin.create_topics([NewTopic("placed", 2, replica_assignment=[[2, 1, 3], [1, 2, 3]])])["placed"].result(60)
    wait_known(cluster, "placed")
    cluster.wait_leader("placed", 0, node=2)
    cluster.wait_leader("placed", 1, node=1)
    wait_until_in_sync(cluster)
    code, body = post(cluster.nodes[3], "/admin/cluster/transfer-leader", from_node_id=2)
    assert (code, body["failed"]) == (200, []) and body["moved"]
    wait_until("all nodes to know the new leaders", lambda: led_by(cluster, 2) == [])
    reassign(cluster, "placed", {1: [2, 1, 3]})
    cluster.wait_leader("placed", 1, node=2)  # the others have been away from their preferred leader for longer than this one
    # Partitions of earlier transfers may return: a new leader of the metadata does not know of them.
    assert {(row["topic"], row["partition"]) for row in body["moved"]}.isdisjoint(led_by(cluster, 2))


def test_snapshots_the_log_and_the_state_of_a_group(cluster: ProcessCluster) -> None:
    node = cluster.nodes[1]
    code, made = post(node, "/admin/snapshot")
    assert code == 200 and made["created"] and made["size_bytes"] > 0
    assert get(node, "/admin/snapshot/info")["index"] == made["index"]
    code, body = post(node, "/admin/compact")
    assert code == 200 and body["first_index"] <= made["index"] + 1
    states = [get(each, "/admin/raft/state") for each in cluster.nodes.values()]
    assert [state["role"] for state in states].count("leader") == 1 and len({state["term"] for state in states}) == 1
    assert states[0]["log"]["entries_count"] == states[0]["log"]["last_index"] - states[0]["log"]["first_index"] + 1


def test_log_levels_change_at_run_time(cluster: ProcessCluster) -> None:
    node = cluster.nodes[1]
    assert get(node, "/admin/log-level")["chronik_raft"] == "info"
    assert post(node, "/admin/log-level", levels="chronik_raft=debug")[1]["chronik_raft"] == "debug"
    wait_until("debug lines", lambda: "Heartbeat sent to follower" in node.log.read_text())
    code, body = post(node, "/admin/log-level", levels="chronik_raft=loud")
    assert (code, body["error"]) == (400, "invalid_request") and "levels are trace, debug" in body["message"]
    assert post(node, "/admin/log-level", levels="info")[1]["chronik_raft"] == "info"


def test_a_node_is_decommissioned_under_load_without_losing_records(cluster: ProcessCluster) -> None:
    one, leaving = cluster.nodes[1], cluster.nodes[4]
    assert post(one, "/admin/cluster/add-learner", node_id=4, addr=f"127.0.0.1:{leaving.raft}")[0] == 200
    code, body = post(one, "/admin/cluster/promote", node_id=4)
    assert code == 200 or (code, body["error"]) == (409, "votes_complete")
    held = [row for row in get(one, "/admin/cluster/partitions")[1:] if 4 in row["replicas"]]
    code, body = post(one, "/admin/cluster/decommission", node_id=4, dry_run=True)
    assert code == 200 and len(body["moves"]) == len(held) and all(sorted(move["replicas"]) == [1, 2, 3] for move in body["moves"])
    values = [b"%d" % number for number in range(3000)]
    acked: list[bytes] = []
    producer = producer_of(cluster)
    code, task = post(cluster.nodes[2], "/admin/cluster/decommission", node_id=4)
    assert (code, task["state"]) == (202, "running")
    for value in values:
        producer.produce("orders", value, on_delivery=lambda error, message: acked.append(message.value()) if error is None else None)
        producer.poll(0.001)
    assert producer.flush(60) == 0 and sorted(acked) == sorted(values)
    wait_until("the task to end", lambda: get(one, f"/admin/tasks/{task['id']}")["state"] != "running")
    ended = get(one, f"/admin/tasks/{task['id']}")
    assert (ended["state"], ended["done"]) == ("done", len(held)), ended
    assert leaving.process is not None and leaving.process.wait(WAIT_S) == 4  # its data directory is not used again
    assert "was removed from the cluster" in leaving.log_tail()
    assert [note.parent for note in leaving.directory.parent.glob("*/data/removed.txt")] == [leaving.directory / "data"]
    wait_until("the members", lambda: [member["node_id"] for member in get(one, "/admin/cluster/members")] == [1, 2, 3])
    settle_leaders(cluster)
    found = [value for partition in range(6) for value in consume(cluster, "orders", sum_of(cluster, partition), partition)]
    assert sorted(found) == sorted(values)
    code, body = post(one, "/admin/cluster/decommission", node_id=3)
    assert (code, body["error"]) == (409, "too_few_nodes")


def sum_of(cluster: ProcessCluster, partition: int) -> int:
    """Number of records of a partition of `orders`."""
    low, high = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "x"}).get_watermark_offsets(TopicPartition("orders", partition), WAIT_S)
    return int(high - low)


def test_a_stopped_node_is_removed_and_a_running_one_is_not(own_cluster: ProcessCluster) -> None:
    cluster = own_cluster
    make_topic(cluster, "orders", 6)
    wait_until_in_sync(cluster)
    one, gone = cluster.nodes[1], cluster.nodes[3]
    code, body = post(one, "/admin/cluster/remove", node_id=3)
    assert (code, body["error"]) == (409, "node_running")
    gone.kill()
    wait_until("its partitions to have leaders", lambda: led_by(cluster, 3) == led_by(cluster, -1) == [])
    wait_until("its absence to be known", lambda: post(one, "/admin/cluster/remove", node_id=3)[0] == 200)
    code, body = post(one, "/admin/cluster/remove", node_id=3)
    assert (code, body["message"]) == (404, "node 3 is not a member of this cluster")
    code, body = post(one, "/admin/cluster/add-learner", node_id=3, addr=f"127.0.0.1:{gone.raft}")
    assert (code, body["error"]) == (409, "not_joined") and "ConnectionRefused" in body["message"] and "seed_nodes" in body["hint"]


def test_a_lost_node_is_removed_as_soon_as_the_majority_is_back(own_cluster):
    """The metadata has its leader before some partitions have theirs."""
    make_topic(own_cluster, "orders", 24)
    wait_until_in_sync(own_cluster)
    one, lost, back = own_cluster.nodes.values()
    lost.kill()
    back.kill()
    wait_until("the lost quorum", lambda: "quorum not reached: got 1/" in one.get("/health")[1])
    back.start()
    responses = []

    def has_quorum():
        responses.append(post(one, "/admin/cluster/remove", node_id=lost.node))
        return responses[-1][1].get("error") != "no_leader"

    wait_until("a leader of the metadata", has_quorum)
    assert responses[-1] == (200, {"node_id": lost.node, "state": "removed", "partitions_assigned": 24})


def test_without_a_quorum_changes_are_refused_with_the_count(own_cluster: ProcessCluster) -> None:
    wait_until_in_sync(own_cluster)
    one, *others = own_cluster.nodes.values()
    for node in others:
        node.kill()
    wait_until("the lost quorum", lambda: "quorum not reached: got 1/" in one.get("/health")[1])
    code, body = post(one, "/admin/cluster/remove", node_id=2)
    assert (code, body["error"]) == (503, "no_leader") and body["message"].startswith("quorum not reached: got 1/")
