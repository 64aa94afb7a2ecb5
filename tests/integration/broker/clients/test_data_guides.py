"""Follows the guides on Kafka's features and on data, each on a new cluster of `chronik dev`.

A code block after the words "as `NAME`:" is saved under that name. Each command of a `console` block must print the lines below it,
apart from ages and the widths of columns. `…` stands for any text within a line.
"""

import contextlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT, wait_until
from tools.harness.ports import free_base

GUIDES = [
    "data-in-and-out",
    "export",
    "groups",
    "queues",
    "rest-proxy",
    "retention",
    "schema-validation",
    "sql",
    "tiered-storage",
    "transactions",
]
FILE = re.compile(r"as `([\w.]+)`:\n\n```\w+\n(.*?)```", re.DOTALL)
STEP = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
AGE = re.compile(r"\b\d+(?:\.\d)?[smh]\b")
"""Ages, such as `8.1s`."""
ONLY_LOOKS = ("chronik group describe", "chronik remote", "chronik consume")
"""Commands that show a state which may take a moment to arrive."""
PORT_OFFSETS = {9092: 0, 8080: 3, 8081: 4, 8082: 5}
"""Distance of each usual port from the first port of the test's cluster."""


class Reader:
    """A user's terminal, beside a cluster whose ports begin at `base`."""

    def __init__(self, folder, base):
        self.folder = folder
        self.ports = {usual: base + offset for usual, offset in PORT_OFFSETS.items()}
        self.variables = {
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "CHRONIKCTL_BOOTSTRAP_SERVERS": f"127.0.0.1:{self.ports[9092]}",
            "CHRONIKCTL_ADMIN": f"127.0.0.1:{self.ports[8080]}",
            "CHRONIKCTL_REGISTRY": f"127.0.0.1:{self.ports[8081]}",
            "CHRONIKCTL_CONFIG": str(folder / "contexts.json"),
            "PYTHONUNBUFFERED": "1",
        }

    def save_files(self, page):
        for name, text in FILE.findall(page):
            (self.folder / name).write_text(self._with_own_ports(text))

    def run(self, command):
        arguments = ["bash", "-c", self._with_own_ports(command)]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        output = subprocess.run(arguments, cwd=self.folder, env=self.variables, text=True, timeout=2 * WAIT_S, check=False, **streams).stdout
        for usual, own in self.ports.items():
            output = output.replace(f":{own}", f":{usual}")
        return re.sub(r'^{"progress": .*\n', "", output, flags=re.MULTILINE).replace(f"{self.folder}/", "")

    def _with_own_ports(self, text):
        for usual, own in self.ports.items():
            text = text.replace(f":{usual}", f":{own}")
        return text


@contextlib.contextmanager
def reader_with_cluster(folder):
    reader = Reader(folder, free_base(range(26)))
    ports = ["--kafka-port", str(reader.ports[9092]), "--admin-port", str(reader.ports[8080])]
    command = ["chronik", "dev", "--format", "json", *ports]
    with subprocess.Popen(command, cwd=folder, env=reader.variables, stdout=subprocess.PIPE) as cluster:
        try:
            assert cluster.stdout.readline(), "the cluster has not started"
            yield reader
        finally:
            cluster.terminate()


def steps_of(page):
    """Return (command, printed text) of all console blocks."""
    return [step for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL) for step in STEP.findall(block)]


def matches(printed, output):
    def plain(text):
        return "\n".join(" ".join(line.split()) for line in AGE.sub("N", text).strip().splitlines())

    pattern = ".*".join(map(re.escape, plain(printed).split("…")))
    return re.fullmatch(pattern, plain(output)) is not None


@pytest.mark.long
@pytest.mark.parametrize("guide", GUIDES)
def test_the_commands_print_what_the_guide_shows(guide, tmp_path):
    def check(command, printed):
        output = reader.run(command)
        assert matches(printed, output), f"$ {command}\n{output}--- instead of\n{printed}"
        return True

    page = (ROOT / "docs" / "guides" / f"{guide}.md").read_text()
    assert len(steps_of(page)) >= 3
    if "| jq " in page and shutil.which("jq") is None:
        pytest.skip("needs jq: apt-get install jq")
    with reader_with_cluster(tmp_path) as reader:
        reader.save_files(page)
        for command, printed in steps_of(page):
            if command.startswith(ONLY_LOOKS) and "--group" not in command:
                wait_until(command, lambda command=command, printed=printed: check(command, printed))
            else:
                check(command, printed)
