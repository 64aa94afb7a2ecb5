"""An empty job on Chronik. Its worker is `chronik run`."""

from __future__ import annotations

import os

import uvloop

import chronik
from benchmarks.peers.journal import note_begin
from benchmarks.peers.sending import CONCURRENCY, URL, send_from_tasks

jobs = chronik.Topic("jobs", int, url=os.environ[URL])


@jobs.handler(group="bench", concurrency=CONCURRENCY)
async def job(number: int) -> None:
    note_begin(number)


if __name__ == "__main__":
    uvloop.run(send_from_tasks(jobs.asend))
