"""One node is restored from an older copy of its data directory, with the same addresses."""

from __future__ import annotations

import json
import re
import shutil
import signal
from itertools import pairwise
from pathlib import Path

import pytest

from broker.node.older_copy import ACCEPT_FILE
from broker.node.witness import PeersFile
from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.nodes import exit_of
from tests.support.processes import PEER_WAIT, NodeProcess, ProcessCluster, wait_until
from wal.filesystem import RealFileSystem

PATIENT = {PEER_WAIT: "3600000"}
"""A node that waits for an absent one does not become ready within a test."""


def copy_of(node: NodeProcess, target: Path) -> Path:
    """Take a snapshot of a running node's disk."""
    node.send(signal.SIGSTOP)
    shutil.copytree(node.directory / "data", target)
    node.send(signal.SIGCONT)
    return target


def put_back(node: NodeProcess, copy: Path) -> None:
    shutil.rmtree(node.directory / "data")
    copy.rename(node.directory / "data")


def stored_flush(witness: NodeProcess, node: NodeProcess) -> int:
    return PeersFile(RealFileSystem(), str(witness.directory / "data")).load().sightings[node.node].flushed_number


def write_until_stored(cluster: ProcessCluster, witness: NodeProcess, node: NodeProcess) -> int:
    """Write records until the witness has stored that the node has flushed since now. Returns their number."""
    producer, count, changes, last = producer_of(cluster), 0, 0, 0

    def has_changed_thrice() -> bool:
        """The first two numbers may be from before."""
        nonlocal count, changes, last
        produce(producer, "orders", [b"espresso"])
        count += 1
        stored = stored_flush(witness, node)
        changes += stored != last
        last = stored
        return changes >= 3

    wait_until("the witness to store later flushes", has_changed_thrice)
    return count


@pytest.mark.slow
@pytest.mark.parametrize(
    ("restarted", "seeds", "reason"),
    [(False, True, "knows of later writes"), (True, True, "knows of a later start"), (True, False, "knows of a later start")],
)
def test_an_older_copy_is_refused_and_the_newest_directory_still_starts(tmp_path: Path, restarted: bool, seeds: bool, reason: str) -> None:
    with ProcessCluster(tmp_path) as cluster:
        node = cluster.nodes[3]
        data = node.directory / "data"
        make_topic(cluster, "orders")
        copy_of(node, tmp_path / "older")
        if restarted:
            node.terminate()
            node.start()
            node.wait_ready()
        producer = producer_of(cluster)
        for _ in range(20):
            produce(producer, "orders", [b"espresso"])
        task = node.post("/admin/snapshot")[1]["task"]
        wait_until("its next report", lambda: all(other.get(f"/admin/tasks/{task}")[0] == 200 for other in cluster.nodes.values()))
        node.kill()
        data.rename(tmp_path / "newest")
        (tmp_path / "older").rename(data)
        node.start(CHRONIK_SEED_NODES=node.seeds if seeds else "[]")
        assert reason in exit_of(node)
        refusals = node.log.read_text().count(reason)
        node.start()
        assert exit_of(node).count(reason) > refusals

        shutil.rmtree(data)
        (tmp_path / "newest").rename(data)
        node.start()
        node.wait_ready()
        assert cluster.surprises() == []


@pytest.mark.slow
def test_a_node_without_seeds_skips_no_terms_while_other_nodes_remember_it(tmp_path: Path) -> None:
    """The first of several workers has no seeds."""
    with ProcessCluster(tmp_path) as cluster:
        node = cluster.nodes[1]
        task = node.post("/admin/snapshot")[1]["task"]
        wait_until("its next report", lambda: all(other.get(f"/admin/tasks/{task}")[0] == 200 for other in cluster.nodes.values()))
        node.terminate()
        node.start(CHRONIK_SEED_NODES="[]")
        node.wait_ready()

        def leads() -> bool:
            node.post("/admin/cluster/transfer-leader", target_node_id=1)
            return bool(json.loads(node.get("/health")[1])["is_leader"])

        wait_until("its election", leads)
        terms = sorted({int(term) for one in cluster.nodes.values() for term in re.findall(r"Became leader for term (\d+)", one.log.read_text())})
        assert max(later - earlier for earlier, later in pairwise(terms)) < 15


@pytest.mark.slow
def test_an_older_copy_waits_for_the_only_node_that_knows_and_is_refused(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, environment=PATIENT) as cluster:
        complete, older, behind = cluster.nodes.values()
        make_topic(cluster, "orders")
        behind.terminate()
        snapshot = copy_of(older, tmp_path / "snapshot")
        count = write_until_stored(cluster, complete, older)
        cluster.stop()
        put_back(older, snapshot)
        older.start()
        behind.start()
        reason = "waits for node 1, which may know that its data directory is an older copy; it starts without an answer in"
        wait_until("health to say why", lambda: reason in older.get("/health")[1])
        assert older.get("/health/ready")[0] == 503

        complete.start()
        assert "node 1 knows of later writes" in exit_of(older)
        complete.wait_ready()
        behind.wait_ready()
        assert len(consume(cluster, "orders", count)) == count
        assert cluster.surprises() == []


@pytest.mark.slow
def test_a_restart_beside_a_dead_node_does_not_wait(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, environment=PATIENT) as cluster:
        dead, first, second = cluster.nodes.values()
        make_topic(cluster, "orders")
        dead.kill()
        wait_until("its loss to be noticed", lambda: "has not responded since" in second.get("/health")[1])
        for node, end in ((first, first.terminate), (second, second.kill)):
            produce(producer_of(cluster), "orders", [b"espresso"])
            end()
            node.start()
            node.wait_ready()


@pytest.mark.slow
def test_snapshots_of_all_disks_at_different_moments_start_when_they_are_accepted(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, environment=PATIENT) as cluster:
        first, second, last = cluster.nodes.values()
        make_topic(cluster, "orders")
        produce(producer_of(cluster), "orders", [b"before"])
        snapshots = {node: copy_of(node, tmp_path / f"snapshot-{node.node}") for node in (first, second)}
        write_until_stored(cluster, last, first)
        write_until_stored(cluster, last, second)
        cluster.stop()
        for node, snapshot in snapshots.items():
            put_back(node, snapshot)
        for node in cluster.nodes.values():
            node.start()
        for node in snapshots:
            accept_file = node.directory / "data" / ACCEPT_FILE
            assert f"create the empty file {accept_file} and start it again" in exit_of(node)
            accept_file.touch()
            node.start()
        cluster.wait_ready()
        assert consume(cluster, "orders", 1)[0] == b"before"
