"""A test run leaves no process and no file behind, even if it is killed."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest

RUN = """
import multiprocessing, os, signal, sys, time
from chronik.testing import Cluster

with Cluster() as single, Cluster(nodes=3) as kafka:
    kafka.create_topic("orders")
    kafka.kill(1)
    kafka.pause(2)
    if "fork" in sys.argv:
        multiprocessing.get_context("fork").Process(target=time.sleep, args=(30,), daemon=True).start()
    print("running", flush=True)
    if "crash" in sys.argv:
        os.kill(os.getpid(), signal.SIGSEGV)
    while True:  # a signal just before a sleep is handled only after it
        time.sleep(0.1)
"""


def family(pid: int) -> list[psutil.Process]:
    return psutil.Process(pid).children(recursive=True)


def ended(process: psutil.Process) -> bool:
    """Whether it has exited, reaped or not."""
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:  # reaped between the two calls
        return True


def wait_until(what: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < end, f"waited 30 s for {what}"
        time.sleep(0.02)


@pytest.mark.parametrize(
    ("arguments", "number"),
    [((), signal.SIGKILL), ((), signal.SIGINT), ((), signal.SIGTERM), (("crash",), None), (("fork",), signal.SIGKILL)],
    ids=["kill -9", "Ctrl-C", "terminated", "crash", "kill -9 beside a fork"],
)
def test_no_process_or_file_remains_after(tmp_path: Path, arguments: tuple[str, ...], number: signal.Signals | None) -> None:
    environment = {**os.environ, "TMPDIR": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[2])}
    run = subprocess.Popen([sys.executable, "-c", RUN, *arguments], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=environment, cwd=tmp_path)
    assert run.stdout is not None and run.stdout.readline() == b"running\n"
    if number is not None:
        processes = [one for one in family(run.pid) if "testing" in one.cmdline()]
        assert len(processes) == 4, "the helper, the single node and two of three"
        assert any(tmp_path.iterdir())
        run.send_signal(number)
        wait_until("all processes to end", lambda: all(map(ended, processes)))
    run.wait()
    run.stdout.close()
    wait_until("an empty directory", lambda: not list(tmp_path.iterdir()))


def test_the_next_run_removes_files_of_killed_processes(tmp_path: Path) -> None:
    environment = {**os.environ, "TMPDIR": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[2])}
    first = subprocess.Popen([sys.executable, "-c", RUN], stdout=subprocess.PIPE, env=environment, cwd=tmp_path)
    assert first.stdout is not None and first.stdout.readline() == b"running\n"
    (helper,) = psutil.Process(first.pid).children()
    helper.suspend()  # so that it cannot clean up before it is killed
    first.kill()
    helper.kill()
    first.wait()
    first.stdout.close()
    (left,) = tmp_path.iterdir()
    seen = "from chronik.testing import Cluster\nimport os\nwith Cluster(): print(os.path.exists(os.environ['LEFT']))"
    wait_until("the lock to be released", lambda: ended(helper))
    done = subprocess.run(
        [sys.executable, "-c", seen], capture_output=True, text=True, env={**environment, "LEFT": str(left)}, timeout=60, check=True
    )
    assert done.stdout == "False\n"
    assert not list(tmp_path.iterdir())


def test_a_killed_helper_stops_its_nodes_and_the_next_cluster_works(tmp_path: Path) -> None:
    code = """
import os, signal, psutil
from chronik.testing import Cluster, ClusterError

kafka = Cluster()
kafka.start()
helper, = psutil.Process().children()
node, = helper.children()
helper.kill()
try:
    kafka.create_topic("orders")
except ClusterError as error:
    print(error)
node.wait(20)
kafka.stop()
with Cluster() as kafka:
    kafka.create_topic("orders")
"""
    environment = {**os.environ, "TMPDIR": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[2])}
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, env=environment, cwd=tmp_path, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    assert "the process that runs the brokers exited with status -9" in done.stdout
    assert not list(tmp_path.iterdir())


def test_the_helper_ends_in_order_while_a_fork_has_its_pipes(tmp_path):
    code = """
import multiprocessing, time
from chronik.testing import Cluster, helper

helper.STOP_S = 50
with Cluster() as kafka:
    multiprocessing.get_context("fork").Process(target=time.sleep, args=(120,), daemon=True).start()
running = helper.helper()
running.close()
print(running._process.returncode)
"""
    environment = {**os.environ, "TMPDIR": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[2])}
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, env=environment, cwd=tmp_path, timeout=100, check=False)
    assert done.stdout == "0\n", done.stderr
    assert not list(tmp_path.iterdir())
