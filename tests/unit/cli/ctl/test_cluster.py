"""Commands that read the admin API, with responses as docs/reference/admin-api.md shows them."""

from __future__ import annotations

import io
import json
import socket
import tarfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from cli.ctl.admin import Admin
from cli.ctl.exits import CommandError, Exit
from cli.ctl.quantiles import quantile
from tests.unit.cli.ctl.support import CLUSTER, DEGRADED, HEALTHY, LEADER, MEMBERS, PARTITIONS, Node, run
from tools.harness.ports import free_ports

WELL = {**CLUSTER, "health": HEALTHY, "members": [MEMBERS[0], {**MEMBERS[0], "node_id": 3}]}
JUST_SILENT = {**CLUSTER, "health": HEALTHY}


def test_status_names_problems_and_what_to_do(node: Node) -> None:
    node.responses["/admin/cluster"] = [(200, WELL), (200, CLUSTER)]
    assert run(node, "status") == (
        Exit.OK,
        "Cluster: c1\nStatus: HEALTHY\nLeader: node 1 (term 4)\nNodes: 2/2 healthy\nCommit index: 120\nTopics: 1 with 2 partitions\n"
        "Warning: topic orders does not survive the loss of a node: a partition needs a majority of its replicas, so it needs them on three nodes\n"
        "  add a third node; if a topic does not grow then, run chronik reassign --replicas 3 orders\n",
    )
    code, text = run(node, "status")
    assert code == Exit.FAILED and "Status: DEGRADED\n- node 3 does not respond\n  start node 3\nLeader" in text
    node.responses["/health"] = [(503, DEGRADED)]
    assert run(node, "health") == (Exit.FAILED, "degraded\n- node 3 does not respond\n  start node 3\n")


def test_status_is_not_healthy_while_it_counts_a_silent_node(node: Node) -> None:
    node.responses["/admin/cluster"] = [(200, JUST_SILENT)]
    code, text = run(node, "status")
    assert code == Exit.FAILED
    assert "Status: DEGRADED\n- node 3 (node3:9093) does not respond\n" in text and "Nodes: 1/2 healthy" in text
    found = json.loads(run(node, "status", "--format", "json")[1])
    assert (found["status"], found["reasons"], found["healthy_nodes"]) == ("degraded", ["node 3 (node3:9093) does not respond"], 1)


@pytest.fixture
def pauses_of_20_s(monkeypatch: pytest.MonkeyPatch) -> None:
    """Time passes only between two polls, and at once."""
    pauses: list[float] = []
    monkeypatch.setattr("cli.ctl.cluster.time", SimpleNamespace(monotonic=lambda: 20 * len(pauses), sleep=pauses.append))


def test_waits_until_the_cluster_is_healthy(node: Node, pauses_of_20_s: None) -> None:
    node.responses["/health"] = [(503, DEGRADED), (200, DEGRADED), (200, HEALTHY)]
    assert run(node, "health", "--wait", "healthy", "--timeout", "60") == (Exit.OK, "healthy\n")
    node.responses["/health"] = [(200, DEGRADED)]
    assert run(node, "health", "--wait", "healthy", "--timeout", "60")[0] == Exit.FAILED
    assert run(node, "health", "--wait", "wealthy")[0] == Exit.USAGE


@pytest.mark.parametrize(("status", "code"), [(401, Exit.DENIED), (403, Exit.DENIED), (503, Exit.FAILED)])
def test_health_prints_a_refusal(node: Node, status: int, code: Exit) -> None:
    node.responses["/health"] = [(status, {"error": "refused", "message": "not for you", "hint": "ask for the right"})]
    assert run(node, "health") == (code, "error: not for you; ask for the right\n")


def test_status_waits_for_a_silent_node(node: Node, pauses_of_20_s: None) -> None:
    node.responses["/admin/cluster"] = [(200, JUST_SILENT), (200, CLUSTER), (200, WELL)]
    code, text = run(node, "status", "--wait", "healthy", "--timeout", "60")
    assert code == Exit.OK and "Nodes: 2/2 healthy" in text


def test_lists(node: Node) -> None:
    _, text = run(node, "nodes")
    assert text.splitlines()[2:] == [" 3  node3:9093  follower            -    -  unreachable", "node 3: port 9093 is closed"]
    assert run(node, "term") == (Exit.OK, "4\n")
    found = json.loads(run(node, "partitions", "--problems", "--format", "json")[1])
    assert [(one["topic"], one["partition"], one["leader"]) for one in found] == [("__meta", 0, 1), ("orders", 0, None)]
    assert run(node, "partitions", "--topic", "nothing")[0] == Exit.NOT_FOUND
    rows = json.loads(run(node, "replication-status", "--format", "json")[1])
    assert [(one["node_id"], one["partitions"], one["leading"], one["out_of_sync"]) for one in rows] == [(1, 2, 1, 0), (3, 1, 0, 0)]


@pytest.mark.parametrize(("status", "code"), [(401, Exit.DENIED), (404, Exit.NOT_FOUND), (409, Exit.FAILED), (422, Exit.USAGE), (503, Exit.FAILED)])
def test_a_refusal_is_reported_in_the_words_of_the_node(node: Node, status: int, code: Exit) -> None:
    node.responses["/change"] = [(status, {"error": "short", "message": "it is forbidden", "hint": "ask somebody"})]
    with pytest.raises(CommandError, match=r"^it is forbidden; ask somebody$") as caught:
        Admin(node.address, 5, "secret").post("/change", {"a": 1})
    assert caught.value.code == code and node.requests == [("/change", "Bearer secret", {"a": 1})]


def test_percentiles_are_upper_bounds() -> None:
    buckets = {'le="1"': 50.0, 'le="5"': 95.0, 'le="+Inf"': 100.0}
    assert [quantile(buckets, part) for part in (0.5, 0.51, 0.95, 0.99)] == [1.0, 5.0, 5.0, None]
    assert quantile(dict.fromkeys(buckets, 0.0), 0.5) is None


def test_a_group_without_a_leader_is_described(node: Node) -> None:
    peers = [{"node_id": 3, "voter": True, "match_index": None, "responds": False}]
    state = {
        "node_id": 1,
        "role": "candidate",
        "term": 5,
        "leader": -1,
        "commit_index": 7,
        "last_applied": 7,
        "log": {"last_index": 9},
        "peers": peers,
    }
    node.responses["/admin/raft/state?topic=orders&partition=2"] = [(200, state)]
    code, text = run(node, "debug-state", "--topic", "orders", "--partition", "2")
    assert code == Exit.OK and text.startswith("orders-2 on node 1: candidate, term 5, no leader\nEntries not committed: 2\nEntries not applied: 0\n")


def test_leadership_that_cannot_be_moved_is_a_failure(node: Node) -> None:
    moved, failed = {"topic": "a", "partition": 0, "leader": 2}, {"topic": "b", "partition": 1, "reason": "no other replica is in sync"}
    node.responses["/admin/cluster/transfer-leader"] = [(200, {"moved": [moved], "failed": [failed]})]
    text = "a-0 is led by node 2\nb-1 keeps its leader: no other replica is in sync\n"
    assert run(node, "transfer-leadership", "--from", "1", "--token", "secret") == (Exit.FAILED, text)
    assert node.requests == [("/admin/cluster/transfer-leader", "Bearer secret", {"from_node_id": 1})]


def test_waits_for_the_end_of_a_task(node: Node) -> None:
    task = {"id": "1-7", "what": "decommission node 3", "done": 1, "total": 2, "unit": "partitions", "seconds_left": 4, "message": ""}
    node.responses["/admin/cluster/decommission"] = [(202, {**task, "state": "running"})]
    node.responses["/admin/tasks/1-7"] = [(200, {**task, "state": "running"}), (200, {**task, "state": "failed", "message": "node 2 is down"})]
    text = "decommission node 3: failed, 1 of 2 partitions: node 2 is down\n"
    assert run(node, "decommission", "3", "--yes") == (Exit.FAILED, text)


def test_partitions_of_a_topic_are_moved_with_alternating_leaders(node: Node) -> None:
    task = {"id": "1-8", "what": "move 3 partitions", "state": "running"}
    node.responses["/admin/cluster/reassign"] = [(202, task)]
    assert run(node, "reassign", "orders=1,4", "__meta:0=4,1", "--no-wait") == (Exit.OK, "started task 1-8: move 3 partitions\n")
    sent = [(one["topic"], one["partition"], one["replicas"]) for one in node.requests[-1][2]["partitions"]]
    assert sent == [("orders", 0, [1, 4]), ("orders", 1, [4, 1]), ("__meta", 0, [4, 1])]
    assert run(node, "reassign", "orders:7=1")[0] == Exit.NOT_FOUND
    assert [run(node, "reassign", text)[0] for text in ("orders", "orders:x=1", "orders=a")] == [Exit.USAGE] * 3


def test_the_plan_of_a_dry_run_is_carried_out_as_it_is(node: Node, tmp_path: Path) -> None:
    moves = [{"topic": "orders", "partition": 0, "current": [1, 3], "replicas": [1, 4], "size_bytes": 7}]
    node.responses["/admin/cluster/rebalance"] = [(200, {"moves": moves}), (202, {"id": "9", "what": "rebalance", "state": "running"})]
    code, text = run(node, "rebalance", "--dry-run", "--format", "json")
    assert (code, json.loads(text)) == (Exit.OK, moves)
    plan = tmp_path / "plan.json"
    plan.write_text(text)
    assert run(node, "rebalance", "--execute", str(plan), "--at-a-time", "2", "--no-wait") == (Exit.OK, "started task 9: rebalance\n")
    assert node.requests[-1][2] == {"at_a_time": 2, "moves": moves}
    plan.write_text("orders")
    assert run(node, "rebalance", "--execute", str(plan))[0] == run(node, "rebalance", "--execute", str(tmp_path / "none"))[0] == Exit.USAGE


def test_the_speed_of_a_running_task_changes(node: Node) -> None:
    task = {"id": "3", "what": "rebalance", "at_a_time": 10, "bytes_per_second": 5_000_000}
    node.responses["/admin/tasks/3/limit"] = [(200, task), (200, {**task, "at_a_time": 2, "bytes_per_second": None})]
    text = "rebalance: 10 partitions at a time, 5000000 bytes per second from and to each node\n"
    assert run(node, "task", "limit", "3", "--throttle", "5000000") == (Exit.OK, text)
    assert node.requests[-1][2] == {"bytes_per_second": 5_000_000}
    text = "rebalance: 2 partitions at a time, no limit of bytes per second\n"
    assert run(node, "task", "limit", "3", "--throttle", "0", "--at-a-time", "2") == (Exit.OK, text)
    assert run(node, "task", "limit", "3")[0] == Exit.USAGE


def test_progress_is_shown_although_the_node_that_is_asked_restarts(node: Node) -> None:
    task = {"id": "3", "what": "restart nodes 1, 2", "done": 2, "total": 2, "unit": "nodes", "seconds_left": None, "message": "", "state": "done"}
    node.responses["/admin/cluster/restart"] = [(202, {**task, "state": "running"})]
    node.responses["/admin/tasks/3"] = [(404, {"error": "not_found", "message": "there is no task 3", "hint": ""}), (200, task)]
    assert run(node, "rolling-restart", "2", "1") == (Exit.OK, "restart nodes 1, 2: done, 2 of 2 nodes\n")
    assert node.requests[0][2] == {"node_ids": [2, 1]}
    assert run(node, "task", "wait", "4")[0] == Exit.NOT_FOUND


def test_a_removal_needs_a_confirmation(node: Node) -> None:
    for arguments in (["unregister", "3"], ["remove-voter", "--node-id", "3"], ["decommission", "3"]):
        assert run(node, *arguments)[0] == Exit.USAGE
    assert node.requests == []


def test_slow_nodes_are_marked(node: Node) -> None:
    far = {"node_id": 2, "addr": "node2:9093", "reachable": True, "round_trip_ms": 250}
    node.responses["/admin/cluster/members"] = [(200, [MEMBERS[0], far, MEMBERS[1]])]
    code, text = run(node, "ping-peers")
    assert code == Exit.FAILED and [line.split()[-1] for line in text.splitlines()] == ["STATE", "[SLOW]", "unreachable"]


def test_waits_until_replicas_are_in_sync(node: Node, pauses_of_20_s: None) -> None:
    behind = [{**MEMBERS[0], "lag_entries": 3}]
    node.responses["/admin/cluster/partitions"] = [(200, [PARTITIONS[2]])]
    node.responses["/admin/cluster/members"] = [(200, behind), (200, MEMBERS[:1])]
    assert run(node, "wait-sync", "--timeout", "60")[0] == Exit.OK
    node.responses["/admin/cluster/members"] = [(200, behind)]
    assert run(node, "wait-sync", "--timeout", "60")[0] == Exit.FAILED


def test_diagnostics_of_all_nodes_are_in_one_archive(node: Node, tmp_path: Path) -> None:
    (closed,) = free_ports(1)
    port = int(node.address.rpartition(":")[2])
    members = [{"node_id": 1, "addr": "127.0.0.1:1", "admin_port": port}, {"node_id": 2, "addr": "127.0.0.1:1", "admin_port": closed}]
    node.responses["/admin/cluster/members"] = [(200, members)]
    node.responses["/health"] = [(200, DEGRADED)]
    node.responses["/admin/node/info"] = [(200, {"version": "1", "admin": {"token": "hunter2"}})]
    path = tmp_path / "found.tar.gz"
    code, text = run(node, "collect-diagnostics", "--output", str(path))
    assert code == Exit.OK and "node-1: node 3 does not respond\nnode-2: no node can be reached" in text
    with tarfile.open(path) as archive:
        files = {name.partition("/")[2]: (archive.extractfile(name) or io.BytesIO()).read().decode() for name in archive.getnames()}
    assert next(iter(files)) == "FINDINGS.txt" and files["FINDINGS.txt"] in text
    assert json.loads(files["node-1/node-info.json"]) == {"version": "1", "admin": {"token": "(removed)"}}
    assert "cluster/cluster-partitions.json" in files and "node-2/health.error.txt" in files


def test_the_next_node_is_asked_if_one_is_down(node: Node) -> None:
    (closed,) = free_ports(1)
    assert Admin(f"127.0.0.1:{closed},http://{node.address}/", 5).get("/admin/cluster/leader") == LEADER
    with pytest.raises(CommandError, match=f"127.0.0.1:{closed}: Connection refused.*--admin") as caught:
        Admin(f"127.0.0.1:{closed}", 5).get("/health")
    assert caught.value.code == Exit.UNREACHABLE


def test_a_node_that_hangs_is_left_out(node: Node) -> None:
    """It accepts connections, because the system does that for a stopped process. A change must not wait there."""
    node.responses |= {"/health/live": [(200, {})], "/change": [(200, {"done": True})]}
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        admin = Admin(f"127.0.0.1:{hanging.getsockname()[1]},{node.address}", 30)
        assert admin.post("/change", {"a": 1}) == {"done": True}
        assert admin.get("/admin/cluster/leader") == LEADER
    assert [path for path, *_ in node.requests] == ["/health/live", "/change", "/admin/cluster/leader"]


def test_nodes_in_containers_are_asked_at_their_published_ports(node: Node) -> None:
    member = {**MEMBERS[0], "addr": "no-such-host.invalid:9093", "admin_port": int(node.address.rpartition(":")[2])}
    node.responses |= {"/admin/cluster/members": [(200, [member])], "/admin/node/info": [(200, {"node_id": 1})], "/metrics": [(200, "nodes 3\n")]}
    assert Admin(node.address, 5).metrics_of_nodes()[1].metrics == {"nodes": {"": 3}}
    node.responses["/admin/node/info"] = [(200, {"node_id": 2})]
    assert "no-such-host.invalid" in Admin(node.address, 5).metrics_of_nodes()[1].error
