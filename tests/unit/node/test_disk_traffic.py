"""Health names other processes as the cause of a slow disk, if their writes explain it."""

import os
import subprocess
import sys

import pytest

from broker.node.health.disk_traffic import WINDOW_MS, DiskTraffic, Written, read_counters
from tests.unit.node import status_stand_in
from tests.unit.node.status_stand_in import run, view_of

MIB = 1 << 20
WRITE = "import os, sys; file = open(sys.argv[1], 'wb', 0); file.write(os.urandom(8 << 20)); os.fsync(file.fileno())"

node = status_stand_in.node


def test_the_counters_tell_this_process_from_another(tmp_path):
    devices = [tmp_path.stat().st_dev]
    before = read_counters(devices)
    if before is None:
        pytest.skip("the system does not count the writes to this directory")
    with (tmp_path / "own").open("wb", buffering=0) as file:
        file.write(os.urandom(4 * MIB))
        os.fsync(file.fileno())
    # The kernel adds the writes of a child to its parent's when that has waited for it, so the counters are read before.
    with subprocess.Popen([sys.executable, "-c", f"{WRITE}; print(flush=True)", tmp_path / "other"], stdout=subprocess.PIPE) as other:
        other.stdout.readline()
        after = read_counters(devices)
    assert 4 * MIB <= after.own_bytes - before.own_bytes < 8 * MIB
    assert after.others_bytes - before.others_bytes >= 7 * MIB


def test_a_file_system_without_a_device_has_no_counters():
    assert read_counters([]) is None
    assert read_counters([0]) is None


def test_writes_are_forgotten_after_the_window():
    traffic = DiskTraffic()
    traffic.note(0, Written(10, 1_000))
    traffic.note(2_000, Written(15, 9_000))
    traffic.note(WINDOW_MS, Written(17, 9_000))
    assert traffic.recent() == Written(7, 8_000)
    traffic.note(WINDOW_MS + 2_000, Written(18, 9_000))
    assert traffic.recent() == Written(3, 0)
    traffic.note(WINDOW_MS + 4_000, None)
    assert traffic.recent() == Written(0, 0)


@pytest.mark.parametrize(
    ("written", "addition"),
    [
        (Written(60 * MIB, 1536 * MIB), ". In about the last minute, other processes wrote 1.5 GiB to it, and this node 60.0 MiB"),
        (Written(MIB, 50 * MIB), ""),
        (Written(2048 * MIB, 200 * MIB), ""),
    ],
)
def test_a_slow_disk_is_blamed_on_a_neighbour_only_if_that_has_written_much(node, monkeypatch, written, addition):
    monkeypatch.setattr(DiskTraffic, "recent", lambda _: written)
    run(node)
    assert not [problem for problem in view_of(node).health()[1]["problems"] if problem["code"] == "disk_slow"]
    node.flush = (2_000, 0)
    (problem,) = [problem for problem in view_of(node).health()[1]["problems"] if problem["code"] == "disk_slow"]
    assert problem["reason"] == f"the disk is slow: an fsync took 2000 ms{addition}"
    assert ("a disk of its own" in problem["action"]) == bool(addition)
