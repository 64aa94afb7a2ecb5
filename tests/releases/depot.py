"""An application written against 0.7.0. A release runs it first, and today's code goes on from there. Each step prints its result as JSON.

A script, so that it runs on the package of either version: `python -P depot.py STEP`.
"""

import asyncio
import json
import queue
import sys
from datetime import UTC, datetime

import chronik

FAR_AWAY = datetime(2200, 1, 1, tzinfo=UTC)

pallets = chronik.Topic("pallets", str, timeout=120)
calls = queue.Queue()


@pallets.handler(group="loading", rate="1000/d", burst=50)
def load(pallet: str, record: chronik.Record[str]) -> None:
    calls.put([pallet, record.is_last_attempt])
    if pallet.startswith("broken"):
        raise chronik.Reject("it is broken")


def handle(count):
    """Run the handler until it has had `count` calls, and return all of its calls."""
    return asyncio.run(wait_for_calls(int(count))) + list(calls.queue)


async def wait_for_calls(count):
    async with chronik.running(load):
        return [await asyncio.to_thread(calls.get, timeout=120) for _ in range(count)]


def send(*values):
    """One that begins with `delayed` never becomes due."""
    for value in values:
        pallets.send(value, key=value, at=FAR_AWAY if value.startswith("delayed") else None)


if __name__ == "__main__":
    step = globals()[sys.argv[1]]
    print(json.dumps(step(*sys.argv[2:])))
