"""Follows the README, the quick start and the page on clients. The test's own cluster replaces the step that installs and starts Chronik."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT, ProcessCluster, wait_until

SETTINGS = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
KILL = "kill -9 PID_OF_NODE_1"
COMPOSE = "docker compose "
"""`make containers` checks its output."""
ONLY_LOOKS = ("curl ", "chronik status", "chronik topic describe", "chronik-server debug")
"""These commands show a state that may take a moment to arrive."""
VARYING = re.compile(r'(?<="node_id":)\d.*?"term":\d|(?<=timestamp=)\d+|(?<=term=)\d+|(?<=index=)\d+|\d  1,2,3 +1,2,3')
"""Who leads, and when."""


def with_own_ports(text, cluster):
    for number, node in cluster.nodes.items():
        for usual, port in ((9092, node.kafka), (9093, node.raft), (8080, node.admin)):
            text = re.sub(rf"127\.0\.0\.1:{usual + 10 * (number - 1)}\b", f"127.0.0.1:{port}", text)
    return text


def steps_of(text):
    """Return (command, printed lines) of all console blocks."""
    blocks = re.findall(r"```console\n(.*?)```", text, re.DOTALL)
    steps = [step.splitlines() for block in blocks for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]]
    return [(command, lines) for command, *lines in steps]


def missing_lines(lines, output):
    """A page may leave lines out, and cut them at `…`."""
    patterns = {line: ".*".join(map(re.escape, VARYING.sub("…", line).split("…"))) for line in lines}
    return [line for line, pattern in patterns.items() if not re.search(f"^{pattern}$", output, re.MULTILINE)]


@pytest.mark.parametrize("page", ["README.md", "docs/getting-started/quick-start.md", "docs/getting-started/clients.md"])
def test_the_commands_print_what_the_page_shows(page, tmp_path):
    def check(command, lines):
        done = subprocess.run(command, shell=True, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=2 * WAIT_S, check=False)
        assert done.returncode == ("Status: DEGRADED" in lines), f"{command}\n{done.stdout}{done.stderr}"
        assert missing_lines(lines, done.stdout) == [], f"{command}\n{done.stdout}"
        return True

    with ProcessCluster(tmp_path / "chronik-dev", 3, SETTINGS) as cluster:
        variables = {
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "CHRONIKCTL_BOOTSTRAP_SERVERS": cluster.bootstrap,
            "CHRONIKCTL_ADMIN": ",".join(f"127.0.0.1:{node.admin}" for node in cluster.nodes.values()),
            "CHRONIKCTL_CONFIG": str(tmp_path / "contexts.json"),
        }
        text = with_own_ports((ROOT / page).read_text(), cluster)
        for name, program in re.findall(r"```python\n# (\w+\.py)\n(.*?)```", text, re.DOTALL):
            (tmp_path / name).write_text(program)
        steps = steps_of(text)
        assert len(steps) >= 4
        for command, lines in steps:
            if command == KILL:
                cluster.nodes[1].kill()
            elif command.startswith(ONLY_LOOKS):
                wait_until(command, lambda command=command, lines=lines: check(command, lines))
            elif not command.startswith(COMPOSE):
                check(command, lines)
