"""What would fail at the next start is reported while the node runs, and `add-voter` waits for a node that starts late."""

import json
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.support.commands import administer, ctl
from tests.integration.support.machine import Machine, running
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow


def obstacles(node):
    return [one["reason"] for one in json.loads(node.get("/health")[1]).get("problems", ()) if one["code"] == "restart_would_fail"]


def test_a_broken_configuration_and_a_lost_file_are_reported_until_they_are_mended(tmp_path):
    cluster, file = ProcessCluster(tmp_path, 1), tmp_path / "chronik.toml"
    node = cluster.nodes[1]
    file.write_text("")
    node.flags = ["--config", str(file)]
    with cluster, socket.create_server(("127.0.0.1", 0)) as taken:
        file.write_text(f"schema_registry_port = {taken.getsockname()[1]}\n")
        copies = {path: path.read_bytes() for path in (node.directory / "data").glob("node.json*")}
        for path in copies:
            path.unlink()
        wait_until("both reports", lambda: len(obstacles(node)) == 2)
        assert "node.json" in obstacles(node)[1] and "would not start again: Port" in node.log.read_text()
        ctl(cluster, "health", code=1)
        file.write_text("")
        for path, content in copies.items():
            path.write_bytes(content)
        wait_until("their end", lambda: not obstacles(node))


def test_a_rolling_restart_waits_while_a_node_would_not_come_back(tmp_path):
    cluster, file = ProcessCluster(tmp_path), tmp_path / "chronik.toml"
    node = cluster.nodes[2]
    file.write_text("")
    node.flags = ["--config", str(file)]
    with cluster:
        file.write_text("low_memory_mod = true\n")
        wait_until("the task", lambda: administer(cluster, "rolling-restart", "2", "--no-wait").returncode == 0)
        wait_until("the reason", lambda: "waiting: node 2 would not start again" in ctl(cluster, "task list --format json"))
        assert node.running and "starting again" not in node.log.read_text()
        file.write_text("low_memory_mode = true\n")
        wait_until("its end", lambda: json.loads(cluster.nodes[1].get("/admin/tasks")[1])[0]["state"] == "done")
        assert "starting again" in node.log.read_text()


def test_the_configuration_file_of_a_supervisor_is_watched_too(tmp_path):
    file = tmp_path / "chronik.toml"
    file.write_text("")
    with running(Machine(tmp_path, 2, CHRONIK_CONFIG=str(file))) as machine:

        def is_reported():
            return "restart_would_fail" in machine.get("/health", port=machine.kafka + 2)[1]

        assert not is_reported()
        file.write_text("[workers]\nmemory_reservation = '1000GiB'\n")
        wait_until("the report", is_reported)
        assert "would not start again: Insufficient memory" in machine.log.read_text()
        file.write_text("")
        wait_until("its end", lambda: not is_reported())


def test_add_voter_waits_for_a_node_that_starts_later(tmp_path):
    cluster = ProcessCluster(tmp_path, 2)
    first, late = cluster.nodes.values()
    first.seeds = late.seeds = json.dumps([f"1@{first.host}:{first.raft}"])
    del cluster.nodes[2]
    flags = ["add-voter", "--node-id=2", f"--address={late.host}:{late.raft}"]
    with cluster, ThreadPoolExecutor(1) as thread:
        adding = thread.submit(administer, cluster, *flags)
        assert "has not joined the cluster" in ctl(cluster, " ".join([*flags, "--timeout=3"]), code=1)
        assert not adding.done()
        cluster.nodes[2] = late
        late.start()
        assert (adding.result().returncode, adding.result().stdout) == (0, "node 2 is a voter\n")
