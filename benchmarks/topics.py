"""`chronik.Topic` and its handlers on three nodes, each figure beside a peer in the same run. `python -m benchmarks.topics`

- write: the sender's CPU time for an awaited write of a small JSON value, with 200 callers. The peer is aiokafka with idempotence and `json.dumps`.
- slow: handlers that sleep for 100 ms, at a concurrency of 200, on one partition. The peer is the ideal of 2,000 a second.
- empty: handlers that do nothing, on a backlog. The peer is nats-py on JetStream with three replicas and fsync; it needs `nats-server` on the PATH.
- plain: the same with plain functions. The peer is coroutines. A second line has the CPU time for a value, which other load disturbs less.
- order: empty coroutines with 1,000 keys at random, and `ordered=True`. The peer is the same without order.
- start: the median time from a send to the start of its handler, beside 49 idle handlers. The peer is the handler alone.
- import: a new process that declares a topic, beside one that imports aiokafka.

A rate counts from the first value until the broker has confirmed that all are done. The two sides take turns, and the median of the rounds counts.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from statistics import median
from typing import NamedTuple

import nats
from aiokafka import AIOKafkaProducer
from nats.errors import Error as NatsError
from nats.js import JetStreamContext

import chronik
from chronik.testing import Cluster
from tools.harness.ports import free_base

CALLERS = 200
KEYS = 1000
NATS_BATCH = 500
HANDLERS = 50
_names = (f"t{number}" for number in count())


@dataclass
class Order:
    number: int
    customer: str = "ada"
    drink: str = "espresso"


class Handled(NamedTuple):
    """The figures of one backlog."""

    rate: float
    cpu_us: float


async def write_us(send: Callable[[Order], Awaitable[object]], total: int) -> float:
    async def call() -> None:
        for number in range(total // CALLERS):
            await send(Order(number, f"customer-{number % KEYS}"))

    await send(Order(0))
    started_s = time.process_time()
    await asyncio.gather(*(call() for _ in range(CALLERS)))
    return 1e6 * (time.process_time() - started_s) / total


async def our_write_us(total: int) -> float:
    topic = chronik.Topic(next(_names), Order)
    return await write_us(lambda order: topic.asend(order, key=order.customer), total)


async def aiokafka_write_us(cluster: Cluster, total: int) -> float:
    name = next(_names)
    cluster.create_topic(name)
    async with AIOKafkaProducer(**cluster.aiokafka_config(), enable_idempotence=True) as producer:
        return await write_us(lambda order: producer.send_and_wait(name, json.dumps(asdict(order)).encode(), order.customer.encode()), total)


async def our_rate(total: int, sleep_s: float = 0, ordered: bool = False) -> float:
    return (await handle_backlog(total, sleep_s, ordered)).rate


async def handle_backlog(total: int, sleep_s: float = 0, ordered: bool = False, is_plain: bool = False) -> Handled:
    topic = chronik.Topic(next(_names), Order)
    chance = Random(1)
    await topic.asend_many(map(Order, range(total)), key=lambda _: chance.randrange(KEYS))
    begun: list[float] = []
    has_all = asyncio.Event()
    loop = asyncio.get_running_loop()

    def plain(order: Order) -> None:
        begun.append(time.perf_counter())
        if len(begun) == total:
            loop.call_soon_threadsafe(has_all.set)

    async def coroutine(order: Order) -> None:
        begun.append(time.perf_counter())
        if len(begun) == total:
            has_all.set()
        if sleep_s:
            await asyncio.sleep(sleep_s)

    declare = topic.handler(group=topic.name, concurrency=CALLERS, ordered=ordered)
    async with chronik.running(declare(plain) if is_plain else declare(coroutine)):
        before_s = time.process_time()
        await has_all.wait()
    return Handled(total / (time.perf_counter() - begun[0]), 1e6 * (time.process_time() - before_s) / total)


async def job_start_ms(handlers: int) -> float:
    topic = chronik.Topic(next(_names), float)
    quiet = chronik.Topic("quiet", float)
    waits: asyncio.Queue[float] = asyncio.Queue()

    @topic.handler(group=topic.name)
    async def handle(sent_s: float) -> None:
        waits.put_nowait(time.perf_counter() - sent_s)

    begun: list[float] = []
    others = [quiet.handler(group=f"quiet{number}")(lambda value: begun.append(value)) for number in range(handlers - 1)]
    mark = time.perf_counter()
    await quiet.asend(mark)
    found = []
    async with chronik.running(handle, *others):
        while begun.count(mark) < len(others):
            await asyncio.sleep(0.1)
        for _ in range(150):
            await topic.asend(time.perf_counter())
            found.append(await waits.get())
            await asyncio.sleep(0.03)
    return 1000 * median(found)


async def nats_rate(url: str, total: int) -> float:
    name = next(_names)
    async with await nats.connect(url) as connection:
        stream = connection.jetstream(timeout=60)
        await _add_stream(stream, name)
        for first in range(0, total, NATS_BATCH):
            await asyncio.gather(*(stream.publish(name, json.dumps(asdict(Order(one))).encode()) for one in range(first, first + NATS_BATCH)))
        subscription = await stream.pull_subscribe(name, "workers")
        started_s = 0.0
        left = total
        while left > 0:
            messages = await subscription.fetch(min(NATS_BATCH, left), timeout=60)
            started_s = started_s or time.perf_counter()
            for message in messages:
                Order(**json.loads(message.data))
                await message.ack()
            left -= len(messages)
        while (await subscription.consumer_info()).num_ack_pending:
            await asyncio.sleep(0.01)
        return total / (time.perf_counter() - started_s)


async def _add_stream(stream: JetStreamContext, name: str) -> None:
    """The servers may still be electing their leader."""
    for _ in range(60):
        try:
            await asyncio.wait_for(stream.add_stream(name=name, subjects=[name], num_replicas=3), 2)
            return
        except NatsError, TimeoutError:
            await asyncio.sleep(0.5)
    raise SystemExit("the NATS servers have formed no cluster")


@contextmanager
def nats_cluster() -> Iterator[str]:
    base = free_base(range(6))
    routes = ", ".join(f'"nats://127.0.0.1:{base + 3 + number}"' for number in range(3))
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        for number in range(3):
            file = Path(folder, f"{number}.conf")
            lines = (
                f'server_name: n{number}, listen: "127.0.0.1:{base + number}"',
                f'jetstream {{ store_dir: "{folder}/{number}", sync_interval: always }}',
                f'cluster {{ name: peers, listen: "127.0.0.1:{base + 3 + number}", routes: [{routes}] }}',
            )
            file.write_text("\n".join(lines))
            server = stack.enter_context(subprocess.Popen(["nats-server", "-c", file], stderr=subprocess.DEVNULL))
            stack.callback(server.terminate)
        yield f"nats://127.0.0.1:{base}"


async def start_ms(program: str) -> float:
    timed = f"import time; began = time.perf_counter(); {program}; print(1000 * (time.perf_counter() - began))"
    return float(subprocess.run([sys.executable, "-c", timed], stdout=subprocess.PIPE, check=True).stdout)


async def ideal_rate() -> float:
    return CALLERS / 0.1


def compare(name: str, unit: str, ours: Callable[[], Awaitable[float]], peer: Callable[[], Awaitable[float]], rounds: int) -> None:
    async def turns() -> list[tuple[float, float]]:
        return [(await ours(), await peer()) for _ in range(rounds)]

    print_pairs(name, unit, asyncio.run(turns()))


def compare_plain(total: int, rounds: int) -> None:
    pairs = [(asyncio.run(handle_backlog(total, is_plain=True)), asyncio.run(handle_backlog(total))) for _ in range(rounds)]
    print_pairs("plain", "a second", [(plain.rate, coroutine.rate) for plain, coroutine in pairs])
    print_pairs("plain", "µs of CPU", [(plain.cpu_us, coroutine.cpu_us) for plain, coroutine in pairs])


def print_pairs(name: str, unit: str, pairs: list[tuple[float, float]]) -> None:
    ratios = [own / other for own, other in pairs]
    figures = f"{median(one[0] for one in pairs):,.0f} {unit}, peer {median(one[1] for one in pairs):,.0f}"
    print(f"{name}: {figures}; ratio {median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", default="write,slow,empty,plain,order,start,import")
    parser.add_argument("--values", type=int, default=30_000, help="a multiple of 1,000")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    rows, total, rounds = arguments.rows.split(","), arguments.values, arguments.rounds
    if "import" in rows:
        compare("import", "ms", partial(start_ms, "import chronik; chronik.Topic('t', dict)"), partial(start_ms, "import aiokafka"), 3 * rounds)
    with Cluster(3) as cluster:
        if "write" in rows:
            compare("write", "µs of CPU", partial(our_write_us, total), partial(aiokafka_write_us, cluster, total), rounds)
        if "slow" in rows:
            compare("slow", "a second", partial(our_rate, total // 2, 0.1), ideal_rate, rounds)
        if "plain" in rows:
            compare_plain(total, rounds)
        if "order" in rows:
            compare("order", "a second", partial(our_rate, total, ordered=True), partial(our_rate, total), rounds)
        if "empty" in rows and shutil.which("nats-server") is None:
            print("empty: SKIPPED; it needs nats-server 2.10 or later: go install github.com/nats-io/nats-server/v2@latest")
        elif "empty" in rows:
            with nats_cluster() as url:
                compare("empty", "a second", partial(our_rate, total), partial(nats_rate, url, total), rounds)
        if "start" in rows:
            cluster.create_topic("quiet", partitions=3)
            compare("start", "ms", partial(job_start_ms, HANDLERS), partial(job_start_ms, 1), rounds)


if __name__ == "__main__":
    main()
