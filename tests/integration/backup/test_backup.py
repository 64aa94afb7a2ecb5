"""The commands of docs/operations/backup-to-files.md on a machine with workers."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from cli import completeness
from tests.integration.support.commands import kraft_ctl
from tests.integration.support.machine import Load, Machine, read_all, running
from tests.support.processes import ROOT

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs" / "operations" / "backup-to-files.md").read_text()


def verify(path: Path) -> tuple[int, str]:
    done = kraft_ctl(None, "verify-data", str(path))
    return done.returncode, done.stdout


def test_a_backup_has_all_workers_and_comes_up(tmp_path: Path) -> None:
    home, copy = tmp_path / "home", tmp_path / "check"
    home.mkdir()
    save, unpack, restore = (line[2:] for line in PAGE.splitlines() if line.startswith("$ ") and "backup-1" in line)

    def run(command: str) -> None:
        assert command.count("/var/") == command.count("/var/lib/chronik")
        subprocess.run(["bash", "-c", command.replace("/var/lib/chronik", str(home))], cwd=tmp_path, check=True)

    with running(Machine(home)) as machine:
        load = Load(machine, "orders")
        load.progress()
        count = load.stop()
        assert completeness.check(home) == ([], [])
        machine.supervisor.terminate()
        assert machine.supervisor.wait(60) == 0
        run(save)
        assert [path for path in (*home.glob("data*/**/*"), tmp_path / "backup-1.tar.gz") if path.stat().st_mode & 0o007] == []
        (home / "data-worker-3").mkdir()  # added after the backup
        run(restore)
        machine.start()
        machine.wait_healthy()
        assert len(machine.workers()) == 3 and read_all(machine, "orders", count) == list(range(count))

    run(unpack)
    assert verify(copy)[0] == 0
    assert [len(part) for part in completeness.check(copy / "data")] == [0, 2]
    code, text = verify((copy / "data").rename(tmp_path / "alone"))
    assert code == 1 and text.count("MISSING") == 2 and "alone-worker-2, the directory of worker 2" in text
    shutil.rmtree(copy / "data-worker-2" / "journal")
    assert completeness.check(copy).missing == [f"{copy}/data, the directory of worker 0 (broker 1)", f"{copy}/data-worker-2 has no journal file"]
