"""The caller's side of each queue: `python -m benchmarks.peers.with_NAME FIRST SECONDS CALLERS PAUSE_S`.

Each caller waits for the confirmation of a job before it sends the next. The program prints the number of jobs, its seconds and its CPU seconds.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from benchmarks.peers.journal import shared

URL = "BENCH_URL"
"""The variable with the address of the queue's store."""
CONCURRENCY = 100
"""Of each worker."""


class _Run:
    """Hands out the numbers of jobs until its time is over. The job before the first opens the connections."""

    def __init__(self) -> None:
        first, seconds, callers, pause_s = sys.argv[1:]
        self.first = int(first)
        self.callers = int(callers)
        self.pause_s = float(pause_s)
        self._seconds = float(seconds)
        self._next = count(self.first + 1)

    def begin(self) -> None:
        self._began_s = time.time()
        self._cpu_s = time.process_time()

    def numbers(self) -> Iterator[int]:
        sent = shared().sent
        while (now_s := time.time()) < self._began_s + self._seconds:
            number = next(self._next)
            sent[number] = now_s
            yield number

    def report(self) -> None:
        jobs = next(self._next) - self.first - 1
        print(json.dumps([jobs, time.time() - self._began_s, time.process_time() - self._cpu_s]))


async def send_from_tasks(send: Callable[[int], Awaitable[object]]) -> None:
    run = _Run()

    async def call() -> None:
        for number in run.numbers():
            await send(number)
            if run.pause_s:
                await asyncio.sleep(run.pause_s)

    await send(run.first)
    run.begin()
    await asyncio.gather(*(call() for _ in range(run.callers)))
    run.report()


def send_from_threads(send: Callable[[int], object]) -> None:
    run = _Run()

    def call(_: int) -> None:
        for number in run.numbers():
            send(number)
            if run.pause_s:
                time.sleep(run.pause_s)

    send(run.first)
    run.begin()
    with ThreadPoolExecutor(run.callers) as threads:
        list(threads.map(call, range(run.callers)))
    run.report()
