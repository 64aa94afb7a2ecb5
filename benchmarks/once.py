"""The cost of `Record.id` and `Record.is_new`, each beside the same work without it. `python -m benchmarks.once`

- send, asend, send_many: the sender's CPU time for a small JSON value with a key, on one node. `asend` has 200 callers. The peer adds no id.
- is_new: the statements that PostgreSQL logs for a transaction that updates one row, and the time that it takes. The peer does not call `is_new`.

The two sides take turns, and the median of the rounds' ratios counts.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import median, quantiles
from uuid import uuid4

import psycopg

import chronik
from benchmarks.postgres import MISSING, Postgres, find_programs
from chronik._clock import wall_time
from chronik._kafka.records.reader import Record
from chronik._topics.ids import Id
from chronik._topics.link import Link
from chronik._topics.record import Key, key_bytes
from chronik.testing import Cluster

CALLERS = 200
TRANSACTIONS = 50


@dataclass
class Order:
    number: int
    customer: str = "ada"
    drink: str = "espresso"


class TopicWithoutIds(chronik.Topic[Order]):
    def _record(self, link: Link | None, value: Order, key: Key, id: Id | None, headers: Sequence[tuple[str, bytes]]) -> Record:
        data = self._values.encode(value, None if link is None else link.schemas)
        return Record(0, int(1000 * wall_time()), key_bytes(key), data, headers)


def send(topic: chronik.Topic[Order], total: int) -> None:
    for number in range(total):
        topic.send(Order(number), key=number)


def asend(topic: chronik.Topic[Order], total: int) -> None:
    async def call() -> None:
        for number in range(total // CALLERS):
            await topic.asend(Order(number), key=number)

    async def call_all() -> None:
        await asyncio.gather(*(call() for _ in range(CALLERS)))

    asyncio.run(call_all())


def send_many(topic: chronik.Topic[Order], total: int) -> None:
    topic.send_many(map(Order, range(total)), key=lambda order: order.number)


def cpu_us(work: Callable[[chronik.Topic[Order], int], None], topic: chronik.Topic[Order], total: int) -> float:
    began_s = time.process_time()
    work(topic, total)
    return 1e6 * (time.process_time() - began_s) / total


def transaction_us(connection: psycopg.Connection, asks: bool, total: int = TRANSACTIONS) -> float:
    began_s = time.perf_counter()
    for _ in range(total):
        record = chronik.Record(None, topic="orders", group="billing", id=uuid4().hex)
        with connection.transaction():
            if not asks or record.is_new(using=connection):
                connection.execute("update totals set cents = cents + 1")
    return 1e6 * (time.perf_counter() - began_s) / total


def statements(server: Postgres, url: str, asks: bool) -> int:
    """Those of one transaction, with its BEGIN and COMMIT."""
    log = server.home / "log"
    with psycopg.connect(url, autocommit=True, options="-c log_statement=all") as connection:
        before = log.read_text().count("LOG:")
        transaction_us(connection, asks, total=1)
        return log.read_text().count("LOG:") - before


def compare(name: str, unit: str, ours: Callable[[], float], peer: Callable[[], float], rounds: int) -> None:
    """The first round warms up."""
    pairs = [(ours(), peer()) for _ in range(rounds + 1)][1:]
    low, ratio, high = quantiles(own / other for own, other in pairs)
    figures = f"{median(own for own, _ in pairs):,.1f} {unit}, without {median(other for _, other in pairs):,.1f}"
    print(f"{name}: {figures}; ratio {ratio:.2f} (quartiles {low:.2f}–{high:.2f})", flush=True)


def measure_ids(rounds: int) -> None:
    with Cluster(1):
        for work, total in ((send, 100), (asend, 2000), (send_many, 5000)):
            ours = partial(cpu_us, work, chronik.Topic("with", Order), total)
            peer = partial(cpu_us, work, TopicWithoutIds("without", Order), total)
            compare(work.__name__, "µs of CPU", ours, peer, rounds)


def measure_is_new(rounds: int) -> None:
    programs = find_programs()
    if programs is None:
        raise SystemExit(MISSING)
    with Postgres(programs) as server, psycopg.connect(server.url(), autocommit=True) as connection:
        chronik.create_outbox(connection)
        connection.execute("create table totals as select 0 as cents")
        print(f"is_new: {statements(server, server.url(), asks=True)} statements, without {statements(server, server.url(), asks=False)}")
        compare("is_new", "µs", partial(transaction_us, connection, True), partial(transaction_us, connection, False), rounds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=41)
    rounds = parser.parse_args().rounds
    measure_ids(rounds)
    measure_is_new(rounds)


if __name__ == "__main__":
    main()
