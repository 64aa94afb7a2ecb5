"""The handlers that `site.py` runs. The first word of a job's name says how it behaves, and each call is noted in the file `calls`."""

import asyncio
import json
import os
import time
from contextlib import contextmanager
from datetime import datetime, timedelta
from pathlib import Path

import chronik
from chronik._kafka.client.sharing import membership
from chronik._topics.schedules import ticker

FOLDER = Path(os.environ["SITE_FOLDER"])
POLL_S = 0.05
RETRIES = {"attempts": 2, "backoff": 86_400}
"""A failed job comes again only when the operator runs it."""

membership.REFRESH_S = 0.5  # each new topic or partition would cost five seconds
ticker.LOOK_S = 0.5


def note(event, record, name):
    line = json.dumps([record.group, record.partition, record.key, event, name, record.attempt, record.id])
    with open(FOLDER / "calls", "a") as calls:
        calls.write(f"{line}\n")


def is_held(name):
    return name.startswith("slow") and not (FOLDER / "mended" / name).exists()


@contextmanager
def call(name, record):
    note("begin", record, name)
    try:
        yield
        if name.startswith("flaky") and record.attempt == 1:
            raise ConnectionError("the first attempt fails")
        if name.startswith("bad") and not (FOLDER / "mended" / name).exists():
            raise chronik.Reject("it is not mended")
    finally:
        note("end", record, name)


@chronik.Topic("orders", str).handler(group="billing", ordered=True, concurrency=30, **RETRIES)
def bill(name: str, record: chronik.Record[str]) -> None:
    with call(name, record):
        while is_held(name):
            time.sleep(POLL_S)


@chronik.Topic("edits", str).handler(group="search", latest=True, concurrency=30, **RETRIES)
async def index(name: str, record: chronik.Record[str]) -> None:
    with call(name, record):
        while is_held(name):
            await asyncio.sleep(POLL_S)


@chronik.every(timedelta(days=10_000), name="report")
def report(due: datetime, record: chronik.Record[datetime]) -> None:
    with call(f"run-{due.timestamp():.0f}", record):
        pass
