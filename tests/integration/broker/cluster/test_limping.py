"""Real clients produce and consume exactly once while the disk of each node hangs or is slow in turn, or a node is starved of CPU."""

import json
import signal
import threading
import time
from contextlib import contextmanager

import pytest

from tests.integration.support.load import Load
from tests.integration.support.nodes import FEW_COORDINATORS
from tests.integration.support.older import older_version
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.long

HUNG, SLOW = {"hung": True}, {"flush_delay_ms": 1500}
FAULT_SECONDS = 8
LIMPING = 'chronik_problems{code="disk_limping"'


def leaderships(node):
    """The number of Raft groups that the node leads, with `__meta` and the partitions of coordinators."""
    (line,) = (line for line in node.get("/metrics")[1].splitlines() if line.startswith('chronik_raft_groups{role="leader"}'))
    return float(line.split()[-1])


def limping(observer, code="disk_limping"):
    return {one["node_id"] for one in json.loads(observer.get("/health")[1]).get("problems", ()) if one["code"] == code}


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


@contextmanager
def starved(node):
    """The process runs for 5 ms of every 100."""
    ended = threading.Event()

    def limit():
        while not ended.wait(0.005):
            node.send(signal.SIGSTOP)
            time.sleep(0.095)
            node.send(signal.SIGCONT)

    thread = threading.Thread(target=limit)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def test_a_starved_node_hands_over_and_leads_again_afterwards(tmp_path):
    """The machine must have a third of a core to spare for each of the other nodes."""
    with ProcessCluster(tmp_path, environment=FEW_COORDINATORS) as cluster:
        node, other, _ = cluster.nodes.values()
        with Load(cluster, size=2000) as load:
            wait_until("node 1 to lead", lambda: leaderships(node))
            with starved(node):
                wait_until("another node to report it", lambda: limping(other, "cpu_limping") == {1})
                load.wait_progress()
            assert not leaderships(node) and 'chronik_problems{code="cpu_limping"' in node.get("/metrics")[1]
            wait_until("node 1 to be well and lead", lambda: not limping(other, "cpu_limping") and leaderships(node))
        assert load.problems() == [] and cluster.surprises() == []


def test_each_node_limps_in_turn(tmp_path):
    with ProcessCluster(tmp_path, environment=FEW_COORDINATORS, faulty_disks=True) as cluster:
        nodes = list(cluster.nodes.values())
        with Load(cluster, size=2000) as load:
            for node, fault in zip(nodes, (HUNG, SLOW, HUNG), strict=True):
                limp(cluster, load, node, fault)
            wait_until("all nodes to be well and lead", lambda: not limping(nodes[0]) and all(map(leaderships, nodes)))
        print(f"{len(load.sent)} records, {len(load.committed)} in transactions; longest pause {load.longest_pause_s():.2f} s")
        assert load.problems() == [] and cluster.surprises() == []


def test_nodes_of_the_last_release_take_over(tmp_path):
    cluster = ProcessCluster(tmp_path, environment=FEW_COORDINATORS, faulty_disks=True)
    cluster.nodes[1].program = cluster.nodes[2].program = older_version(tmp_path / "older", "54cb00bf")
    with cluster:
        with Load(cluster) as load:
            limp(cluster, load, cluster.nodes[3], HUNG)
        assert load.problems() == [] and cluster.surprises() == []
