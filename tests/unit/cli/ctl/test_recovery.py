"""Commands that other Raft systems need in an emergency."""

from __future__ import annotations

from cli.ctl.exits import Exit
from tests.unit.cli.ctl.support import DEGRADED, LEADER, Node, run

TASK = {
    "id": "1-7",
    "what": "reassign orders-0",
    "state": "running",
    "done": 0,
    "total": 1,
    "unit": "partitions",
    "seconds_left": None,
    "message": "",
}


def test_a_cluster_that_works_is_not_replaced(node: Node) -> None:
    code, text = run(node, "force-new-cluster", "--node", "node1")
    assert code == Exit.FAILED and f"node {LEADER['node_id']} leads it in term {LEADER['term']}" in text


def test_the_steps_to_continue_with_one_node(node: Node) -> None:
    node.responses["/admin/cluster/leader"] = [(503, {"error": "no_leader"})]
    code, text = run(node, "force-new-cluster", "--node=node3")
    assert code == Exit.FAILED
    assert """chronik admin force-membership --node-id 3 --members '{"voters":[3],"learners":[]}' --dry-run""" in text
    code, text = run(node, "force-new-cluster", "--node=7")
    assert code == Exit.NOT_FOUND and "the nodes are 1 (node1:9093), 3 (node3:9093)" in text


def test_a_node_that_has_not_joined_says_why(node: Node) -> None:
    node.responses["/admin/node/info"] = [(200, {"node_id": 3, "stage": "joining", "cluster_id": None})]
    node.responses["/health"] = [(503, DEGRADED)]
    code, text = run(node, "rejoin", "--cluster", "node1:7001")
    assert code == Exit.FAILED and "node 3 does not respond" in text and '"1@node1:7001"' in text
    node.responses["/admin/node/info"] = [(200, {"node_id": 3, "stage": "ready", "cluster_id": "c1"})]
    assert run(node, "rejoin") == (Exit.OK, "node 3 is a member of cluster c1\n")


def test_running_moves_are_cancelled(node: Node) -> None:
    node.responses["/admin/tasks"] = [(200, [TASK, {**TASK, "id": "1-6", "state": "done"}]), (200, [])]
    node.responses["/admin/tasks/1-7/cancel"] = [(200, {**TASK, "state": "cancelled"})]
    assert run(node, "clear-pending-config-change", "--yes") == (Exit.OK, "reassign orders-0: cancelled, 0 of 1 partitions\n")
    assert run(node, "clear-pending-config-change") == (Exit.OK, "no change is pending\n")
