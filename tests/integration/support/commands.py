"""Runs `kraft-ctl` against a cluster of a test."""

from __future__ import annotations

import os
import subprocess

from typer.testing import CliRunner

from chronik.testing import Cluster
from cli.ctl.app import app
from tests.support import forks
from tests.support.processes import ProcessCluster

PASSWORD = "correct horse, battery=staple"
SECRET = "a very secret word"
"""No command may print it."""


def addresses(cluster: ProcessCluster | Cluster | None) -> dict[str, str]:
    """The variables that lead `kraft-ctl` to all nodes of a cluster, and away from the contexts of the developer."""
    found = {"CHRONIKCTL_CONFIG": os.environ.get("CHRONIKCTL_CONFIG", os.devnull)}
    if isinstance(cluster, Cluster):
        found["CHRONIKCTL_BOOTSTRAP_SERVERS"] = cluster.bootstrap_servers
    elif cluster is not None:
        found["CHRONIKCTL_BOOTSTRAP_SERVERS"] = cluster.bootstrap
        found["CHRONIKCTL_ADMIN"] = ",".join(f"{node.host}:{node.admin}" for node in cluster.nodes.values())
    return found


def _variables(short: dict[str, object]) -> dict[str, str]:
    return {f"CHRONIKCTL_{name.upper()}": str(value) for name, value in short.items()}


def ctl(cluster: ProcessCluster | Cluster, line: str, stdin: str | None = None, code: int = 0, **variables: object) -> str:
    """Run a command in this process, check its exit code, and return all its output. `variables`: without the prefix `CHRONIKCTL_`."""
    done = CliRunner().invoke(app, line, input=stdin, env=addresses(cluster) | _variables(variables), catch_exceptions=False)
    assert done.exit_code == code and SECRET not in done.output, done.output
    return done.output


def kraft_ctl(cluster: ProcessCluster | Cluster | None, *arguments: str, text: str = "", **environment: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a process without a terminal. `text`: its standard input."""
    variables = forks.environment() | addresses(cluster) | environment
    return subprocess.run([*forks.command("kraft-ctl"), *arguments], input=text, capture_output=True, text=True, check=False, env=variables)


def administer(cluster: ProcessCluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    """`kraft_ctl` for commands that wait for elections, moves or restarts."""
    return kraft_ctl(cluster, *arguments, "--timeout", "120")


def transcript(line: str, stdin: str = "", **variables: object) -> str:
    """The output of a command, after its exit code if it fails. `variables`: addresses and login, without the prefix `CHRONIKCTL_`."""
    done = kraft_ctl(None, *line.split(), "--timeout", "60", text=stdin, **_variables(variables))
    output = done.stderr + done.stdout
    return f"exit {done.returncode}: {output}" if done.returncode else output
