"""Follows the tutorial in an empty folder. The test's own cluster and environment replace the step that installs and starts Chronik."""

import re
import subprocess
import sys

import pytest

from tests.integration.pages import Runner
from tests.processes import ROOT, ProcessCluster

PAGE = ROOT / "docs" / "getting-started" / "tutorial.md"
SETTINGS = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3", "CHRONIK_KAFKA__GROUP_INITIAL_REBALANCE_DELAY_MS": "0"}


class Reader(Runner):
    def _step(self, step):
        """Run the reader's own programs exactly once. Their standard error has the client's log, which the page does not show."""
        command, _, expected = step.partition("\n")
        program, *arguments = self._as_run(command).split()[1:]
        if program not in ("python", "pytest"):
            return super()._step(step)
        done = python(self._folder, *(["-m", "pytest"] if program == "pytest" else []), *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        assert done.stdout.partition(" in ")[0].split() == expected.partition(" in ")[0].split()
        return step


def python(folder, *arguments):
    return subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True, timeout=100, check=False)


@pytest.fixture
def folder(tmp_path):
    for name, text in re.findall(r"```python\n# (\w+\.py)\n(.*?)```", PAGE.read_text(), re.DOTALL):
        (tmp_path / name).write_text(text)
    return tmp_path


def test_the_commands_print_what_the_page_shows(folder):
    with ProcessCluster(folder / "chronik-dev", 3, SETTINGS) as cluster:
        Reader(cluster, folder, {}, rewrite=False, installed=False).run(PAGE)


def test_without_idempotence_the_second_test_finds_two_invoices(folder):
    program = folder / "billing.py"
    program.write_text(program.read_text().replace('"enable.idempotence": True', '"enable.idempotence": False'))
    assert "assert 2 == 1" in python(folder, "-m", "pytest", "-k", "twice").stdout
