"""Runs the commands of documentation pages on a real cluster.

Every line that begins with `$ ` in a `console` block is run by bash. What follows it must be its output, apart from numbers and widths of columns.
`--rewrite-golden` writes the outputs into the page.

The page shows either a local cluster (`chronik dev`), or an installed one with the addresses `node1:9092`, `node1:9093` and `node1:8080`.

- The line `# on node 2` chooses the machine of the commands after it.
- `systemctl` starts and stops the process of that node, and `journalctl` prints its log.
- The invisible comment `<!-- scene: kill node 3 -->` causes the situation that a page is about. All set-up belongs in scenes, because
  readers copy what is visible. `tests/unit/project/test_page_steps.py` checks that.
"""

from __future__ import annotations

import itertools
import os
import re
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.support import forks
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster

PART = re.compile(r"<!-- scene: (?P<scene>.*?) -->|```console\n(?P<block>.*?)```", re.DOTALL)
STEP = re.compile(r"^(?=[$#] )", re.MULTILINE)
SYSTEMCTL = re.compile(r"\$ (?:sudo )?systemctl (start|stop|restart)(?: --no-block)? chronik$")
DATA = "/var/lib/chronik/data"
CHANGES = re.compile(
    r"produce|create|delete|alter|reset|set |unregister|step-down|transfer|decommission|reassign|rebalance|restart|POST|remove-lost|force-mem"
    r"|acl remove|backup restore|config unset|\b(?:cp|mv|rm|tar)\b"
)
"""Commands that are run once, except with `--dry-run`. All others are repeated until the cluster has the state on the page."""
BUSY = re.compile(r"^- (?:Writes can be slow|Clients had to wait in the last minute): .*\n(?:  .*\n)*", re.MULTILINE)
"""Problems that `health` and `status` report because the machine that runs the tests is busy."""
PATIENCE_S = WAIT_S
REWRITE_PATIENCE_S = 5.0


def shape(text: str) -> list[str]:
    """The lines without what differs between two runs: numbers, times, roles, names of partitions, widths of columns, repeated lines."""
    text = re.sub(r"^.* on the disk of node \d+\n", "", text, flags=re.MULTILINE)  # the fastest comes first
    text = re.sub(r"^Status: [A-Z]+: .*\n", "", text, flags=re.MULTILINE)  # of a group that has done nothing for a minute
    text = re.sub(r"^Fetch +(?:queue|decode|wait|read|respond|in all) .*\n", "", text, flags=re.MULTILINE)  # only if an earlier page has consumed
    text = re.sub(r"\bChronik-[\w-]{14}", "N", text)  # cluster ids
    text = re.sub(r"(?<= )-(?=\d)", "", text)  # signs
    text = re.sub(r"\b\d+(?:\.\d)?[smhd](?:\d+[smh])?\b", "N", text)  # ages
    text = re.sub(
        r"\d{4}-\d\d-\d\dT[\d:]+Z|\b[0-9a-f]{32}\b|\d+(?:[.,:]\d+)*(?: (?:B|[KMG]iB)\b)?|\bnull\b|(?<= )-(?= |$)", "N", text, flags=re.MULTILINE
    )
    text = re.sub(r"\b(?:orders|payments|copy|__meta|__consumer_offsets)\b(?:-N)?", "TOPIC", text)
    text = re.sub(r"\b(?:leader|follower|learner|yes|no|true|false|ok|rewound|stopped)\b", "STATE", text)
    text = re.sub(r"N(?:, ?N)+|TOPIC(?:, TOPIC)+", "LIST", text)
    text = re.sub(r"(TOPIC from offset N)(?:, TOPIC from offset N)+", r"\1", text)  # producers choose partitions at random
    return [line for line, _ in itertools.groupby(" ".join(line.split()) for line in text.splitlines())]


def without_busy(text: str) -> str:
    """The output of `health`, `status` or `nodes` without the problems in `BUSY`; healthy, if there was no other."""
    text = re.sub(r"^( *\d+  .*  )degraded$", r"\1healthy", text, flags=re.MULTILINE)  # a row of `nodes` does not say why
    text = re.sub(r"^(Nodes: .* healthy), \d+ degraded but serving$", r"\1", text, flags=re.MULTILINE)
    left, removed = BUSY.subn("", text)
    if not removed or re.search(r"^- ", left, re.MULTILINE):
        return left
    return re.sub(r"^degraded$", "healthy", left, flags=re.MULTILINE).replace("Status: DEGRADED\n", "Status: HEALTHY\n")


class Runner:
    """Runs pages on one cluster, one after the other. Each page must leave the cluster healthy."""

    def __init__(
        self, cluster: ProcessCluster, folder: Path, scenes: dict[str, Callable[[int], object]], rewrite: bool, installed: bool = True
    ) -> None:
        """`folder`: where commands run. `installed`: whether the page shows an installed cluster."""
        self.cluster = cluster
        self._folder = folder
        self._scenes = scenes
        self._rewrite = rewrite
        self._installed = installed
        self._node = cluster.nodes[1]
        self._wrong: list[str] = []
        self._programs = folder / "bin"
        self._programs.mkdir()
        self._program("chronik", f'exec {shlex.join(forks.command("chronik"))} "$@"')
        self._program("journalctl", 'exec grep -v CHRONIK_TEST_FAULTS "$NODE_LOG"')

    def _program(self, name: str, text: str) -> None:
        path = self._programs / name
        path.write_text(f"#!/bin/sh\n{text}\n")
        path.chmod(0o755)

    def run(self, page: Path) -> None:
        """Run a page. Raises AssertionError with every command that printed something else."""
        self._node, self._wrong = self.cluster.nodes[1], []
        new = PART.sub(self._part, page.read_text())
        if self._rewrite:
            page.write_text(new)
        assert self._wrong == [], "\n\n".join(self._wrong)

    def _part(self, found: re.Match[str]) -> str:
        if found["scene"]:
            self._play(found["scene"])
            return found[0]
        return f"```console\n{''.join(map(self._step, STEP.split(found['block'])[1:]))}```"

    def _play(self, scene: str) -> None:
        name, _, number = scene.partition(" node ")
        self._scenes[name](int(number or 0))

    def _step(self, step: str) -> str:
        first, _, expected = step.partition("\n")
        if first.startswith("# "):
            self._node = self.cluster.nodes[int(first.removeprefix("# on node "))]
            return step
        if service := SYSTEMCTL.match(first):
            if service[1] != "start":
                self._node.terminate()
            if service[1] != "stop":
                self._node.start()
            return step
        end = time.monotonic() + (PATIENCE_S if not self._rewrite else REWRITE_PATIENCE_S if expected else 0)
        while True:
            done = subprocess.run(
                ["bash", "-c", self._as_run(first[2:])],
                cwd=self._folder,
                env=self._environment(),
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                check=False,
            )
            found = self._as_documented(done.stdout)
            right = shape(found) == shape(expected) and not (done.returncode and not found)
            if right or ("--dry-run" not in first and CHANGES.search(first)) or time.monotonic() > end:
                break
            time.sleep(0.2)
        if right:
            return step
        if self._rewrite:
            return f"{first}\n{found}"
        self._wrong.append(f"{first}\nexit code {done.returncode}\n{found}--- instead of\n{expected}")
        return step

    def _environment(self) -> dict[str, str]:
        node = self._node
        admin = ",".join(f"127.0.0.1:{one.admin}" for one in self.cluster.nodes.values())
        return {
            **os.environ,
            **node.settings(),
            "PATH": f"{self._programs}{os.pathsep}{os.environ['PATH']}",
            "CHRONIKCTL_BOOTSTRAP_SERVERS": self.cluster.bootstrap,
            "CHRONIKCTL_ADMIN": admin,
            "CHRONIKCTL_CONFIG": str(self._folder / "contexts.json"),
            "NODE_LOG": str(node.log),
        }

    def _addresses(self) -> Iterator[tuple[str, str]]:
        """(on the page, real)"""
        for index, node in enumerate(self.cluster.nodes.values()):
            for default, port in ((9092, node.kafka), (9093, node.raft), (8080, node.admin)):
                yield f"node{node.node}:{default}" if self._installed else f"127.0.0.1:{default + 10 * index}", f"127.0.0.1:{port}"

    def _as_run(self, command: str) -> str:
        for shown, real in self._addresses():
            command = command.replace(shown, real)
        return command.replace("localhost:8080", f"127.0.0.1:{self._node.admin}").replace(os.path.dirname(DATA), str(self._node.directory))

    def _as_documented(self, text: str) -> str:
        text = re.sub(r'^{"progress": .*\n', "", text, flags=re.MULTILINE)  # a bar on a terminal, which disappears
        for shown, real in self._addresses():
            text = re.sub(rf"{re.escape(real)}(?= *  )", lambda _, new=shown, width=len(real): new.ljust(width), text)  # type: ignore[misc]
            text = text.replace(real, shown).replace(f"port {real.partition(':')[2]} ", f"port {shown.partition(':')[2]} ")
        if self._installed:
            text = re.sub(rf"{re.escape(str(self.cluster.nodes[1].directory.parent))}/node-\d+/data", DATA, text)
        return without_busy(text.replace(f"{self._folder}/", ""))
