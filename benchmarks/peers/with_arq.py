"""An empty job on arq. Without arguments, the program is its worker, which keeps and logs no results."""

from __future__ import annotations

import os
import sys
from functools import partial

import uvloop
from arq import Worker, create_pool
from arq.connections import RedisSettings

from benchmarks.peers.journal import note_begin
from benchmarks.peers.sending import CONCURRENCY, URL, send_from_tasks

POLL_S = 0.002
"""The default is half a second."""
SETTINGS = RedisSettings.from_dsn(os.environ[URL])


async def job(_context: object, number: int) -> None:
    note_begin(number)


async def send() -> None:
    await send_from_tasks(partial((await create_pool(SETTINGS)).enqueue_job, job.__name__))


async def work() -> None:
    await Worker([job], redis_settings=SETTINGS, max_jobs=CONCURRENCY, poll_delay=POLL_S, keep_result=0, log_results=False).async_run()


if __name__ == "__main__":
    uvloop.run(send() if sys.argv[1:] else work())
