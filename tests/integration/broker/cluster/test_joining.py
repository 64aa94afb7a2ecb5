"""Real nodes that join and rejoin their cluster: with wrong seeds, after all addresses have changed, after lost and copied disks."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from broker.metadata.operations.operations import UnregisterBroker
from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.nodes import exit_of, leader_of_metadata, partition, submit
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT, NodeProcess, ProcessCluster, wait_until
from tools.harness.ports import free_ports

pytestmark = pytest.mark.slow


def test_a_node_that_was_stopped_before_it_had_joined_starts_with_corrected_seeds(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, nodes=2)
    first, second = cluster.nodes.values()
    right, (closed,) = second.seeds, free_ports(1)
    second.seeds = json.dumps([f"1@127.0.0.1:{closed}", f"2@127.0.0.1:{second.raft}"])
    try:
        second.start()
        wait_until("the node to wait for its seed", lambda: "Seed node 1@" in second.log.read_text())
        second.kill()
        second.seeds = right
        first.start()
        second.start()
        cluster.wait_ready()
        assert cluster.surprises() == []
    finally:
        cluster.stop()


def test_a_cluster_whose_addresses_have_all_changed_forms_again(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        make_topic(cluster, "kept")
        produce(producer_of(cluster), "kept", [b"%d" % number for number in range(100)])
        for node in cluster.nodes.values():
            node.terminate()
        ports = free_ports(9)
        for position, node in enumerate(cluster.nodes.values()):
            node.kafka, node.raft, node.admin = ports[3 * position : 3 * position + 3]
        # Node 3 is no longer a seed, so it has to send its new address to the others.
        for node in cluster.nodes.values():
            node.seeds = json.dumps([f"{number}@127.0.0.1:{cluster.nodes[number].raft}" for number in (1, 2)])
            node.start()
        cluster.wait_ready()
        assert consume(cluster, "kept", 100) == [b"%d" % number for number in range(100)]
        produce(producer_of(cluster), "kept", [b"more"])
        assert cluster.surprises() == []


def test_node_ids_may_begin_at_zero(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, first_id=0) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic("first", 3, replica_assignment=[[0, 1, 2], [1, 2, 0], [2, 0, 1]])])["first"].result(WAIT_S)

        def leaders() -> list[int]:
            return [found.leader for _, found in sorted(admin.list_topics("first", 10).topics["first"].partitions.items())]

        wait_until("each partition's first replica to lead", lambda: leaders() == [0, 1, 2])
        for number in range(3):
            produce(producer_of(cluster), "first", [b"%d" % number], number)
        cluster.nodes[0].kill()
        wait_until("another node to lead for node 0", lambda: leaders()[0] in (1, 2))
        cluster.nodes[0].start()
        cluster.wait_ready()
        wait_until("node 0 to have its partition back", lambda: leaders() == [0, 1, 2])
        assert [consume(cluster, "first", 1, number) for number in range(3)] == [[b"0"], [b"1"], [b"2"]]
        assert cluster.surprises() == []


def test_one_of_two_nodes_loses_its_disk(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, nodes=2) as cluster:
        survivor, lost = cluster.nodes[1], cluster.nodes[2]
        make_topic(cluster, "kept", replicas=2)
        values = [b"%d" % number for number in range(100)]
        produce(producer_of(cluster), "kept", values)
        lost.kill()
        shutil.move(lost.directory / "data", lost.directory / "old-data")
        survivor.terminate()

        command = [sys.executable, "-m", "cli.main", "remove-lost-node", str(lost.node), "--data-dir", str(survivor.directory / "data")]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        assert "__meta-0: continues with node 1 alone" in done.stdout
        assert "kept-0: continues with node 1 alone" in done.stdout

        survivor.start()
        survivor.wait_ready()
        lost.start()  # with an empty directory
        cluster.wait_ready()
        wait_until("the new replica to be in sync", lambda: partition(survivor, "kept")["isr"] == [1, 2])
        assert consume(cluster, "kept", 100) == values
        lost.kill()
        shutil.rmtree(lost.directory / "data")
        shutil.move(lost.directory / "old-data", lost.directory / "data")
        lost.start()  # start the node with its old disk
        wait_until("the node to end", lambda: not lost.running)
        assert "is registered with data directory" in lost.log.read_text()
        assert cluster.surprises() == []


def make_lonely_topic(cluster: ProcessCluster, node: NodeProcess) -> None:
    """Create a topic whose only replica is on `node`, so that the node could acknowledge records alone."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic("lonely", 1, replica_assignment=[[node.node]])])["lonely"].result(WAIT_S)
    wait_until("its leader", lambda: cluster.partition_leader("lonely") == node.node)


def test_a_broker_that_was_removed_while_it_was_frozen_stops(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        frozen = cluster.nodes[next(n for n in cluster.nodes if n != leader_of_metadata(cluster.nodes[1]))]
        others = [node for node in cluster.nodes.values() if node is not frozen]
        make_lonely_topic(cluster, frozen)
        frozen.send(signal.SIGSTOP)
        controller = cluster.nodes[leader_of_metadata(others[0])]
        wait_until("the controller to remove the broker", lambda: submit(controller, UnregisterBroker(frozen.node)).result.error == 0)
        frozen.send(signal.SIGCONT)
        assert "was removed from the cluster" in exit_of(frozen)
        assert cluster.surprises() == []


@pytest.mark.parametrize("leads", [True, False])
def test_a_process_stops_when_a_copy_of_its_directory_is_started_elsewhere(tmp_path: Path, leads: bool) -> None:
    with ProcessCluster(tmp_path) as cluster:
        leader = leader_of_metadata(cluster.nodes[1])
        first = cluster.nodes[next(n for n in cluster.nodes if (n == leader) == leads)]
        make_lonely_topic(cluster, first)
        kafka, raft, admin = free_ports(3)
        copy = NodeProcess(first.node, tmp_path / "copy", (kafka, raft, admin), first.seeds, first.environment)
        first.send(signal.SIGSTOP)  # copy the files while the node is paused
        shutil.copytree(first.directory / "data", copy.directory / "data")
        try:
            copy.start(CHRONIK_ADVERTISED_NODE_ADDR=f"127.0.0.1:{raft}")
            wait_until("the copy to take part", lambda: "lonely-0: Became leader" in copy.log.read_text())
            first.send(signal.SIGCONT)  # not sooner: after further writes the copy would be refused
            copy.wait_ready()
            assert "was started later with this data directory" in exit_of(first)
            first.start()
            assert "this data directory is out of date" in exit_of(first)
            assert copy.running
            assert cluster.surprises() == []
        finally:
            copy.kill()
