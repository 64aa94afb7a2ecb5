"""An application written against 0.6.0. A release runs it first, and today's code goes on from there. Each step prints its result as JSON.

A script, so that it runs on the package of either version: `python -P warehouse.py STEP`, in the folder of its files.
"""

import asyncio
import json
import queue
import sqlite3
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta

import chronik

FAR_AWAY = datetime(2200, 1, 1, tzinfo=UTC)
REJECTED = ("open", "foreign", "resent", "resent-later", "discarded")

parcels = chronik.Topic("parcels", str, timeout=120)
deliveries = chronik.Topic("deliveries", str, timeout=120)
labels = chronik.Topic("labels", str, timeout=120)
reminders = chronik.Topic("reminders", str, timeout=120)
tiered_reminders = chronik.Topic("reminders-tiered", str, timeout=120)
calls = queue.Queue()
failing = set()
"""The values whose calls fail in this process."""


@parcels.handler(group="shipping", backoff=timedelta(days=300))
def ship(parcel: str, record: chronik.Record[str]) -> None:
    with closing(sqlite3.connect("warehouse.db", timeout=60)) as connection, connection:
        connection.execute("begin immediate")
        is_new = record.is_new(using=connection, keep=timedelta(days=36_500))
    calls.put([parcel, record.attempt, is_new])
    if parcel in failing:
        raise chronik.Reject("no such address") if parcel in REJECTED else ConnectionError("the carrier is down")


@deliveries.handler(group="couriers", rate="100/s", per_key=2)
def deliver(delivery: str) -> None:
    calls.put(delivery)


@labels.handler(group="printing", latest=True)
def print_label(label: str) -> None:
    calls.put(label)


@reminders.handler(group="reminding")
def remind(reminder: str) -> None:
    calls.put(reminder)


@tiered_reminders.handler(group="reminding")
def remind_from_tiers(reminder: str) -> None:
    calls.put(reminder)


@chronik.every(timedelta(seconds=1), name="stock")
def count_stock(due: datetime) -> None:
    calls.put(int(due.timestamp()))
    if "stock" in failing:
        raise chronik.Retry(after=5)


@chronik.every("* * * * *", zone="Europe/Berlin", name="report")
def report(due: datetime) -> None:
    calls.put(int(due.timestamp()))


def handle(name, count, *values_that_fail):
    """Run a handler until it has had `count` calls, and return all of its calls."""
    failing.update(values_that_fail)
    return asyncio.run(wait_for_calls(globals()[name], int(count))) + list(calls.queue)


async def wait_for_calls(handler, count):
    async with chronik.running(handler):
        return [await asyncio.to_thread(calls.get, timeout=120) for _ in range(count)]


def send(topic, *values):
    """A value is its own key up to a colon. One that begins with `delayed` never becomes due."""
    for value in values:
        globals()[topic].send(value, key=value.partition(":")[0], at=FAR_AWAY if value.startswith("delayed") else None)


def send_parcel_with_id():
    with closing(sqlite3.connect("warehouse.db")) as connection, connection:
        chronik.create_outbox(connection)
    parcels.send("chosen", id="parcel-1")


if __name__ == "__main__":
    step = globals()[sys.argv[1]]
    print(json.dumps(step(*sys.argv[2:])))
