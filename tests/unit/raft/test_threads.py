"""Helper threads do not interrupt the event loop; the thread that starts them keeps its policy."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from broker.io.disk import PAUSE_S, NodeDisk
from raft.threads import starting_helper_threads

pytestmark = pytest.mark.skipif(os.sched_getscheduler(0) != os.SCHED_OTHER, reason="the tests run with a scheduling policy of their own")

POLICIES_WITH_GRPC = """
import asyncio, os
from raft.transport.poller import start_poller, stop_poller

async def main():
    before = set(os.listdir("/proc/self/task"))
    start_poller()
    print(os.sched_getscheduler(0), *{os.sched_getscheduler(int(thread)) for thread in set(os.listdir("/proc/self/task")) - before})
    stop_poller()

asyncio.run(main())
"""


def policies(start_with: int) -> tuple[int, int]:
    """The policy of a helper thread, and that of its creator afterwards."""

    def create() -> tuple[int, int]:
        if start_with != os.SCHED_OTHER:
            os.sched_setscheduler(0, start_with, os.sched_param(0))
        with starting_helper_threads(), ThreadPoolExecutor(1) as helper:
            found = helper.submit(os.sched_getscheduler, 0).result()
        return found, os.sched_getscheduler(0)

    with ThreadPoolExecutor(1) as creator:
        return creator.submit(create).result()


def test_only_the_new_threads_change() -> None:
    assert policies(os.SCHED_OTHER) == (os.SCHED_BATCH, os.SCHED_OTHER)


@pytest.mark.parametrize("chosen", [os.SCHED_BATCH, os.SCHED_IDLE])
def test_the_policy_of_the_operator_stays(chosen: int) -> None:
    assert policies(chosen) == (chosen, chosen)


def test_threads_start_although_the_system_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "sched_setscheduler", refuse)
    assert policies(os.SCHED_OTHER) == (os.SCHED_OTHER, os.SCHED_OTHER)


async def test_disk_threads_are_helper_threads() -> None:
    loop = asyncio.get_running_loop()
    disk, done, found = NodeDisk(loop), loop.create_future(), []
    disk.submit_read(SimpleNamespace(run=lambda: found.append(os.sched_getscheduler(0))), done.set_result)
    await done
    disk.stop()
    assert found == [os.SCHED_BATCH]


async def test_only_a_flush_after_a_pause_may_interrupt_other_threads() -> None:
    loop, clock, found = asyncio.get_running_loop(), SimpleNamespace(now_s=0.0), []
    disk = NodeDisk(loop, lambda: clock.now_s)

    def write_slowly() -> None:
        clock.now_s += 10 * PAUSE_S
        found.append(os.sched_getscheduler(0))

    for pause_s in (2 * PAUSE_S, 0, PAUSE_S / 2, 2 * PAUSE_S):
        clock.now_s += pause_s
        done = loop.create_future()
        disk.submit_flush(SimpleNamespace(run=write_slowly, size_bytes=4096), done.set_result)
        await done
    disk.stop()
    assert found == [os.SCHED_OTHER, os.SCHED_BATCH, os.SCHED_BATCH, os.SCHED_OTHER]


def test_the_threads_of_grpc_are_helper_threads() -> None:
    found = subprocess.run([sys.executable, "-c", POLICIES_WITH_GRPC], capture_output=True, check=True, text=True, timeout=60).stdout
    assert found.split() == [str(os.SCHED_OTHER), str(os.SCHED_BATCH)]
