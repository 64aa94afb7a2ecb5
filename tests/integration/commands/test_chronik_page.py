"""Runs every command of docs/reference/chronik.md and then of command_outputs.md on a real cluster of four nodes."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from threading import Event, Thread

import pytest

from tests.integration.support.clients import producer_of
from tests.integration.support.commands import ctl
from tests.integration.support.pages import CHANGES, Runner
from tests.support.processes import ROOT, ProcessCluster, wait_until

ENVIRONMENT = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3"}


class JsonRunner(Runner):
    """Runs the commands with the format json. Each must end with exit code 0, and print JSON and nothing else."""

    def _step(self, step: str) -> str:
        line = step.partition("\n")[0]
        if " chronik " not in line or "systemctl" in line:
            return super()._step(step)
        command = ["bash", "-c", self._as_run(line[2:]).removesuffix("> /dev/null")]
        environment = {**self._environment(), "CHRONIKCTL_FORMAT": "json"}

        def check() -> bool:
            done = subprocess.run(command, cwd=self._folder, env=environment, capture_output=True, text=True, check=False)
            assert done.returncode == 0 and done.stdout, f"{line}\n{done.stdout}{done.stderr}"
            documents = done.stdout.splitlines() if " consume " in line and "produce" not in line else [done.stdout]
            return all(isinstance(json.loads(document), dict | list) for document in documents)

        if CHANGES.search(line):
            assert check(), line
        else:
            wait_until(line, check)
        return step


@pytest.mark.long
@pytest.mark.parametrize("runner", [Runner, JsonRunner])
def test_every_command_of_the_page_prints_what_the_page_shows(tmp_path: Path, request: pytest.FixtureRequest, runner: type[Runner]) -> None:
    with ProcessCluster(tmp_path / "chronik-dev", 4, ENVIRONMENT) as cluster:

        def stop(node: int) -> None:
            """Kill a node, and wait until the others have noticed it and have new leaders."""
            cluster.nodes[node].kill()

            def noticed() -> bool:
                members, partitions = (json.loads(cluster.nodes[1].get(f"/admin/cluster/{path}")[1]) for path in ("members", "partitions"))
                gone = [one["node_id"] for one in members if not one["reachable"]] == [node]
                return gone and all(one["leader"] not in (node, -1) for one in partitions)

            wait_until("the others to notice", noticed)

        producing = Event()

        def produce(_: int) -> None:
            """Produce a record with the key "ada" again and again, until "produce nothing"."""
            producing.set()

            def run() -> None:
                producer = producer_of(cluster)
                while producing.wait(0):
                    producer.produce("orders", b"mocha", b"ada")
                    producer.flush(0.1)

            Thread(target=run, daemon=True).start()

        def enforce_acls(_: int) -> None:
            ctl(cluster, "user create admin", "a long password\n")
            ctl(cluster, "config set broker all super.users=User:admin;User:ANONYMOUS authorizer.class.name=StandardAuthorizer")

        scenes = {
            "stop": stop,
            "produce ada": produce,
            "produce nothing": lambda _: producing.clear(),
            "a group has offsets": lambda _: ctl(cluster, "group reset billing --topic orders --to-earliest"),
            "enforce ACLs": enforce_acls,
            "allow everything": lambda _: ctl(cluster, "config unset broker all authorizer.class.name super.users"),
        }
        rewrite = request.config.getoption("--rewrite-golden", default=False)
        reader = runner(cluster, tmp_path, scenes, rewrite, installed=False)
        reader.run(ROOT / "docs" / "reference" / "chronik.md")
        reader.run(Path(__file__).with_name("command_outputs.md"))
        assert cluster.surprises() == []


@pytest.mark.slow
def test_the_older_program_prints_the_same_as_chronik(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "reference" / "older-programs.md").read_text()
    lines = [line.split() for line in re.findall(r"^chronik.* wal-dump .*", page, re.MULTILINE)]
    with ProcessCluster(tmp_path / "chronik-dev", 1) as cluster:
        ctl(cluster, "topic create orders")
    scripts = Path(sys.executable).parent
    older, current = (subprocess.check_output([scripts / name, *words], cwd=tmp_path, text=True) for name, *words in lines)
    assert older == current and len(older.splitlines()) > 3
