"""An empty job on Chronik without asyncio, as a user of Dramatiq would write it. Its worker is `chronik run`."""

from __future__ import annotations

import os

import chronik
from benchmarks.peers.journal import note_begin
from benchmarks.peers.sending import CONCURRENCY, URL, send_from_threads

jobs = chronik.Topic("jobs", int, url=os.environ[URL])


@jobs.handler(group="bench", concurrency=CONCURRENCY)
def job(number: int) -> None:
    note_begin(number)


if __name__ == "__main__":
    send_from_threads(jobs.send)
