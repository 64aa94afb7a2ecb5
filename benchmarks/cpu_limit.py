"""Limits the CPU time of processes, as a container's limit does. Needs root and control groups."""

from __future__ import annotations

from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
PERIOD_US = 100_000


class CpuLimit:
    """A control group (version 1 or 2) whose processes may together use `percent` of a core. None = no limit."""

    def __init__(self, name: str, percent: float | None) -> None:
        self._unified = (CGROUPS / "cgroup.controllers").is_file()
        self._path = (CGROUPS if self._unified else CGROUPS / "cpu") / name
        self._path.mkdir(exist_ok=True)
        self.set(percent)

    def set(self, percent: float | None) -> None:
        quota = None if percent is None else int(PERIOD_US * percent / 100)
        if self._unified:
            (self._path / "cpu.max").write_text(f"{quota or 'max'} {PERIOD_US}")
        else:
            (self._path / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (self._path / "cpu.cfs_quota_us").write_text(str(quota or -1))

    def add(self, pid: int) -> None:
        (self._path / "cgroup.procs").write_text(str(pid))

    def remove(self) -> None:
        """Remove the group. Its processes must have ended."""
        self._path.rmdir()
