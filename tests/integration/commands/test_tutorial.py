"""Follows the tutorial in an empty folder. The test's own cluster and environment replace the step that installs and starts Chronik."""

import os
import shlex
import subprocess
import sys

import pytest

from tests.support.processes import ProcessCluster
from tests.systems import tutorial

pytestmark = pytest.mark.slow

SETTINGS = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3"}


def test_the_commands_print_what_the_page_shows(tmp_path):
    def start(*command):
        return subprocess.Popen([sys.executable, "-m", *command], cwd=tmp_path, env=variables)

    def run(command):
        program, *arguments = shlex.split(command)
        beginning = [sys.executable, "-m", "chronik._command" if program == "chronik" else program]
        done = subprocess.run([*beginning, *arguments], cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def order_a_latte(port):
        tutorial.post(port, tutorial.STEPS[0][0].replace("espresso", "latte"))
        tutorial.wait_for_lines(run, "dlq.billing", 1)
        assert "KeyError: 'latte'" in run("chronik consume dlq.billing --format json")

    tutorial.save_files(tmp_path)
    with ProcessCluster(tmp_path / "chronik-dev", 3, SETTINGS) as cluster:
        addresses = {"CHRONIK_URL": cluster.bootstrap, "CHRONIKCTL_BOOTSTRAP_SERVERS": cluster.bootstrap}
        variables = {**os.environ, **addresses, "CHRONIKCTL_CONFIG": str(tmp_path / "contexts.json")}
        tutorial.follow(start, run, order_a_latte)
        shop = tmp_path / "shop.py"
        shop.write_text(shop.read_text().replace('"tea": ', '"latte": Decimal("3.10"), "tea": '))
        run("chronik group resend billing")
        with start("chronik._command", "run", "shop") as worker:
            try:
                tutorial.wait_for_lines(run, "invoices", 3)
            finally:
                worker.terminate()
        assert run("chronik consume invoices --last 1") == '{"customer":"ada","amount":"3.10"}\n'
