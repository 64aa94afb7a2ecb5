"""Threads that compute for long sleep while the node writes; the event loop never does."""

from __future__ import annotations

import asyncio
from threading import Event, Thread
from types import SimpleNamespace

import pytest

from broker.io.disk import READ_THREADS, NodeDisk
from broker.io.pauses import PAUSES, WORK_S, WRITING_S, Pauses
from tests.unit.wal.helpers import add, new_store, write
from wal.pauses import give_way


class Time:
    def __init__(self) -> None:
        self.now_s, self.rests = 100.0, 0
        self.pauses = Pauses(lambda: self.now_s, self.sleep)

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds
        self.rests += 1

    def work(self, steps: int) -> int:
        """Two steps take longer than WORK_S. Returns the number of rests."""
        before = self.rests
        for _ in range(steps):
            self.now_s += 0.6 * WORK_S
            give_way()
        return self.rests - before


def test_long_work_rests_only_while_the_node_writes() -> None:
    time = Time()
    assert time.pauses.run(time.work, 10) == 0
    time.pauses.on_flush()
    assert time.pauses.run(time.work, 10) == 5
    assert time.pauses.run(time.work, 1) == 0
    time.now_s += WRITING_S
    assert time.pauses.run(time.work, 10) == 0


def test_other_threads_never_rest() -> None:
    time = Time()
    time.pauses.on_flush()
    other = Thread(target=time.work, args=(10,))
    time.pauses.run(lambda: (other.start(), other.join()))
    time.work(10)
    assert time.rests == 0


@pytest.mark.parametrize(("size", "for_client", "rests"), [(40, True, True), (3_000, True, False), (40, False, False)])
async def test_only_a_client_that_reads_small_entries_gives_way(monkeypatch: pytest.MonkeyPatch, size: int, for_client: bool, rests: bool) -> None:
    _, store, log = new_store()
    for _ in range(100):
        write(store, log, 3, size)
    slept: list[float] = []
    monkeypatch.setattr(PAUSES, "_sleep", slept.append)
    monkeypatch.setattr("broker.io.pauses.WORK_S", 0.0)
    monkeypatch.setattr("broker.io.pauses.WRITING_S", 1e6)
    monkeypatch.setattr(PAUSES, "_writing_until_s", 0.0)
    loop = asyncio.get_running_loop()
    disk, flushed, read = NodeDisk(loop), loop.create_future(), loop.create_future()
    try:
        add(log)
        flush, job = store.next_flush(), log.read_job(1, 1 << 20)
        assert flush is not None
        disk.submit_flush(flush, flushed.set_result)
        assert await flushed is None
        (disk.submit_read if for_client else disk.submit_catch_up)(job, read.set_result)
        assert await read is None
    finally:
        disk.stop()
    assert job.entries and bool(slept) == rests


async def test_a_replica_catches_up_while_clients_occupy_all_their_threads() -> None:
    loop = asyncio.get_running_loop()
    disk, read, release = NodeDisk(loop), loop.create_future(), Event()
    try:
        for _ in range(READ_THREADS):
            disk.submit_read(SimpleNamespace(run=release.wait), lambda error: None)
        disk.submit_catch_up(SimpleNamespace(run=lambda: None), read.set_result)
        assert await asyncio.wait_for(read, 60) is None
    finally:
        release.set()
        disk.stop()
