"""Rests of background work."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from cli.pace import READ_BYTES, Pace, PacedFileSystem
from tests.support.processes import ROOT
from wal.filesystem import RealFileSystem


@pytest.mark.parametrize(("cores", "busy", "rests"), [(1, 0.1, False), (2, 0.1, False), (2, 0.7, True), (8, 5.0, False), (8, 7.0, True)])
def test_work_rests_only_if_no_core_is_spare(cores: int, busy: float, rests: bool) -> None:
    pace = Pace(cores, iter((100, 100 + busy)).__next__, 0)
    pace.allow(10)
    assert bool(pace.next(1)[0]) is rests


def test_rests_follow_the_load_and_end_in_long_work() -> None:
    pace = Pace(2, iter((0, 1, 1, 2, 10)).__next__, 0)
    pace.allow(10)
    assert [bool(pace.next(now_s)[0]) for now_s in (1, 2, 3, 10)] == [True, False, True, False]


def test_rests_interrupt_a_process_without_disturbing_its_pipes() -> None:
    program = """if True:
        import sys, time
        from cli.pace import Pace, paced
        Pace.next = lambda *_: (0.0001, 0.0001)
        rests, sleep = [], time.sleep
        time.sleep = lambda seconds: rests.append(sleep(seconds))
        with paced():
            sys.stdout.buffer.write(sys.stdin.buffer.read())
            while len(rests) < 3:
                pass
    """
    data = bytes(range(256)) * 20_000
    done = subprocess.run([sys.executable, "-E", "-c", program], cwd=ROOT, input=data, capture_output=True, check=True, timeout=60)
    assert done.stdout == data


@pytest.mark.parametrize("slow", [False, True])
def test_slow_work_reads_in_small_pieces(slow: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data, pace, read, lengths = os.urandom(3 * READ_BYTES), Pace(2, float, 0), os.pread, []
    (tmp_path / "segment").write_bytes(data)
    monkeypatch.setattr("wal.system.pread", lambda fd, length, position: lengths.append(length) or read(fd, length, position))
    pace.slow = slow
    with closing(PacedFileSystem(RealFileSystem(), pace).open(str(tmp_path / "segment"))) as file:
        assert file.pread(len(data) - 9, 7) == data[7:-2]
        assert file.pread(5 * READ_BYTES, 7) == data[7:]
    assert (max(lengths) == READ_BYTES) is slow
