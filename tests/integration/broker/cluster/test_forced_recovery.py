"""Two of three real nodes are lost for good, and the cluster continues with the third one."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

import chronik
from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.nodes import exit_of, partition
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT, NodeProcess, ProcessCluster, wait_until
from tools.harness.ports import free_ports

pytestmark = pytest.mark.slow


def force(node: NodeProcess, *flags: str) -> subprocess.CompletedProcess[str]:
    members = json.dumps({"voters": [node.node], "learners": []})
    command = [*chronik.program(), "admin", "force-membership", "--node-id", str(node.node), "--members", members, *flags]
    data = ["--data-dir", str(node.directory / "data")]
    return subprocess.run([*command, *data], cwd=ROOT, capture_output=True, text=True, timeout=60, check=False, stdin=subprocess.DEVNULL)


def test_a_cluster_continues_with_one_of_three_nodes(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        survivor, second, third = cluster.nodes.values()
        make_topic(cluster, "kept")
        make_topic(cluster, "strict", settings={"min.insync.replicas": "2"})
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic("gone", 1, replica_assignment=[[2, 3]])])["gone"].result(WAIT_S)
        values = [b"%d" % number for number in range(200)]
        produce(producer_of(cluster), "kept", values)
        wait_until("all replicas to be in sync", lambda: partition(survivor, "kept")["isr"] == [1, 2, 3])

        refused = force(survivor, "--dry-run")
        assert refused.returncode == 4 and "in use by another process" in refused.stderr
        second.kill()
        third.kill()
        shutil.move(second.directory / "data", tmp_path / "old-data")
        shutil.rmtree(third.directory / "data")
        survivor.terminate()

        shown = force(survivor, "--dry-run")
        assert (shown.returncode, shown.stderr) == (0, "")
        assert "LOST, because node 1 has no usable replica: gone-0" in shown.stdout
        assert "add --yes" in force(survivor).stderr
        done = force(survivor, "--yes")
        assert (done.returncode, done.stderr) == (0, "")

        survivor.start()
        survivor.wait_ready()
        assert consume(cluster, "kept", 200) == values
        produce(producer_of(cluster), "kept", [b"later"])
        with pytest.raises(AssertionError, match="NOT_ENOUGH_REPLICAS"):
            produce(producer_of(cluster, **{"enable.idempotence": False, "retries": 0}), "strict", [b"on one disk"])
        assert "partitions are lost" in survivor.get("/health")[1]

        second.start()
        del cluster.nodes[third.node]  # replaced by a node with a new id
        kafka, raft, admin_port = free_ports(3)
        seeds = json.dumps([f"1@127.0.0.1:{survivor.raft}"])
        fourth = cluster.nodes[4] = NodeProcess(4, tmp_path / "node-4", (kafka, raft, admin_port), seeds, third.environment)
        fourth.start()
        cluster.wait_ready()
        wait_until("node 2 to have a replica again", lambda: partition(survivor, "kept")["isr"] == [1, 2])
        wait_until("the advice", lambda: "start the removed node 3 with an empty" in survivor.get("/health")[1])
        wait_until("a plan", lambda: survivor.post("/admin/cluster/rebalance", dry_run=True)[1]["moves"])
        assert survivor.post("/admin/cluster/rebalance")[0] == 202
        wait_until("three replicas", lambda: partition(survivor, "kept")["isr"] == [1, 2, 4])
        survivor.kill()
        cluster.wait_leader("kept")
        assert consume(cluster, "kept", 201) == [*values, b"later"]
        survivor.start()
        cluster.wait_ready()
        assert "force-membership removed: gone-0" in fourth.get("/health")[1]  # also from a snapshot or a copied log
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.delete_topics(["gone"])["gone"].result(WAIT_S)
        wait_until("a healthy cluster", lambda: json.loads(survivor.get("/health")[1])["status"] == "healthy")

        second.kill()
        shutil.rmtree(second.directory / "data")
        shutil.move(tmp_path / "old-data", second.directory / "data")
        second.start()
        assert "was recovered without node 2" in exit_of(second)
        assert cluster.surprises() == []
