"""The ports of `dev`, and the registry that a command uses."""

import json
import socket

import pytest
from typer.testing import CliRunner

from chronik._kafka.client.settings.contexts import with_context
from cli.ctl.app import app
from cli.ctl.command import session_of
from cli.ctl.exits import CommandError
from cli.dev import DevOptions, NodePlan, make_plans, with_registry_ports


def test_dev_avoids_a_taken_port(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        assert with_registry_ports([NodePlan(1, 9092, port - 1, tmp_path)])[0].registry_port not in (0, port)


def test_dev_avoids_its_own_ports(tmp_path, monkeypatch):
    monkeypatch.setattr("cli.dev.check_port", lambda *_: None)
    assert [one.registry_port for one in with_registry_ports(make_plans(DevOptions(data_dir=tmp_path)))] == [8081, 8091, 8101]
    plans = with_registry_ports(make_plans(DevOptions(admin_port=9091, workers=2, data_dir=tmp_path)))
    ports = [port for one in plans for port in (*one.ports, one.registry_port)]
    assert len(set(ports)) == len(ports)


def test_records_and_schemas_belong_to_one_cluster(tmp_path, monkeypatch):
    (tmp_path / "contexts").write_text(json.dumps({"current": "far", "contexts": {"far": {"servers": "far:9092", "user": "ann"}}}))
    monkeypatch.setenv("CHRONIKCTL_CONFIG", str(tmp_path / "contexts"))
    assert with_context({"context": None, "servers": None, "registry": "far:8081"}, print)["servers"] == "far:9092"
    assert with_context({"context": None, "user": None, "registry": "other:8081"}, print) == {"registry": "other:8081"}
    monkeypatch.setattr("cli.ctl.finding.find_registry", lambda *_: None)
    with pytest.raises(CommandError, match="--registry"):
        session_of({"context": None, "servers": None, "registry": None}).registry()


def test_a_context_may_have_only_a_registry(tmp_path, monkeypatch):
    monkeypatch.setenv("CHRONIKCTL_CONFIG", str(tmp_path / "contexts"))
    assert CliRunner().invoke(app, ["context", "set", "far", "--registry", "far:8081"]).exit_code == 0
    assert with_context({"context": "far", "registry": None}, print) == {"registry": "far:8081"}
