"""Handlers in production, on three nodes. `python -m benchmarks.handlers`

- hooks: empty handlers with a timeout and a hook around each call, beside the same without them. It prints the ratio of their rates, and the
  worker's CPU time for a value. The sides take turns, and the median of the rounds counts.
- outage: handlers call a service that takes 20 ms, while values keep coming. The service refuses all calls for a while, so the values fail and
  wait for their retries. It prints the rate in each of the five seconds after its return, as a share of the rate before the outage.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from itertools import count
from statistics import median
from typing import NamedTuple

import chronik
from chronik._topics.hooks import call_hooks
from chronik.testing import Cluster

SERVICE_S = 0.02
SERVICE_CALLS = 20
USUAL_S = 5
RECOVERY_S = 5
_groups = (f"g{number}" for number in count())


@dataclass
class Order:
    number: int
    customer: str = "ada"


class Cost(NamedTuple):
    rate: float
    cpu_us: float


def plain_hook(record: chronik.Record[Order]) -> Iterator[None]:
    yield


async def async_hook(record: chronik.Record[Order]) -> AsyncIterator[None]:
    yield


async def empty_cost(topic: chronik.Topic[Order], total: int, hook: Callable[[chronik.Record[Order]], object] | None) -> Cost:
    call_hooks.clear()
    if hook is not None:
        chronik.around_call(hook)
    numbers = count(1)
    marks: asyncio.Queue[tuple[float, float]] = asyncio.Queue()

    @topic.handler(group=next(_groups), concurrency=200, timeout=None if hook is None else 30)
    async def handle(order: Order) -> None:
        if next(numbers) in (1, total):
            marks.put_nowait((time.perf_counter(), time.process_time()))

    async with chronik.running(handle):
        began_s, cpu_before_s = await marks.get()
        ended_s, cpu_after_s = await marks.get()
    return Cost(total / (ended_s - began_s), 1e6 * (cpu_after_s - cpu_before_s) / total)


async def hooks(total: int, rounds: int) -> None:
    topic = chronik.Topic("empty", Order)
    await topic.asend_many(map(Order, range(total)))
    sides = {"no hook": None, "a plain hook": plain_hook, "an async hook": async_hook}
    turns = [{name: await empty_cost(topic, total, hook) for name, hook in sides.items()} for _ in range(rounds)]
    call_hooks.clear()
    for name in sides:
        ratios = [turn[name].rate / turn["no hook"].rate for turn in turns]
        figures = f"{median(turn[name].rate for turn in turns):,.0f} a second, {median(turn[name].cpu_us for turn in turns):.1f} µs of CPU"
        print(f"{name}: {figures}; ratio {median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})", flush=True)


class Service:
    """Something outside that handlers call."""

    def __init__(self) -> None:
        self.has_callers = True
        self.is_down = False
        self.served = 0
        self.refused = 0

    async def call(self, order: Order) -> None:
        if self.is_down:
            self.refused += 1
            raise ConnectionRefusedError("the service is down")
        await asyncio.sleep(SERVICE_S)
        self.served += 1

    async def rate(self, seconds: float) -> float:
        before = self.served
        began_s = time.perf_counter()
        await asyncio.sleep(seconds)
        return (self.served - before) / (time.perf_counter() - began_s)


async def keep_sending(topic: chronik.Topic[Order], service: Service) -> None:
    """As many values as the handlers could do at best, also during the outage."""
    began_s = time.perf_counter()
    sent = 0
    while service.has_callers:
        await asyncio.sleep(0.1)
        wanted = round((time.perf_counter() - began_s) * SERVICE_CALLS / SERVICE_S)
        await topic.asend_many(map(Order, range(sent, wanted)))
        sent = wanted


async def outage(down_s: float) -> None:
    group = next(_groups)
    topic = chronik.Topic(group, Order)
    service = Service()
    handle = topic.handler(group=group, concurrency=SERVICE_CALLS)(service.call)
    sending = asyncio.create_task(keep_sending(topic, service))
    async with chronik.running(handle):
        while not await service.rate(1):
            pass
        usual = await service.rate(USUAL_S)
        service.is_down = True
        await asyncio.sleep(down_s)
        service.is_down = False
        shares = [await service.rate(1) / usual for _ in range(RECOVERY_S)]
    service.has_callers = False
    await sending
    print(f"outage: usually {usual:,.0f} a second; {service.refused:,} calls failed; then", *(f"{one:.2f}" for one in shares), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", default="hooks,outage")
    parser.add_argument("--values", type=int, default=30_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--down", type=float, default=20, help="the seconds of the outage")
    arguments = parser.parse_args()
    logging.getLogger("chronik").setLevel(logging.ERROR)
    with Cluster(3):
        if "hooks" in arguments.rows.split(","):
            asyncio.run(hooks(arguments.values, arguments.rounds))
        if "outage" in arguments.rows.split(","):
            asyncio.run(outage(arguments.down))


if __name__ == "__main__":
    main()
