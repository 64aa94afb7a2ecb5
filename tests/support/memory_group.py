"""A cgroup with a memory limit, below that of the test. It stands for a container, and needs root and cgroup v1."""

import os
import signal
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import chronik
from broker.io.machine import text_of
from tests.support.processes import wait_until


class MemoryGroup:
    def __init__(self, path):
        self.path = path
        self.enter = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(path / "cgroup.procs")]
        self.program = [*self.enter, *chronik.program()]

    def pids(self):
        return [int(one) for one in text_of(self.path / "cgroup.procs").split()]

    def number(self, file, name):
        return int(dict(line.split() for line in text_of(self.path / file).splitlines())[name])

    @property
    def kills(self):
        return self.number("memory.oom_control", "oom_kill")

    def end_processes(self):
        for pid in self.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return not self.pids()


@contextmanager
def memory_group(limit_bytes):
    own = [line.split(":", 2)[2] for line in text_of(Path("/proc/self/cgroup")).splitlines() if ":memory:" in line]
    if not own:
        pytest.skip("needs the memory controller of cgroup v1")
    group = MemoryGroup(Path(f"/sys/fs/cgroup/memory{own[0]}/chronik-test-{os.getpid()}"))
    try:
        group.path.mkdir()
    except OSError as error:
        pytest.skip(f"needs root, to create a cgroup: {error}")
    try:
        (group.path / "memory.limit_in_bytes").write_text(str(limit_bytes))
        yield group
    finally:
        wait_until("the processes of the cgroup to end", group.end_processes)
        group.path.rmdir()
