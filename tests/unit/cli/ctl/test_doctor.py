"""Findings of `chronik doctor`, each with its remedy."""

from __future__ import annotations

import json
import os
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from cli.ctl import machine
from cli.ctl.exits import Exit
from cli.ctl.findings import OK, PROBLEM, WARNING
from tests.unit.cli.ctl.support import MEMBERS, Node, run
from tools.harness.ports import free_ports

INFO = {"node_id": 1, "version": "1", "hot_modules": "interpreted", "pid": 0, "paths": {"data": "/nowhere"}, "stage": "ready"}


def findings(node: Node, *arguments: str) -> dict[str, Any]:
    """Problems and warnings by check."""
    code, text = run(node, "doctor", "--format", "json", *arguments)
    found = json.loads(text)
    assert code == (Exit.FAILED if found["problems"] else Exit.OK)
    return {one["check"]: one for one in found["findings"] if one["level"] != OK}


def test_what_only_a_running_cluster_knows(node: Node) -> None:
    address = node.address
    members = [
        {**MEMBERS[0], "addr": address, "admin_port": int(address.rpartition(":")[2]), "version": "1"},
        {**MEMBERS[1], "addr": "no-such-host.invalid:9093", "advertised_host": "localhost", "version": "2"},
    ]
    node.responses["/admin/cluster/members"] = [(200, members)]
    node.responses["/admin/node/info"] = [(200, INFO)]
    node.responses["/metrics"] = [
        (200, 'chronik_wal_fsync_latency_seconds_bucket{le="2.0"} 5\nchronik_wal_fsync_latency_seconds_bucket{le="+Inf"} 5\n')
    ]
    found = findings(node)
    assert "/etc/hosts" in found["names"]["remedy"] and "no-such-host.invalid" in found["names"]["text"]
    assert "advertised_host" in found["advertised"]["remedy"] and found["advertised"]["level"] == PROBLEM
    assert "2.0s" in found["disk speed"]["text"] and "different versions" in found["versions"]["text"]
    assert "another machine" in found["machine"]["text"]


def test_a_node_that_does_not_run(tmp_path: Path) -> None:
    kafka, raft, admin, seed = free_ports(4)
    config = tmp_path / "chronik.toml"
    config.write_text(
        f'kafka_port = {kafka}\nadmin_port = {admin}\ndata_dir = "{tmp_path}"\n'
        f'[cluster]\nnode_id = 1\nnode_addr = "127.0.0.1:{raft}"\nseed_nodes = ["1@127.0.0.1:{raft}", "2@127.0.0.1:{seed}"]\n'
    )
    stopped = Node()
    stopped.server.server_close()
    with socket.create_server(("0.0.0.0", kafka)):
        found = findings(stopped, "--config", str(config))
        assert "journalctl" in found["node"]["remedy"] and str(seed) in found["ports"]["text"]
    config.write_text("kafka_prot = 1")
    assert "kafka_port" in findings(stopped, "--config", str(config))["configuration"]["text"]


@pytest.mark.parametrize(("kind", "free", "level"), [("ext4", 0.5, OK), ("ext4", 0.05, WARNING), ("nfs4", 0.5, WARNING), ("tmpfs", 0.5, PROBLEM)])
def test_file_systems(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, kind: str, free: float, level: str) -> None:
    monkeypatch.setattr(machine, "file_system", lambda path: kind)
    monkeypatch.setattr(machine.shutil, "disk_usage", lambda path: SimpleNamespace(total=1000, free=1000 * free))
    found = machine.check_data_directory(str(tmp_path / "not" / "there"))
    assert found.level == level and bool(found.remedy) == (level != OK)


def test_limits_of_a_process() -> None:
    found = machine.check_open_files(os.getpid())
    assert found.check == "limits" and "files and connections" in found.text
    assert "not visible" in machine.check_open_files(2**22 + 1).text


def test_a_node_that_is_down_is_one_finding(node: Node) -> None:
    raft, kafka, admin = free_ports(3)
    down = {**MEMBERS[1], "addr": f"127.0.0.1:{raft}", "kafka_port": kafka, "admin_port": admin}
    node.responses |= {"/admin/cluster/members": [(200, [{**MEMBERS[0], "addr": node.address}, down])], "/admin/node/info": [(200, INFO)]}
    node.responses["/metrics"] = [(200, 'chronik_wal_fsync_latency_seconds_bucket{le="+Inf"} 0\n')]
    _, text = run(node, "doctor")
    assert text.count("PROBLEM") == 1 and f"{raft} (Raft) cannot be reached: Connection refused; nor can its other ports" in text
