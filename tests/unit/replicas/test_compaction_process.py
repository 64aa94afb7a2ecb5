"""Compaction by a real process: it must leave nothing behind, whatever happens to it, to the node or to the log."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest

from broker.io.environment import start_compaction
from broker.io.helper import HelperProcess
from broker.partition.cleaning import remote
from broker.replicas.cleaning import RETRY_MS
from tests.unit.replicas.compacted import GROUP, Node, filled
from tests.unit.wal.helpers import settle
from wal.filesystem import RealFileSystem
from wal.tools.faults import ENVIRONMENT

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="no process is started elsewhere")]
NEWEST = [55, 56, 57, 58, 59, 60, 61]
INTERRUPTED = "the compaction of the log was interrupted and will be repeated"


class Compacting:
    """A log on the real disk. `processes`: those that were started for it."""

    def __init__(self, directory: Path, faults: Path) -> None:
        self.directory = directory
        self.faults = faults
        self.processes: list[HelperProcess] = []
        self.node = filled(fs=RealFileSystem(), directory=str(directory))
        self.before = self.node.contents()

    def start(self, _: object, directory: str) -> HelperProcess:
        self.processes.append(start_compaction(directory))
        return self.processes[-1]

    def run_until(self, condition: Callable[[], object]) -> None:
        self.node.cleaning.run(self.node.timers.now, {GROUP: self.node.partition})
        deadline = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline
            self.node.timers.advance(remote.POLL_MS)
            time.sleep(0.005)

    def written(self) -> list[Path]:
        """The files of a new segment that the log does not use yet."""
        return list(self.directory.glob("rewriting/*.log"))

    def check_interrupted(self) -> None:
        """The first process is gone with its files, and the log is as before."""
        assert not psutil.pid_exists(self.processes[0].pid)
        assert not (self.directory / "rewriting").exists()
        assert self.node.contents() == self.before

    def check_repeated(self) -> None:
        """The next pass succeeds, without faults."""
        self.faults.write_text("{}")
        self.node.timers.advance(RETRY_MS)
        self.run_until(lambda: self.node.cleaning.passes)
        assert [offset for offset, _, _ in self.node.contents()] == NEWEST


@pytest.fixture
def faults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The disk faults of the processes."""
    path = tmp_path / "faults"
    path.write_text("{}")
    monkeypatch.setenv(ENVIRONMENT, str(path))
    return path


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, faults: Path) -> Compacting:
    found: list[Compacting] = []
    monkeypatch.setattr("broker.partition.cleaning.cleaner.HELPER_BYTES", 0)
    monkeypatch.setattr(Node, "start_helper", lambda fs, directory: found[0].start(fs, directory))
    found.append(Compacting(tmp_path / "data", faults))
    return found[0]


@pytest.fixture
def stuck(log: Compacting, faults: Path) -> Compacting:
    """A process in the middle of a rewrite: it has written a segment, and the disk never ends the fsync."""
    faults.write_text(json.dumps({"flush_delay_ms": 600_000}))
    log.run_until(log.written)
    return log


def test_a_process_compacts_a_log(log: Compacting) -> None:
    log.run_until(lambda: log.node.cleaning.passes)
    assert [offset for offset, _, _ in log.node.contents()] == NEWEST
    assert len(log.processes) == 1 and not psutil.pid_exists(log.processes[0].pid)
    assert not (log.directory / "rewriting").exists()
    settle(log.node.store)
    log.node.store.close()
    again = Node(fs=RealFileSystem(), directory=str(log.directory))  # type: ignore[arg-type]
    assert [offset for offset, _, _ in again.contents()] == NEWEST


def test_a_process_is_killed_in_the_middle_of_a_rewrite(stuck: Compacting, caplog: pytest.LogCaptureFixture) -> None:
    os.kill(stuck.processes[0].pid, signal.SIGKILL)
    stuck.run_until(lambda: INTERRUPTED in caplog.text)
    assert "the process has ended with status -9" in caplog.text
    stuck.check_interrupted()
    stuck.check_repeated()


def test_a_process_hangs(stuck: Compacting, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(remote, "SILENT_MS_MAX", 1000)
        stuck.run_until(lambda: INTERRUPTED in caplog.text)
    assert "the process has reported nothing for 1 s" in caplog.text
    stuck.check_interrupted()
    stuck.check_repeated()


def test_the_topic_is_deleted_meanwhile(stuck: Compacting, caplog: pytest.LogCaptureFixture) -> None:
    stuck.node.store.delete_group(GROUP)
    settle(stuck.node.store)
    stuck.run_until(lambda: not psutil.pid_exists(stuck.processes[0].pid))
    assert INTERRUPTED not in caplog.text, "this is no problem"
    assert not (stuck.directory / "rewriting").exists() and not list(stuck.directory.glob("wal/**/*.log"))


def test_the_disk_is_full(log: Compacting, faults: Path, caplog: pytest.LogCaptureFixture) -> None:
    faults.write_text(json.dumps({"free_bytes": 0}))
    log.run_until(lambda: INTERRUPTED in caplog.text)
    assert "to compact logs" in caplog.text
    log.check_interrupted()
    log.check_repeated()


def test_a_crash_of_the_node_leaves_no_files(stuck: Compacting) -> None:
    """The process ends with its node; see below."""
    os.kill(stuck.processes[0].pid, signal.SIGKILL)
    assert stuck.written()
    settle(stuck.node.store)
    stuck.node.store.close()
    again = Node(fs=RealFileSystem(), directory=str(stuck.directory))  # type: ignore[arg-type]
    assert not stuck.written()
    assert again.contents() == stuck.before


NODE = """
import os, signal, sys, time
import msgspec
from broker.io.environment import start_compaction
from broker.partition.cleaning.helper import Rewrite

process = start_compaction(sys.argv[1])
process.send(msgspec.msgpack.encode(Rewrite(b"")))
while not process.poll():
    time.sleep(0.01)
os.kill(process.pid, signal.SIGSTOP)
print(process.pid, flush=True)
signal.pause()
"""


def test_a_process_ends_when_its_node_is_killed(tmp_path: Path) -> None:
    """It is stopped, so that only the system can end it: a busy process does not notice that nobody listens."""
    with subprocess.Popen([sys.executable, "-c", NODE, str(tmp_path / "rewriting")], stdout=subprocess.PIPE, text=True) as node:
        assert node.stdout is not None
        pid = int(node.stdout.readline())
        process = psutil.Process(pid)
        assert Path(f"/proc/{pid}/oom_score_adj").read_text() == "1000\n", "when memory is short, it ends before the node"
        node.kill()
        process.wait(30)


@pytest.mark.parametrize(("node", "version", "text"), [(0, "0", ""), (os.getpid(), "0", "restart the node")], ids=["orphan", "upgrade"])
def test_a_process_refuses_to_work_for_others(node: int, version: str, text: str) -> None:
    command = [sys.executable, "-m", "chronik", "compact", str(node), version]
    done = subprocess.run(command, input=b"", capture_output=True, check=False)
    assert text in done.stderr.decode() and done.returncode == (2 if text else 0) and not done.stdout
