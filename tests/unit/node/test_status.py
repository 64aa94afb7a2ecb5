"""Status pages and metrics of a node, from its start to a running cluster. The node is a stand-in with plain values."""

from dataclasses import replace
from types import SimpleNamespace

import httpx
import pytest

from admin_api import models
from admin_api.app import create_app
from admin_api.metrics import MetricsText
from broker.config import AdminConfig
from broker.node.health.disk_watch import DiskWatch
from broker.node.health.neighbours import NodeReport, Received
from broker.node.health.problems import Problem, partition_problems
from broker.replicas import slow_cpu
from raft.core.core import Role
from tests.unit.node import status_stand_in
from tests.unit.node.status_stand_in import ORDERS, Leaders, make_image, run, view_of
from wal.disks import Disks
from wal.entry import META_GROUP, group_id
from wal.filesystem import RealFileSystem
from wal.settings import WalSettings

node = status_stand_in.node


async def test_all_admin_paths_respond_while_the_node_joins(node):
    node.progress.reasons = ("Seed node 2@node2:9093 unreachable",)
    transport = httpx.ASGITransport(app=create_app(view_of(node), None, None, None, AdminConfig()))
    async with httpx.AsyncClient(transport=transport, base_url="http://x") as client:
        health = await client.get("/health")
        assert (health.status_code, health.json()["status"]) == (503, "unhealthy")
        assert health.json()["reasons"] == ["the node has not joined its cluster yet", "Seed node 2@node2:9093 unreachable"]
        ready = await client.get("/health/ready")
        assert (ready.status_code, ready.json()["status"]) == (503, "not_initialized")
        assert (await client.get("/health/startup")).status_code == 503
        assert (await client.get("/admin/cluster/leader")).status_code == 503
        assert (await client.get("/admin/cluster/members")).json()[0]["addr"] == "node1:9093"
        assert (await client.get("/admin/cluster/partitions")).json() == []
        for path in ("/admin/cluster", "/admin/node/info", "/metrics", "/health/live"):
            assert (await client.get(path)).status_code == 200, path


def test_a_node_that_has_just_stopped_responding_is_not_healthy(node):
    view = run(node)
    node.health.neighbours.absent = {}  # known only at the next check
    node.health.neighbours._received[3] = Received(NodeReport("1.0", 0, 1 << 40), at_ms=49_000, round_trip_ms=1, clock_ahead_ms=0)
    member = view.members()[2]
    assert (member["node_id"], member["reachable"], member["health"]) == (3, False, "unreachable")


def test_health_members_and_node_info_of_a_leader(node):
    view = run(node)
    status, body = view.health()
    assert (status, body["status"], body["cluster_size"], body["is_leader"]) == (200, "degraded", 3, True)
    assert view.ready() == (200, {"status": "ready"})
    assert view.startup()[0] == 200
    assert view.leader() == {"node_id": 1, "addr": "node1:9093", "term": 4}
    members = view.members()
    assert [(member["node_id"], member["state"], member["reachable"], member["lag_entries"]) for member in members] == [
        (1, "leader", True, 0),
        (2, "follower", True, 0),
        (3, "follower", False, 7),
    ]
    info = view.node_info()
    assert (info["uptime_seconds"], info["roles"], info["groups"]) == (30, ["broker", "controller"], {"total": 1, "led": 1})
    assert info["resources"]["memory_bytes"] > 1_000_000
    assert view.cluster()["partitions"] == 2


def test_a_starved_node_does_not_blame_its_disk(node):
    run(node)
    node.flush = (9_000, 0)
    assert "disk_slow" in [problem.code for problem in node.health.own_problems()]
    node.base.troubles.report(slow_cpu.LIMPING, "the process gets 2 % of a core")
    codes = [problem.code for problem in node.health.own_problems()]
    assert "cpu_limping" in codes and "disk_slow" not in codes


def test_partitions_list_the_metadata_first(node):
    assert list(run(node).partitions()) == [
        {"topic": "__meta", "partition": 0, "leader": 1, "replicas": [1, 2, 3], "isr": [1, 2]},
        {"topic": "orders", "partition": 0, "leader": 2, "replicas": [2, 3, 1], "isr": [2, 3]},
        {"topic": "orders", "partition": 1, "leader": -1, "replicas": [2, 3, 1], "isr": []},
    ]


def test_a_learner_is_no_replica_that_the_metadata_lacks(node):
    """It would look out of sync for ever."""
    assert next(iter(run(node, learners=frozenset({3})).partitions()))["replicas"] == [1, 2]


def test_a_follower_reports_leader_and_learners(node):
    view = run(node, Role.FOLLOWER, leader=2, learners=frozenset({3}))
    assert view.leader() == {"node_id": 2, "addr": "node2:9093", "term": 4}
    assert [member["state"] for member in view.members()] == ["follower", "leader", "learner"]
    assert "lag_entries" not in view.members()[1]
    assert next(iter(view.partitions()))["isr"] == [1, 2]


def codes(view):
    return [problem["code"] for problem in view.health()[1].get("problems", ())]


def test_a_dead_node_is_named_with_its_consequences(node):
    view = run(node)
    status, body = view.health()
    assert (status, body["status"], view.ready()[0]) == (200, "degraded", 200)
    assert codes(view) == ["quorum_at_risk", "node_unreachable", "leaderless_partitions", "under_replicated_partitions"]
    assert body["reasons"] == [
        "only 2 of the metadata's 3 voters respond, and 2 are needed: the next failure stops the cluster",
        "node 3 (node3:9093) has not responded since 2027-01-15T07:59:50Z: port 9093 is closed (ConnectionRefused)",
        "1 of 2 partitions have no leader and cannot be used: orders-1",
        "1 of 2 partitions are under-replicated; replicas that are missing or behind: 1 on node 1",
    ]
    assert body["problems"][1]["node_id"] == 3 and "docs/operations/disk-lost.md" in body["problems"][1]["action"]


def test_lost_partitions_are_named_with_the_way_to_give_them_up():
    image = replace(make_image(), lost=frozenset([group_id(ORDERS, 1)]))
    lost, behind = partition_problems(image, Leaders())
    assert (lost.code, behind.code) == ("lost_partitions", "under_replicated_partitions")  # and not "leaderless", which suggests to start nodes
    assert lost.reason.endswith("orders-1") and "chronik topic delete" in lost.action


def test_a_lost_quorum_is_unhealthy_and_counts_the_voters(node):
    view = run(node, Role.PRE_CANDIDATE, leader=2)
    node.progress.member.driver.peers[2].silent = True
    assert view.leader() is None
    assert view.health()[1]["reasons"][0].startswith("quorum not reached: got 1/3, need 2; nodes 2, 3 of")
    assert (view.ready()[0], view.ready()[1]["status"]) == (503, "no_leader")
    assert next(iter(view.partitions())) == {"topic": "__meta", "partition": 0, "leader": -1, "replicas": [1, 2, 3], "isr": [1]}


def test_a_full_disk_is_unhealthy_everywhere_and_says_how_much_is_needed(node):
    view = run(node)
    node.free_bytes = 100 << 20
    node.health.disk.measure()
    assert "disk_nearly_full" in codes(view) and view.health()[0] == 200
    node.free_bytes, node.base.store.disk_full = 0, True
    node.health.disk.measure()
    status, body = view.health()
    assert (status, body["status"]) == (503, "unhealthy")
    assert body["reasons"][0].startswith("the disk is full: records are refused until 97 MiB are free; 0 MiB of")
    assert (view.ready()[0], view.ready()[1]["status"]) == (503, "disk_full")
    assert "chronik_node_ready 0.0" in MetricsText(view.families).render().decode()


def test_a_worker_wants_no_new_clients_while_it_is_unhealthy(node, monkeypatch):
    def wants_clients(is_full):
        node.base.store.disk_full = is_full
        node.health.run(50_000)
        return node.health.wants_clients()

    run(node)
    monkeypatch.setattr("broker.io.tasks.OneAtATime.maybe_start", lambda *_, **__: False)  # the stand-in has no background tasks
    monkeypatch.setattr("broker.node.health.neighbours.Neighbours.run", lambda *_: None)
    assert [wants_clients(is_full) for is_full in (False, True, False)] == [True, False, True]
    node.progress.stage = "stopping"
    assert not node.health.wants_clients()


def test_a_data_directory_that_is_gone_is_reported(node, tmp_path):
    view = run(node)
    tmp_path.rmdir()
    node.health.disk.measure()
    assert "disk_failed" in codes(view)


def test_damage_and_a_stalled_loop_are_reported(node):
    view = run(node)
    node.base.store.groups[META_GROUP].quarantined = "bad checksum"
    node.base.store.quarantined = node.base.store.groups
    node.progress.member.scrubbing.waiting["path"] = SimpleNamespace(error="path: position 7: bad checksum")
    node.pause, node.flush = (2300, 40_000), (3400, 40_000)
    reasons = view.health()[1]["reasons"]
    assert {"__meta-0 is quarantined: bad checksum", "the disk is slow: an fsync took 3400 ms"} <= set(reasons)
    assert b"chronik_quarantined_replicas 1.0" in MetricsText(view.families).render()
    assert "an old segment is damaged: path: position 7: bad checksum" in reasons
    assert "the event loop was blocked for 2300 ms, 10 s ago; nothing was served meanwhile" in reasons
    node.flush = (2400, 40_000)  # its end was noticed only after the pause
    assert [reason for reason in view.health()[1]["reasons"] if "disk" in reason] == []
    node.progress.stage = "catching_up"
    assert (view.ready()[0], view.ready()[1]["status"], view.ready()[1]["lag_entries"]) == (503, "catching_up", 2)


def test_problems_and_the_clock_of_another_node_are_reported(node):
    view = run(node)
    full = Problem("disk_full", "unhealthy", "the disk is full", "make room", 2)
    node.health.neighbours._received[2] = Received(NodeReport("1", 0, 5, (full,)), 50_000, 3, 5200)
    status, body = view.health()
    assert (status, body["status"]) == (200, "degraded"), "this node can still serve"
    assert {"node 2: the disk is full", "the clock of node 2 is 5.2 s ahead of that of node 1"} <= set(body["reasons"])
    assert view.members()[1]["health"] == "unhealthy"


def test_documented_metrics_are_exported(node):
    view = run(node)
    node.base.flush_ms.observe(3)
    node.base.stats.throttled_ms["producer_byte_rate"] = 1500
    lines = MetricsText(view.families).render().decode().splitlines()
    for expected in (
        "chronik_cluster_nodes 3.0",
        "chronik_raft_state 1.0",
        'chronik_produce_bytes_total{outcome="refused"} 0.0',
        'chronik_produce_latency_seconds_count{outcome="accepted"} 1.0',
        "chronik_raft_compression_saved_bytes_total 4096.0",
        "chronik_raft_timeout_slack_ms 250.0",
        'chronik_quota_throttle_seconds_total{quota="producer_byte_rate"} 1.5',
        'chronik_raft_term{partition="__meta"} 4.0',
        "chronik_raft_log_index 100.0",
        'chronik_raft_replication_lag_entries{node="3"} 7.0',
        'chronik_raft_replication_lag_ms{node="2"} 0.0',
        'chronik_raft_replication_lag_ms{node="3"} 5000.0',
        'chronik_raft_append_latency_ms_bucket{le="10"} 1.0',
        "chronik_raft_snapshot_size_bytes 77.0",
        "kraft_leader_id 1.0",
        "chronik_metadata_leader_id 1.0",
        'chronik_topic_log_bytes{topic="orders"} 500.0',
        'chronik_topic_segments{topic="orders"} 2.0',
        'chronik_topic_oldest_segment_timestamp_seconds{topic="orders"} 7.0',
        'chronik_compaction_dirty_ratio{topic="orders"} 0.25',
        'chronik_compaction_passes_total{topic="orders"} 3.0',
        'chronik_compaction_failures_total{topic="orders"} 1.0',
        'chronik_compaction_removed_bytes_total{topic="orders"} 800.0',
        'chronik_compaction_seconds_total{topic="orders"} 1.5',
        'chronik_compaction_last_timestamp_seconds{topic="orders"} 6.0',
        'chronik_retention_deleted_records_total{topic="orders"} 30.0',
        'chronik_retention_deleted_bytes_total{topic="orders"} 900.0',
        'chronik_retention_last_deletion_timestamp_seconds{topic="orders"} 8.0',
        'chronik_replica_missing_bytes{node="3",partition="4",topic="orders"} 900.0',
        'chronik_replica_copied_bytes_total{node="3",partition="4",topic="orders"} 200.0',
        'chronik_replica_throttled{node="3",partition="4",topic="orders"} 1.0',
        "chronik_scrub_checked_bytes_total 700.0",
        "chronik_scrub_completed_timestamp_seconds 9.0",
        'chronik_requests_total{api="Produce"} 1.0',
        'chronik_request_latency_seconds_bucket{api="Produce",le="0.001023"} 0.0',
        'chronik_request_phase_seconds_bucket{api="Produce",le="0.000511",phase="fsync"} 0.0',
        'chronik_request_phase_seconds_bucket{api="Produce",le="0.001023",phase="fsync"} 1.0',
        'chronik_group_members{state="Stable",type="consumer"} 3.0',
        'chronik_consumer_lag_records{group="billing",topic="orders"} 8.0',
        'chronik_consumer_lag_seconds{group="billing",topic="orders"} 1.5',
        'chronik_share_pending_records{group="mail",state="delayed",topic="jobs"} 3.0',
        'chronik_share_failures_total{exception="KeyError in shop.pay",group="mail",topic="jobs"} 4.0',
        'chronik_share_failing_task_jobs{exception="KeyError",group="mail",task="shop.pay",topic="jobs"} 7.0',
        'chronik_consumer_status{group="billing"} 3.0',
        'chronik_schedule_last_success_timestamp_seconds{group="schedule.report"} 1699920002.0',
        'chronik_request_latency_seconds_bucket{api="Produce",le="0.002047"} 1.0',
        'chronik_request_latency_seconds_sum{api="Produce"} 0.0015',
    ):
        assert expected in lines, expected


@pytest.mark.parametrize(("role", "value"), [(Role.FOLLOWER, 0), (Role.LEADER, 1), (Role.CANDIDATE, 2), (Role.PRE_CANDIDATE, 2)])
def test_raft_state_metric_by_role(node, role, value):
    text = MetricsText(run(node, role).families).render().decode()
    assert f"chronik_raft_state {value}.0\n" in text


def test_the_answers_are_as_openapi_describes_them(node):
    view = run(node)
    cases = [(models.HealthReport, view.health()[1]), (models.Leader, view.leader())]
    cases += [(models.ClusterMember, member) for member in view.members()] + [(models.Partition, row) for row in view.partitions()]
    for model, body in cases:
        model.model_validate(body)
        assert set(body) <= set(model.model_fields), model


@pytest.mark.parametrize("leader", [0, -1])
def test_node_0_differs_from_no_leader(node, leader, monkeypatch):
    view = run(node)
    monkeypatch.setattr("broker.node.health.health.Health.leader_id", lambda _: leader)
    assert {f"chronik_metadata_leader_id {leader}.0", "kraft_leader_id 0.0"} <= set(MetricsText(view.families).render().decode().splitlines())


def test_a_full_disk_without_segments_has_its_own_code(tmp_path, second_disk):
    """With `disk_full`, the cluster would give up deleted topics to free space there."""
    (tmp_path / "journal").symlink_to(second_disk)
    files = RealFileSystem()
    files.free_bytes = lambda path: 0 if path.endswith("journal") else 1 << 40
    store = SimpleNamespace(disk_full=True, space_needed_bytes=96 << 20)
    watch = DiskWatch(Disks(files, str(tmp_path), WalSettings()), store, SimpleNamespace(get=lambda: (0, 0)), None)
    (problem,) = watch.problems(0, 0)
    assert (problem.code, watch.free_bytes) == ("other_disk_full", 1 << 40)
    assert "until 128 MiB are free" in problem.reason and problem.reason.endswith("journal")


@pytest.mark.parametrize(
    ("free", "total", "full", "found"),
    [(0, 0, False, []), (10_000, 10**6, False, []), (49, 1000, False, ["inodes_short"]), (0, 1000, True, ["disk_full", "inodes_short"])],
)
def test_inodes_that_run_out_are_named(node, monkeypatch, free, total, full, found):
    monkeypatch.setattr("wal.system.inodes", lambda path: (free, total))
    node.base.store.disk_full = full
    problems = view_of(node).health()[1]["problems"]
    assert [problem["code"] for problem in problems if "inodes" in problem["reason"]] == found
    assert not any("MiB" in problem["reason"] for problem in problems)
