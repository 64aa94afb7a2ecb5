"""The spare memory and its guard, with the kernel's files as stand-ins. tests/integration/broker/node/test_memory_limit.py has a real limit."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from broker.io.guard import Guard
from broker.io.machine import BUDGET_BYTES_MIN, MIB, NODE_BYTES_MIN, shared_budget_bytes
from broker.io.spare import PORTION_BYTES_MIN, RESERVE_BYTES_MAX, Memory
from tests.support.processes import wait_until

GIB = 1024 * MIB


@pytest.fixture
def memory_with(tmp_path, monkeypatch):
    monkeypatch.setattr("wal.system.physical_memory_bytes", lambda: 64 * GIB)

    def make(files):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(str(text))
        return Memory(tmp_path)

    return make


@pytest.mark.parametrize(
    ("folder", "limit", "stat"),
    [
        ("memory/", "memory.limit_in_bytes", "rss {0}\nshmem {1}\ntotal_cache {2}\ntotal_rss {0}\ntotal_shmem {1}"),
        ("", "memory.max", "anon {0}\nfile {2}\nshmem {1}\nslab_reclaimable {2}"),
    ],
    ids=["v1", "v2"],
)
def test_the_page_cache_counts_as_spare(memory_with, folder, limit, stat):
    group = f"sys/fs/cgroup/{folder}"
    memory = memory_with({group + limit: 500 * MIB, group + "memory.stat": stat.format(240 * MIB, 10 * MIB, 250 * MIB)})
    assert (memory.is_limited, memory.spare_bytes()) == (True, 200 * MIB)
    assert (memory.portion(128 * MIB), memory.portion(1000)) == (50 * MIB, 1000)
    memory_with({group + "memory.stat": stat.format(460 * MIB, 0, 0)})
    assert (memory.spare_bytes(), memory.portion(128 * MIB)) == (-10 * MIB, PORTION_BYTES_MIN)


def test_a_higher_limit_counts_if_neighbours_fill_it(memory_with):
    own = {"sys/fs/cgroup/pod/node/memory.max": 500 * MIB, "sys/fs/cgroup/pod/node/memory.stat": "anon 0"}
    above = {"sys/fs/cgroup/pod/memory.max": 1000 * MIB, "sys/fs/cgroup/pod/memory.stat": f"anon {900 * MIB}"}
    assert memory_with({"proc/self/cgroup": "0::/pod/node", **own, **above}).spare_bytes() == 50 * MIB


def test_without_a_limit_the_machine_counts(memory_with):
    assert memory_with({"sys/fs/cgroup/memory.max": "max"}).spare_bytes() == 64 * GIB - RESERVE_BYTES_MAX
    memory = memory_with({"proc/meminfo": f"MemFree: 1 kB\nMemAvailable: {3 << 20} kB\nSwapFree: {1 << 20} kB"})
    assert (memory.is_limited, memory.spare_bytes(), memory.portion(128 * MIB)) == (False, 4 * GIB - RESERVE_BYTES_MAX, 128 * MIB)


def test_nodes_that_share_little_memory_get_smaller_budgets():
    assert shared_budget_bytes(3 * NODE_BYTES_MIN, 3) == BUDGET_BYTES_MIN
    assert shared_budget_bytes(16 * GIB, 3) == 4 * GIB
    assert 8 * shared_budget_bytes(16 * GIB, 8) < 15 * GIB


@pytest.mark.slow
def test_the_guard_kills_the_largest_helper_and_only_as_many_as_needed(caplog):
    program = "import sys; held = b'x' * int(sys.argv[1]); print(flush=True); sys.stdin.read()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        subprocess.Popen([sys.executable, "-c", program, "1"], **pipes) as small,
        subprocess.Popen([sys.executable, "-c", program, str(50 * MIB)], **pipes) as large,
    ):
        memory = SimpleNamespace(is_limited=True, limit_bytes=500 * MIB, reserve_bytes=50 * MIB, below_limit_bytes=lambda: 26 * MIB)
        guard = Guard(memory)
        for one in (small, large):
            one.stdout.readline()
            guard.watch(one)
        memory.below_limit_bytes = lambda: 24 * MIB if large.poll() is None else 74 * MIB
        assert large.wait(60) != 0
        wait_until("the warning", lambda: "nearly used up its 500 MiB" in caplog.text)
        assert small.poll() is None
