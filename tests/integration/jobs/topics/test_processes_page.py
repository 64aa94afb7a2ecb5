"""The programs of the guide to several processes run as they are printed."""

import os
import re
import signal
import sys
from contextlib import suppress

import httpx
import pytest

import chronik
from tests.integration.jobs.topics.support import CHRONIK, started, wait_for_text
from tests.integration.jobs.topics.test_pages import save_programs
from tests.support.conditions import WAIT_S
from tools.harness.ports import free_ports

pytestmark = pytest.mark.slow
orders = chronik.Topic("orders", str)


def has_shipped(port, count):
    with suppress(httpx.ConnectError):
        return f"shipped_total {count}.0" in httpx.get(f"http://127.0.0.1:{port}/metrics", timeout=WAIT_S).text
    return False


def test_an_own_port_for_prometheus_counts_all_processes_and_those_that_were_replaced(kafka, tmp_path):
    save_programs("docs/guides/processes.md", tmp_path)
    (port,) = free_ports(1)
    (tmp_path / "counts").mkdir()
    in_folder = [tmp_path, kafka.celery_url(), "env", f"PROMETHEUS_MULTIPROC_DIR={tmp_path / 'counts'}"]
    log = tmp_path / "log"
    with (
        started(*in_folder, sys.executable, "metrics.py", str(port), log="metrics.log"),
        started(*in_folder, *CHRONIK, "run", "shipping", "--processes", "2") as parent,
    ):
        wait_for_text(kafka, log, "handles topic orders", 2)
        orders.send_many(["book", "lamp", "tea"])
        kafka.wait_for(lambda: has_shipped(port, 3) and kafka.lag("shipping") == 0, WAIT_S)
        for pid in re.findall(r"Started process (\d+)", log.read_text()):
            os.kill(int(pid), signal.SIGKILL)
        wait_for_text(kafka, log, "handles topic orders", 4)
        orders.send("cup")
        kafka.wait_for(lambda: has_shipped(port, 4), WAIT_S)
        parent.terminate()
        assert parent.wait(WAIT_S) == 0
