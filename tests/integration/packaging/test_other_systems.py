"""What people use on a laptop works without /proc and the names that only Linux has (`tests/support/other_system`)."""

import json
import os
import signal
import subprocess
import sys
import urllib.request

import psutil
import pytest

from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client
from cli.ports import outgoing_ports
from tests.integration.support.dev import Dev, alive
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT, wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def other_system(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", f"{ROOT}/tests/support/other_system:{ROOT}")


def test_the_names_are_gone():
    check = "import os, time; assert not hasattr(os, 'fdatasync') and not hasattr(time, 'CLOCK_BOOTTIME'); open('/proc/self/statm')"
    assert b"FileNotFoundError" in subprocess.run([sys.executable, "-c", check], capture_output=True).stderr


def test_ports_are_chosen_by_the_range_of_the_real_kernel():
    show = "from cli.ports import outgoing_ports; print(outgoing_ports())"
    seen = subprocess.check_output([sys.executable, "-c", show], text=True)
    assert seen.strip() == str(outgoing_ports())


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", ["test_fixture.py", "test_server.py", pytest.param("test_several_processes.py", marks=pytest.mark.area("jobs"))])
def test_what_must_work_on_every_system(name):
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "chronik.pytest_plugin,pytest_timeout"}
    done = subprocess.run([sys.executable, "-m", "pytest", ROOT / "tests/systems" / name], env=environment, capture_output=True, text=True)
    assert done.returncode == 0 and "skipped" not in done.stdout, done.stdout + done.stderr


def test_dev_restarts_a_worker_and_leaves_nothing_behind(tmp_path, monkeypatch):
    """Workers need Linux, but some of its Pythons and sandboxes lack these names, too."""
    monkeypatch.setenv("STILL_LINUX", "1")
    dev = Dev(tmp_path / ("too-long-for-a-socket" * 5), "--workers", "2", nodes=1, more_ports=(2, *range(100, 106)))

    def get(port, path):
        with urllib.request.urlopen(f"http://127.0.0.1:{dev.base + port}{path}", timeout=WAIT_S) as response:
            return response.read()

    def workers():
        return [worker["pid"] for worker in json.loads(get(2, "/stats"))["workers"] if worker["healthy"]]

    try:
        dev.ready()
        assert json.loads(get(5, "/admin/node/info"))["pid"] in workers() and b"chronik_wal" in get(5, "/metrics")
        with Client([("127.0.0.1", dev.base)], 60) as client:
            assert topics.create(client, "orders", 2, 1, {})["leaderless"] == 0
        killed = workers()[1]
        assert "other_system" in psutil.Process(killed).environ()["PYTHONPATH"]
        os.kill(killed, signal.SIGKILL)
        wait_until("a new worker", lambda: len(set(workers()) - {killed}) == 2)
        running = workers()
        dev.process.kill()
        wait_until("the workers to end", lambda: not any(map(alive, running)))
    finally:
        dev.stop()
