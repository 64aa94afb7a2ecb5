"""Contexts: which cluster a command reaches, and who gets the token."""

from __future__ import annotations

from pathlib import Path

from typer.testing import CliRunner

from cli.ctl.app import app
from cli.ctl.exits import Exit
from tests.unit.cli.ctl.support import Node


def ctl(line: str, **environment: str) -> tuple[int, str]:
    result = CliRunner().invoke(app, line.split(), env=environment)
    return result.exit_code, result.stdout + result.stderr


def test_the_token_goes_only_to_the_cluster_of_the_context(node: Node, contexts_file: Path) -> None:
    node.responses["/admin/log-level"] = [(200, {})]
    for line in (
        f"context set prod --admin {node.address} --token secret",
        "set-log-level info --context prod",
        "context use prod",
        "set-log-level info",
        f"set-log-level info --admin {node.address}",
    ):
        assert ctl(line)[0] == 0, line
    assert [token for _, token, _ in node.requests] == ["Bearer secret", "Bearer secret", None]
    assert contexts_file.stat().st_mode & 0o077 == 0 and "secret" not in ctl("context list --format json")[1]


def test_a_wrong_context_never_means_the_local_cluster(contexts_file: Path) -> None:
    assert ctl("term --context prod")[0] == Exit.NOT_FOUND
    ctl("context set prod --admin node1:8080")
    code, text = ctl("topic list --context prod")
    assert code == Exit.USAGE and "context set prod --bootstrap-server" in text
    contexts_file.write_text("[")
    assert ctl("term")[0] == Exit.USAGE


def test_a_forgotten_variable_does_not_send_command_and_token_to_another_cluster(node: Node, contexts_file: Path) -> None:
    node.responses["/admin/log-level"] = [(200, {})]
    ctl("context set prod --admin node1:8080 --token secret")
    assert ctl("set-log-level info --context prod", CHRONIKCTL_ADMIN=node.address)[0] == Exit.USAGE
    assert ctl(f"set-log-level info --admin {node.address}", CHRONIKCTL_CONTEXT="prod")[0] == Exit.USAGE
    assert not node.requests
    ctl(f"context set prod --admin node1:8080,{node.address}")
    assert ctl(f"set-log-level info --context prod --admin {node.address}")[0] == Exit.OK
