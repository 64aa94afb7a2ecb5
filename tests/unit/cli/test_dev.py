"""`dev`: starts, watches, reports and stops processes of a fake node."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import tomllib
from dataclasses import replace

import pytest

from cli import dev as dev_module
from cli.config import ConfigError, load, node_config
from cli.dev import DevCluster, DevOptions, make_plans, node_environment, write_config
from cli.exits import Exit, StartError, describe_exit
from tests.support.conditions import until
from tools.harness.ports import free_base

# Reports that it is ready, then waits for a signal. "stubborn" ignores SIGTERM, "failing" exits before it is ready.
STAND_IN = """
import os, signal, sys, time
mode = sys.argv[1]
if mode == "failing":
    print("[ERROR] Port 9092 already in use by pid 1 (init)", file=sys.stderr)
    sys.exit(3)
if mode == "stubborn":
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
else:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
if mode != "silent":
    os.write(int(os.environ["CHRONIK_READY_FD"]), b"ready\\n")
    os.close(int(os.environ["CHRONIK_READY_FD"]))
while True:
    signal.pause()
"""


def command(modes):
    return lambda plan: [sys.executable, "-S", "-c", STAND_IN, modes.get(plan.node_id, "good")]


@pytest.fixture
def options(tmp_path):
    base = free_base([10 * node + offset for node in range(3) for offset in (0, 1, 5)])
    return DevOptions(3, base, base + 5, tmp_path / "dev", "json")


class Printed:
    """Collects the printed text, so that several waits can search it."""

    def __init__(self, capsys):
        self._capsys = capsys
        self._out = self._err = ""

    def _take(self):
        captured = self._capsys.readouterr()
        self._out += captured.out
        self._err += captured.err

    @property
    def out(self):
        self._take()
        return self._out

    @property
    def err(self):
        self._take()
        return self._err


async def test_dev_prints_readiness_reports_a_crash_and_stops(options, capsys):
    printed = Printed(capsys)
    cluster = DevCluster(options, command({}))
    running = asyncio.ensure_future(cluster.run())
    await until(lambda: printed.out.endswith("\n"))
    result = json.loads(printed.out)
    port = options.kafka_port
    assert result["bootstrap_servers"] == f"127.0.0.1:{port},127.0.0.1:{port + 10},127.0.0.1:{port + 20}"
    assert result["nodes"][1].pop("rest_proxy").startswith("http://127.0.0.1:")
    assert result["nodes"][1].pop("schema_registry").startswith("http://127.0.0.1:")
    assert result["nodes"][1] == {
        "node_id": 2,
        "pid": cluster.nodes[1].pid,
        "kafka": f"127.0.0.1:{port + 10}",
        "raft": f"127.0.0.1:{port + 11}",
        "admin": f"127.0.0.1:{port + 15}",
    }
    os.kill(cluster.nodes[1].pid, signal.SIGKILL)
    await until(lambda: "stays down" in printed.err)
    assert f"node 2 (pid {cluster.nodes[1].pid}) died: killed by SIGKILL" in printed.err
    assert "node-2/node.log" in printed.err
    assert "start --config" in printed.err
    assert not cluster.nodes[1].running
    assert cluster.nodes[0].running
    os.kill(os.getpid(), signal.SIGTERM)  # as Ctrl-C or a service manager would
    assert await running == Exit.OK
    assert not any(node.running for node in cluster.nodes)
    assert "node 1" not in printed.err


async def test_the_banner_lists_the_nodes(options, capsys):
    cluster = DevCluster(replace(options, output_format="text"), command({}))
    running = asyncio.ensure_future(cluster.run())
    printed = Printed(capsys)
    await until(lambda: "consume:" in printed.out)
    assert "3 nodes ready after" in printed.out
    cluster.stop()
    assert await running == Exit.OK


async def test_dev_exits_when_all_nodes_are_down(options, capsys):
    printed = Printed(capsys)
    cluster = DevCluster(options, command({}))
    running = asyncio.ensure_future(cluster.run())
    await until(lambda: printed.out)
    for node in cluster.nodes:
        os.kill(node.pid, signal.SIGKILL)
    assert await running == Exit.UNEXPECTED
    assert "all nodes are down" in printed.err


async def test_restart_restarts_a_crashed_node(options, capsys, monkeypatch):
    monkeypatch.setattr(dev_module, "RESTART_SECONDS", 0.01)
    printed = Printed(capsys)
    cluster = DevCluster(replace(options, restart=True), command({}))
    running = asyncio.ensure_future(cluster.run())
    await until(lambda: printed.out)
    dead = cluster.nodes[2].pid
    os.kill(dead, signal.SIGKILL)
    await until(lambda: "restarted (pid" in printed.err)
    assert f"node 3 (pid {dead}) died" in printed.err
    assert cluster.nodes[2].pid != dead
    await cluster.nodes[2].ready.wait()
    cluster.stop()
    assert await running == Exit.OK


async def test_a_failed_start_is_reported_and_stops_the_other_nodes(options, capsys):
    cluster = DevCluster(options, command({2: "failing", 1: "silent", 3: "silent"}))
    assert await cluster.run() == Exit.PORT_IN_USE
    error = capsys.readouterr().err
    assert "node 2 stopped before it was ready (exit code 3, port in use): [ERROR] Port 9092 already in use by pid 1 (init)" in error
    assert not any(node.running for node in cluster.nodes)


async def test_nodes_that_do_not_become_ready_are_reported(options, capsys):
    cluster = DevCluster(replace(options, ready_seconds=0.01), command({1: "silent", 2: "silent", 3: "silent"}))
    assert await cluster.run() == Exit.UNEXPECTED
    assert "node 1 is not ready after" in capsys.readouterr().err


async def test_a_second_signal_kills_a_hanging_node(options, capsys):
    printed = Printed(capsys)
    cluster = DevCluster(options, command({1: "stubborn"}))
    running = asyncio.ensure_future(cluster.run())
    await until(lambda: printed.out)
    cluster.stop()
    await until(lambda: not cluster.nodes[1].running and not cluster.nodes[2].running)
    assert cluster.nodes[0].running
    cluster.stop()
    assert await running == Exit.OK
    assert "did not stop in time" in printed.err


async def test_a_port_in_use_is_reported_before_any_node_starts(options):
    with socket.create_server(("127.0.0.1", options.kafka_port + 10)):
        cluster = DevCluster(options, command({}))
        with pytest.raises(StartError, match=f"Port {options.kafka_port + 10} already in use by pid {os.getpid()} "):
            await cluster.run()
    assert not options.data_dir.exists()


def test_the_written_configuration_is_complete(options):
    plans = make_plans(options)
    write_config(plans[1], plans, {"num.partitions": "6"})
    node = node_config(load({}, {}, plans[1].config_path))
    assert (node.node_id, node.kafka_port, node.raft_port, node.admin_port) == (
        2,
        options.kafka_port + 10,
        options.kafka_port + 11,
        options.admin_port + 10,
    )
    assert node.advertised_raft_address == f"127.0.0.1:{options.kafka_port + 11}"
    assert [seed.node_id for seed in node.seeds] == [1, 2, 3]
    assert node.data_dir == options.data_dir / "node-2" / "data"
    assert node.remote.url == f"file://{options.data_dir}/bucket"
    assert node.admin.sql == "local"
    assert node_config(load({}, node_environment({"CHRONIK_REMOTE_URL": "file:///other"}), plans[1].config_path)).remote.url == "file:///other"
    assert (node.kafka.get("default.replication.factor"), node.kafka["num.partitions"]) == (None, "6")
    write_config(plans[0], plans, {"default.replication.factor": "1"})
    assert tomllib.loads(plans[0].config_path.read_text())["kafka"]["default.replication.factor"] == "1"


def test_workers_have_ports_of_their_own(options):
    plans = make_plans(replace(options, nodes=2, workers=3))
    write_config(plans[1], plans, {})
    found = load({}, {}, plans[1].config_path)
    assert (found.text("workers.count"), found.number("workers.first_port")) == ("3", options.kafka_port + 109)
    assert found.number("workers.api_port") == options.kafka_port + 12


def test_invalid_node_counts_and_ports_are_refused(tmp_path):
    good = DevOptions(data_dir=tmp_path)
    for change, text in (
        ({"nodes": 0}, "from 1 to 9"),
        ({"workers": 0}, "from 1 to 16"),
        ({"admin_port": 9093}, "used twice"),
        ({"kafka_port": 65_530}, "ports up to"),
    ):
        with pytest.raises(ConfigError, match=text):
            make_plans(replace(good, **change))
    for number in (1, 2, 3):
        (tmp_path / f"node-{number}").mkdir()
    with pytest.raises(ConfigError, match="contains a cluster of 3 nodes; start it with --nodes 3"):
        make_plans(replace(good, nodes=1))


def test_the_environment_does_not_override_settings_of_single_nodes():
    env = {
        "CHRONIK_KAFKA_PORT": "1",
        "CHRONIK_NODE_ID": "1",
        "CHRONIK_CONFIG": "/x",
        "CHRONIK_WAL_PROFILE": "low",
        "CHRONIK_LOG": "debug",
        "HOME": "/",
    }
    assert node_environment(env) == {"CHRONIK_WAL_PROFILE": "low", "CHRONIK_LOG": "debug", "HOME": "/"}


def test_a_large_log_is_rotated(tmp_path, monkeypatch):
    monkeypatch.setattr(dev_module, "LOG_SIZE_MAX_BYTES", 4)
    path = tmp_path / "node.log"
    path.write_bytes(b"12345")
    with dev_module._open_log(path) as log:
        log.write(b"new")
    assert (path.read_bytes(), (tmp_path / "node.log.1").read_bytes()) == (b"new", b"12345")


def test_exit_codes_are_described():
    assert describe_exit(-9).startswith("killed by SIGKILL")
    assert describe_exit(143) == "killed by SIGTERM (exit code 143)"
    assert describe_exit(130) == "killed by SIGINT (exit code 130)" and "(exit code 137); possibly" in describe_exit(-9)
    assert describe_exit(1) == "exit code 1, unexpected error"
    assert describe_exit(4) == "exit code 4, data directory unusable"
    assert describe_exit(77) == "exit code 77"


async def test_ports_of_outgoing_connections_cause_a_warning(options, capsys, monkeypatch):
    port = options.kafka_port
    monkeypatch.setattr(dev_module, "outgoing_ports", lambda: (port + 20, port + 30))
    cluster = DevCluster(options, command({}))
    running = asyncio.ensure_future(cluster.run())
    printed = Printed(capsys)
    await until(lambda: printed.out.endswith("\n"))
    assert f"port {port + 20} is in the range of outgoing connections ({port + 20} to {port + 30})" in printed.err
    cluster.stop()
    await running


@pytest.mark.parametrize("has_other_files", [False, True])
async def test_git_sees_only_the_users_own_files(options, capsys, has_other_files):
    project = options.data_dir.parent
    subprocess.run(["git", "init", "--quiet", project], check=True)
    if has_other_files:
        options.data_dir.mkdir()
        (options.data_dir / "notes.txt").touch()
    cluster = DevCluster(options, command({}))
    running = asyncio.ensure_future(cluster.run())
    printed = Printed(capsys)
    await until(lambda: printed.out)
    cluster.stop()
    assert await running == Exit.OK
    seen = subprocess.check_output(["git", "ls-files", "--others", "--exclude-standard"], cwd=project, text=True).split()
    assert "dev/notes.txt" in seen if has_other_files else seen == []


def test_a_path_that_is_no_text_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="is not valid text"):
        make_plans(DevOptions(data_dir=tmp_path / os.fsdecode(b"caf\xe9")))
