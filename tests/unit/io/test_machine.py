"""Memory and file descriptors of the machine or container."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from broker.io.machine import BUDGET_BYTES_MIN, cores, descriptors_for_clients, descriptors_for_peers, memory_budget_bytes, memory_bytes


def test_memory_budget_follows_the_container_limit_or_the_configuration(tmp_path: Path) -> None:
    machine = memory_bytes(tmp_path)
    assert machine == memory_bytes(Path("/nowhere"))
    group = tmp_path / "sys/fs/cgroup"
    group.mkdir(parents=True)
    (group / "memory.max").write_text("max\n")
    assert memory_bytes(tmp_path) == machine
    (group / "memory.max").write_text("104857600\n")
    assert memory_bytes(tmp_path) == 104_857_600
    assert memory_budget_bytes(5_000) == 5_000
    assert memory_budget_bytes(-1) >= BUDGET_BYTES_MIN


def test_descriptor_limit_is_raised_and_a_part_is_reserved() -> None:
    program = (
        "import resource\n"
        "from wal.system import raise_descriptor_limit\n"
        "resource.setrlimit(resource.RLIMIT_NOFILE, (64, 400))\n"
        "print(raise_descriptor_limit(), resource.getrlimit(resource.RLIMIT_NOFILE))\n"
    )
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "400 (400, 400)\n"
    assert descriptors_for_clients(1024) == 768
    assert descriptors_for_clients(400) == 200
    assert descriptors_for_clients(1 << 20) == 786_432


def test_descriptors_for_peers_are_enough_for_96_brokers() -> None:
    assert descriptors_for_peers(65_536) >= 4 * 3 * 32
    assert descriptors_for_peers(1024) == 128


@pytest.mark.parametrize(
    ("own", "files"),
    [
        ("0::/a/b", {"a/memory.max": "1000", "a/b/memory.max": "max", "a/cpu.max": "max 100", "a/b/cpu.max": "350 100"}),
        (
            "2:memory:/a\n1:cpu,cpuacct:/b",
            {"memory/a/memory.limit_in_bytes": "1000", "cpu/b/cpu.cfs_quota_us": "350", "cpu/b/cpu.cfs_period_us": "100"},
        ),
    ],
)
def test_limits_of_the_own_cgroup_and_its_parents_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, own: str, files: dict[str, str]) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: range(32))
    for name, text in {"proc/self/cgroup": own, **{f"sys/fs/cgroup/{name}": text for name, text in files.items()}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert (memory_bytes(tmp_path), cores(tmp_path)) == (1000, 3)
