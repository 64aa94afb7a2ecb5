"""Real clients produce and consume exactly once while the disk of each node hangs or is slow in turn."""

import json
import time

import pytest

from tests.integration.load import Load
from tests.integration.nodes import FEW_COORDINATORS
from tests.integration.older import older_version
from tests.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]

HUNG, SLOW = {"hung": True}, {"flush_delay_ms": 1500}
FAULT_SECONDS = 8
LIMPING = 'chronik_problems{code="disk_limping"'


def leaderships(node):
    """The number of Raft groups that the node leads, with `__meta` and the partitions of coordinators."""
    (line,) = (line for line in node.get("/metrics")[1].splitlines() if line.startswith('chronik_raft_groups{role="leader"}'))
    return float(line.split()[-1])


def limping(observer):
    return {one["node_id"] for one in json.loads(observer.get("/health")[1]).get("problems", ()) if one["code"] == "disk_limping"}


def limp(cluster, load, node, fault):
    wait_until(f"node {node.node} to lead", lambda: leaderships(node))
    node.faults(**fault)
    wait_until(f"node {node.node} to lead nothing", lambda: not leaderships(node))
    wait_until("all nodes to report it", lambda: all(node.node in limping(other) for other in cluster.nodes.values()))
    assert LIMPING in node.get("/metrics")[1]
    end = time.monotonic() + FAULT_SECONDS
    while time.monotonic() < end:
        load.wait_progress()
    assert not leaderships(node)
    node.faults()


def test_each_node_limps_in_turn(tmp_path):
    with ProcessCluster(tmp_path, environment=FEW_COORDINATORS, faulty_disks=True) as cluster:
        nodes = list(cluster.nodes.values())
        with Load(cluster, size=2000) as load:
            for node, fault in zip(nodes, (HUNG, SLOW, HUNG), strict=True):
                limp(cluster, load, node, fault)
            wait_until("all nodes to be well and lead", lambda: not limping(nodes[0]) and all(map(leaderships, nodes)), 120)
        print(f"{len(load.sent)} records, {len(load.committed)} in transactions; longest pause {load.longest_pause_s():.2f} s")
        assert load.problems() == [] and cluster.surprises() == []


def test_nodes_of_the_last_release_take_over(tmp_path):
    cluster = ProcessCluster(tmp_path, environment=FEW_COORDINATORS, faulty_disks=True)
    cluster.nodes[1].program = cluster.nodes[2].program = older_version(tmp_path / "older", "54cb00bf")
    with cluster:
        with Load(cluster) as load:
            limp(cluster, load, cluster.nodes[3], HUNG)
        assert load.problems() == [] and cluster.surprises() == []
