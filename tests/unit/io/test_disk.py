"""Flushes run on a thread of their own."""

from __future__ import annotations

import asyncio
import threading

import pytest

from broker.io.disk import NodeDisk
from chronik._base.errors import FlushError


class Flush:
    size_bytes = 4096

    def __init__(self, error=None):
        self.error = error
        self.thread = ""

    def run(self):
        self.thread = threading.current_thread().name
        if self.error:
            raise self.error


@pytest.mark.parametrize("error", [None, FlushError("the disk has failed")])
async def test_stop_waits_for_a_flush_and_the_loop_gets_its_result(error):
    loop = asyncio.get_running_loop()
    disk, flush, done = NodeDisk(loop), Flush(error), loop.create_future()
    disk.submit_flush(flush, done.set_result)
    disk.stop()
    assert flush.thread.startswith("wal-flush")
    assert not done.done()
    assert await done is error
