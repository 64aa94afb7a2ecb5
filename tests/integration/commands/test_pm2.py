"""The recipe of docs/operations/pm2.md, as printed: PM2 runs node 1 of three."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from cli.exits import NEEDS_A_PERSON, Exit
from tests.integration.support.commands import ctl
from tests.support.processes import ROOT, ProcessCluster, wait_until

PAGE = (ROOT / "docs/operations/pm2.md").read_text()
RECIPE = re.search(r"```js\n(.*?)```", PAGE, re.DOTALL)[1]
COMMANDS = dict(re.findall(r"(?m)^\| (.*?) \| `(pm2 .*)` \|$", PAGE))
PM2 = shutil.which("pm2") or shutil.which(f"{sys.prefix}/pm2/node_modules/.bin/pm2")
NO_CALLS_HOME = {"PM2_DISCRETE_MODE": "true", "PM2_DISABLE_VERSION_CHECK": "true"}
ELECTION_TIMEOUT_MS = 4000
"""So long that a busy machine causes no election. A node that ends without a hand-over causes one at once."""

needs_pm2 = pytest.mark.skipif(PM2 is None, reason="needs pm2: npm install --prefix .venv/pm2 pm2")


class Pm2:
    """A daemon of its own, with its home in `folder`."""

    def __init__(self, folder):
        self.folder = folder
        path = os.pathsep.join([str(Path(sys.executable).parent), str(Path(PM2).parent), os.environ["PATH"]])
        self._variables = {"PATH": path, "HOME": str(folder), "PYTHONPATH": str(ROOT), **NO_CALLS_HOME}

    def run(self, command):
        done = subprocess.run(command.split(), cwd=self.folder, env=self._variables, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def state(self):
        (app,) = json.loads(self.run("pm2 jlist"))
        return {"pid": app["pid"], **{name: app["pm2_env"].get(name) for name in ("status", "restart_time", "exit_code")}}


@pytest.fixture
def pm2(tmp_path):
    (tmp_path / "ecosystem.config.js").write_text(RECIPE)
    made = Pm2(tmp_path)
    yield made
    made.run("pm2 kill")


def leaders(node):
    return {one["leader"] for one in json.loads(node.get("/admin/cluster/partitions")[1])}


def test_the_recipe_restarts_after_the_same_exit_codes_as_the_other_supervisors():
    assert json.loads(re.search(r"stop_exit_codes: (\[.*\])", RECIPE)[1]) == sorted(NEEDS_A_PERSON)


@needs_pm2
@pytest.mark.long
def test_pm2_starts_restarts_and_stops_a_node_of_a_cluster(pm2, tmp_path):
    cluster = ProcessCluster(tmp_path, 3, {"CHRONIK_CLUSTER_RAFT_ELECTION_TIMEOUT_MS": str(ELECTION_TIMEOUT_MS)})
    own, *others = cluster.nodes.values()
    (tmp_path / "chronik.toml").write_text(
        f'kafka_port = {own.kafka}\nadmin_port = {own.admin}\nkafka_host = "127.0.0.1"\nadmin_host = "127.0.0.1"\ndata_dir = "data"\n'
        f'[cluster]\nnode_id = 1\nnode_addr = "127.0.0.1:{own.raft}"\nseed_nodes = {own.seeds}\nraft.election_timeout_ms = {ELECTION_TIMEOUT_MS}\n'
    )

    def wait_for_the_node(other_than=0):
        wait_until("a process", lambda: pm2.state()["pid"] not in (0, other_than))
        wait_until("the node", lambda: own.get("/health/ready")[0] == 200)
        ctl(cluster, "wait-sync --timeout 60")
        return pm2.state()["pid"]

    try:
        for node in others:
            node.start()
        pm2.run(COMMANDS["start the node"])
        first = wait_for_the_node()
        ctl(cluster, "topic create orders --partitions 3 --replicas 3 --timeout 60")
        ctl(cluster, "produce orders", stdin="espresso\n")

        os.kill(first, signal.SIGKILL)
        second = wait_for_the_node(other_than=first)
        pm2.run(COMMANDS["restart it"])
        last = wait_for_the_node(other_than=second)

        assert own.get("/console/", seconds=60)[0] == 200  # starts a helper process
        processes = [psutil.Process(last), *psutil.Process(last).children(recursive=True)]
        if json.loads(own.get("/admin/cluster/leader")[1])["node_id"] != 1:
            ctl(cluster, "transfer-leadership --to 1")
        wait_until("node 1 to lead", lambda: json.loads(others[0].get("/admin/cluster/leader")[1])["node_id"] == 1)
        timeouts = [node.log.read_text().count("Election timeout reached") for node in others]
        pm2.run(COMMANDS["stop it"])
        wait_until("new leaders", lambda: leaders(others[0]) <= {2, 3})
        assert [node.log.read_text().count("Election timeout reached") for node in others] == timeouts
        assert (pm2.state()["status"], pm2.state()["exit_code"]) == ("stopped", Exit.OK)
        assert len(processes) > 1 and not psutil.wait_procs(processes, 30)[1]

        log = pm2.run(COMMANDS["read its log"])
        assert "Ready after" in log and "SIGINT received, stopping" in log
        assert (tmp_path / ".pm2/logs/chronik-error.log").read_text().count("Ready after") == 3
        assert ctl(cluster, "consume orders") == "espresso\n"
    finally:
        for node in others:
            node.kill()


@needs_pm2
@pytest.mark.long
def test_pm2_does_not_restart_a_node_with_a_wrong_configuration(pm2, tmp_path):
    (tmp_path / "chronik.toml").write_text("kafka_prot = 1")
    pm2.run(COMMANDS["start the node"])
    wait_until("the end", lambda: pm2.state()["exit_code"] == Exit.USAGE)
    assert (pm2.state()["status"], pm2.state()["restart_time"]) == ("stopped", 0)
    assert "kafka_port" in pm2.run(COMMANDS["read its log"])
