"""The tools of these tests: forks behave like processes of their own, and a failed test does not spoil the next."""

import os
import signal
import subprocess
import sys

import psutil
import pytest

import chronik
from tests.support import forks
from tests.support.processes import ROOT, ProcessCluster, wait_until

KILLED_TESTS = """
import os, pathlib, signal, sys
from tests.support.processes import ProcessCluster

cluster = ProcessCluster(pathlib.Path(sys.argv[1]), 1)
cluster.start()
print(cluster.nodes[1].pid, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""
FAILING_TESTS = """
import signal
import pytest
from tests.support.processes import ProcessCluster
from tests.support.shared_clusters import repaired_after_a_failure

@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("nodes"), faulty_disks=True) as running:
        yield running

def test_spoils(cluster, shared_kafka):
    first, second, third = cluster.nodes.values()
    first.kill()
    first.flags.append("--no-such-flag")
    second.send(signal.SIGSTOP)
    third.faults(free_bytes=0)
    shared_kafka.disk_full()
    shared_kafka.pause(1)
    pytest.fail("on purpose")

def test_finds_them_whole(cluster, shared_kafka):
    assert [node.get("/health/ready")[0] for node in cluster.nodes.values()] == [200] * 3
    assert cluster.nodes[3].fault_file.read_text() == "{}"
    assert shared_kafka.produce("orders", b"tea") == 0
"""


@pytest.mark.parametrize("arguments", [["--version"], ["start", "--kafka-port", "none"]])
def test_a_fork_prints_and_returns_the_same_as_the_command(arguments):
    def outcome(program):
        done = subprocess.run([*program, *arguments], capture_output=True, check=False)
        return done.returncode, done.stdout, done.stderr

    assert outcome(forks.command("chronik-server")) == outcome(chronik.program())


def test_a_variable_that_a_fork_would_ignore_starts_a_new_process():
    environment = os.environ | {"CHRONIK_COMPILED": "perhaps"}
    done = subprocess.run([*forks.command("chronik-server"), "--version"], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 2 and "CHRONIK_COMPILED is 'perhaps'" in done.stderr


def test_a_forked_node_reports_how_it_has_ended(tmp_path):
    with ProcessCluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        assert "tests.support.forks.server" in psutil.Process(node.pid).cmdline()
        assert node.terminate() == 0
        node.start()
        node.kill()
        assert node.process.returncode == -signal.SIGKILL


@pytest.mark.slow
def test_no_node_outlives_killed_tests(tmp_path):
    done = subprocess.run([sys.executable, "-c", KILLED_TESTS, tmp_path], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    wait_until("the end of the node", lambda: not psutil.pid_exists(int(done.stdout)))


@pytest.mark.slow
def test_shared_clusters_are_repaired_after_a_failed_test(tmp_path):
    (tmp_path / "test_failing.py").write_text(FAILING_TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/temporary", tmp_path / "test_failing.py"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "on purpose" in done.stdout and "1 failed, 1 passed in" in done.stdout, done.stdout + done.stderr
