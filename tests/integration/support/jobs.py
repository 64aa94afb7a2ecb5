"""A queue with jobs in every state, for the tests of `chronik jobs`, its routes and its pages."""

import json
import time
from contextlib import contextmanager

from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.commands import ctl
from tests.support.conditions import WAIT_S
from tests.support.processes import wait_until

ENVIRONMENT = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
HOSTILE = "<img src=x onerror=alert(1)>\x1b[2J\u202e$(id)"
STATES = {"running": 1, "retrying": 1, "delayed": 1, "waiting": 2, "dying": 0, "dead": 3}
APPLICATION = """
import asyncio, os, chronik
orders = chronik.Topic("orders", str)

def note(text):
    with open("notes", "a") as notes:
        print(text, file=notes)

@orders.handler(group="billing", ordered=True, backoff=3000, max_backoff=3000)
async def bill(order: str):
    if order == "slow":
        await asyncio.Event().wait()
    if order == "flaky" and not os.path.exists("mended"):
        raise ConnectionError("gateway refused")
    if order.startswith("typo") and not os.path.exists("mended"):
        raise chronik.Reject(f"unknown card in {order}")
    note(f"billed {order}")

@orders.handler(group="shipping")
def ship(order: str):
    note(f"shipped {order}")
"""


def client_of(cluster, **options):
    return Client(parse_servers(cluster.bootstrap), WAIT_S, **options)


def send(cluster, topic, *jobs, delay_ms=0, age_ms=0):
    """Each job is a key and a value."""
    now_ms = round(1000 * time.time())
    headers = [(DELIVER_AT, b"%d" % (now_ms + delay_ms))] if delay_ms else []
    with client_of(cluster) as client, Producer(client) as producer:
        producer.write(topic, [Record(0, now_ms - age_ms, key.encode(), value.encode(), headers) for key, value in jobs])


def run(cluster, line, **options):
    return ctl(cluster, f"{line} --timeout 60", **options)


def data(cluster, line, **options):
    return json.loads(run(cluster, f"{line} --format json", **options))


@contextmanager
def shop(cluster, folder):
    """Runs the handlers, and waits until `billing` has STATES. Yields a function that returns what they have done."""
    with client_of(cluster) as client:
        topics.create(client, "orders", 1, -1, {})
    send(cluster, "orders", ("ada", "flaky"), ("ada", "tea"), ("ada", "cake"), ("bob", "typo 1"), ("cy", "typo 2"), (HOSTILE, f"typo {HOSTILE}"))
    send(cluster, "orders", ("dan", "slow"))
    send(cluster, "orders", ("eve", "later"), delay_ms=7_200_000)
    (folder / "shop.py").write_text(APPLICATION)
    (folder / "notes").touch()
    with started(folder, f"chronik://{cluster.bootstrap}", *CHRONIK, "run", "shop"):
        wait_until("jobs in all states", lambda: data(cluster, "jobs billing")["states"] == STATES)
        yield lambda: (folder / "notes").read_text().splitlines()
