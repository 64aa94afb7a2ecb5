"""A cluster works in a test process whose clock, sockets or event loop are unusual. `test_neighbours` does the same with the real tools."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import psutil
import pytest

from benchmarks.ports import free_base
from chronik.testing import Cluster, ClusterError
from chronik.testing.helper import helper

CELL = """
def written():
    return kafka.wait_for(lambda: kafka.records("orders", count=1))

later.start()
found = written()
"""


async def test_waiting_ends_while_the_clock_is_frozen_and_sleep_is_replaced(kafka, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(time, "monotonic", lambda: 0.0)
        patch.setattr(time, "sleep", pytest.fail)
        with pytest.raises(AssertionError, match="was not met"):
            await kafka.async_wait_for(lambda: False, timeout=0.1)
        with pytest.raises(AssertionError, match="no 1 records"):
            await asyncio.to_thread(kafka.records, "orders", count=1, timeout=0.1)


async def test_the_cell_of_a_notebook_may_wait_although_an_event_loop_runs(kafka):
    names = {"kafka": kafka, "later": threading.Timer(0.1, kafka.produce, ("orders", "tea"))}
    exec(CELL, names)
    assert names["found"][0].value == b"tea"
    with pytest.raises(AssertionError, match="event loop cannot run meanwhile"):
        exec("kafka.wait_for(lambda: False, timeout=0)", names)
    with pytest.raises(ClusterError, match="would block the running event loop"):
        names["written"]()


@pytest.mark.skipif(sys.platform == "win32", reason="interrupts with a signal")
def test_an_interrupted_call_harms_neither_the_next_one_nor_leaves_a_node(kafka):
    def interrupt(call):
        """The helper is stopped meanwhile, so the call cannot end first."""
        (process,) = (one for one in psutil.Process().children() if "testing" in one.cmdline())

        def press_ctrl_c():
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            interrupted.wait(0.5)  # `start` still needs the helper after the signal
            process.resume()

        interrupted = threading.Event()
        user = threading.Timer(0.5, press_ctrl_c)
        process.suspend()
        user.start()
        with pytest.raises(KeyboardInterrupt):
            call()
        interrupted.set()
        user.join()

    running = helper()
    large = bytes(900_000)
    interrupt(lambda: kafka.produce("orders", large))  # in the middle of the request
    assert kafka.produce("orders", large) == 0
    interrupt(lambda: kafka.records("orders"))  # a large response is left unread
    assert kafka.produce("orders", large) == 1
    cluster = Cluster(port=free_base([0]))
    interrupt(cluster.start)
    with cluster:
        assert helper() is running


@pytest.mark.slow
def test_a_cluster_needs_no_socket_in_the_test_process_and_causes_no_warning():
    program = """
import socket
from chronik.testing import Cluster

socket.socket = socket.socketpair = None
with Cluster(nodes=2) as kafka:
    kafka.produce("orders", bytes(900_000))
    assert len(kafka.records("orders", count=1)[0].value) == 900_000
    assert "Warning:" not in kafka.log()
"""
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2]), "PYTHONWARNINGS": "error", "PYTHONDEVMODE": "1"}
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, env=environment, timeout=100, check=False)
    assert (done.returncode, done.stderr) == (0, "")
