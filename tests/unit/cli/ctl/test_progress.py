"""Progress of tasks without a terminal."""

from __future__ import annotations

import json

import pytest
from typer.testing import CliRunner

from broker.node.parts.local_tasks import TaskState
from cli.ctl.app import app
from tests.unit.cli.ctl.support import Node


def test_progress_is_json_lines_on_standard_error(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cli.progress.LINE_EVERY_S", 0)
    monkeypatch.setattr("cli.ctl.task.POLL_S", 0)
    steps = enumerate(("running", "running", "done"))
    node.responses["/admin/tasks/7"] = [(200, TaskState("7", "rebalance", "partitions", 0, 0, state, done, 2).shown(0)) for done, state in steps]
    result = CliRunner().invoke(app, ["task", "wait", "7", "--admin", node.address, "--format", "json"])
    assert [json.loads(line)["progress"]["done"] for line in result.stderr.splitlines()] == [0, 1]
    assert json.loads(result.stdout)["state"] == "done"
