"""The outbox's relay between a PostgreSQL with its defaults and three nodes. `python -m benchmarks.outbox`

- rate: rows a second from the commit of a backlog until its three partitions have it, with the memory and CPU time of the process. The peer is the
  Debezium recipe of docs/guides/works-with.md, with the same values, and with Java's default compiler. It needs Java, Maven and curl.
- latency: the median from the start of a commit to the handler, beside that from the start of a direct send. Values come at 20 a second, and
  then so seldom that the relay is idle.
- idle: the CPU time of a relay without rows.
- snapshot: PostgreSQL's CPU time for a row, at 20 rows a second, after a million rows behind a held snapshot. They come in transactions of 100, each
  when the relay has moved the one before. The peer is a second server and relay with their first rows, at the same time, because the machine drifts.

The two sides take turns, and the median of the rounds counts. Two rounds before them warm both up.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

import psutil
import psycopg

import chronik
from chronik._cluster.handle import ClusterHandle
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.consuming.fetch import READ_COMMITTED
from chronik.testing import Cluster
from tests.conformance.applications import guide, programs
from tools.harness.ports import free_ports
from tools.harness.postgres import MISSING, Postgres, find_programs

WARM_UPS = 2
IDLE_S = 20
TRICKLE_ROWS = 600
FILL_ROWS = 100
VALUE = "json_build_object('number', n, 'customer', 'customer-' || n % 1000, 'note', repeat('x', 100))::text"
OURS = f"insert into chronik_outbox (topic, key, value) select 'orders', n::text::bytea, {VALUE}::bytea from generate_series(1, {{}}) n"
DEBEZIUM = f"insert into orders (item) select {VALUE} from generate_series(1, {{}}) n"


@contextmanager
def relay(cluster: Cluster, url: str) -> Iterator[psutil.Process]:
    command = [sys.executable, "-m", "chronik._topics.command", "outbox", url, "--log-level", "warning"]
    with psutil.Popen(command, env=os.environ | {"CHRONIK_URL": cluster.celery_url()}) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def debezium(cluster: Cluster, postgres: Postgres, database: psycopg.Connection) -> Iterator[psutil.Process]:
    addresses = {"127.0.0.1:9092": cluster.bootstrap_servers, "127.0.0.1:8083": f"127.0.0.1:{free_ports(1)[0]}", '"5432"': f'"{postgres.port}"'}
    recipe = guide.recipes()["debezium"].with_texts(addresses)
    recipe = recipe._replace(run=f"export JAVA_TOOL_OPTIONS=-Dorg.slf4j.simpleLogger.defaultLogLevel=warn\n{recipe.run}")
    database.execute(recipe.sql)
    database.execute(DEBEZIUM.format(1))
    with tempfile.TemporaryDirectory() as folder:
        application = programs.Application(recipe, programs.install(recipe), Path(folder))
        try:
            application.wait_until("the first row", lambda: cluster.records("shop.public.orders"))
            yield next(one for one in psutil.Process(application.shell.pid).children(recursive=True) if one.name() == "java")
        finally:
            application.kill()


def rate(cluster: Cluster, database: psycopg.Connection, statement: str, topic: str, process: psutil.Process, rows: int) -> list[float]:
    """Returns rows a second, the largest resident memory in MB, and µs of CPU time for a row."""
    with ClusterHandle.of({"servers": cluster.celery_url()}, 30).client() as client:

        def stored() -> int:
            return sum(list_offsets(client, {(topic, number): LATEST for number in range(3)}, READ_COMMITTED).values())

        end = stored() + rows
        cpu_s = sum(process.cpu_times()[:2])
        database.execute(statement.format(rows))
        began_s = time.perf_counter()
        memory = 0
        while stored() < end:
            memory = max(memory, process.memory_info().rss)
            time.sleep(0.05)
    measured = [rows / (time.perf_counter() - began_s), memory / 1e6, 1e6 * (sum(process.cpu_times()[:2]) - cpu_s) / rows]
    time.sleep(2)  # for the other side, which reads the same write-ahead log
    return measured


def compare_rates(cluster: Cluster, postgres: Postgres, database: psycopg.Connection, own: psutil.Process, rows: int, rounds: int) -> None:
    missing = programs.missing_programs(guide.recipes()["debezium"])
    if missing:
        print(f"rate: SKIPPED; it needs {', '.join(missing)}")
        return
    cluster.create_topic("orders", 3)
    cluster.create_topic("shop.public.orders", 3)
    with debezium(cluster, postgres, database) as peer:
        sides = (OURS, "orders", own), (DEBEZIUM, "shop.public.orders", peer)
        pairs = [[rate(cluster, database, *side, rows) for side in sides] for _ in range(WARM_UPS + rounds)][WARM_UPS:]
    for place, (name, unit) in enumerate((("rate", "rows a second"), ("memory", "MB"), ("CPU time", "µs a row"))):
        report(name, unit, [(ours[place], other[place]) for ours, other in pairs])


async def compare_latencies(url: str, rounds: int) -> None:
    topic = chronik.Topic("times", int)
    arrivals: asyncio.Queue[float] = asyncio.Queue()

    @topic.handler(group="times")
    async def handle(_: int) -> None:
        arrivals.put_nowait(time.perf_counter())

    async def direct() -> float:
        began_s = time.perf_counter()
        await topic.asend(1)
        return 1000 * (await arrivals.get() - began_s)

    async def relayed() -> float:
        await topic.asend(1, using=connection)
        began_s = time.perf_counter()
        await connection.commit()
        return 1000 * (await arrivals.get() - began_s)

    async def median_ms(send: Callable[[], Awaitable[float]], count: int, pause_s: float) -> float:
        found = []
        for _ in range(count):
            await asyncio.sleep(pause_s + random.uniform(-0.025, 0.025))
            found.append(await send())
        return median(found)

    async with await psycopg.AsyncConnection.connect(url) as connection, chronik.running(handle):
        await median_ms(relayed, 20, 0.05)
        report("latency, steady", "ms", [(await median_ms(relayed, 100, 0.05), await median_ms(direct, 100, 0.05)) for _ in range(rounds)])
        report("latency, seldom", "ms", [(await median_ms(relayed, 7, 3), await median_ms(direct, 7, 0.5)) for _ in range(rounds)])


def report(name: str, unit: str, pairs: list[tuple[float, float]]) -> None:
    ratios = [own / other for own, other in pairs]
    figures = f"{median(one[0] for one in pairs):,.1f} {unit}, peer {median(one[1] for one in pairs):,.1f}"
    print(f"{name}: {figures}; ratio {median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})", flush=True)


def report_idle(own: psutil.Process, postgres: Postgres) -> None:
    def cpu_s() -> list[float]:
        return [sum(sum(one.cpu_times()[:2]) for one in processes) for processes in ([own], postgres.processes())]

    time.sleep(5)
    before = cpu_s()
    time.sleep(IDLE_S)
    relay_share, database_share = ((after - earlier) / IDLE_S for earlier, after in zip(before, cpu_s(), strict=True))
    print(f"idle: the relay takes {relay_share:.2%} of a core, PostgreSQL {database_share:.2%}", flush=True)


@contextmanager
def behind_snapshot(cluster: Cluster, programs_folder: Path, rows: int) -> Iterator[tuple[Postgres, psycopg.Connection]]:
    """A server of its own, whose relay has moved `rows` since a snapshot was taken."""
    with Postgres(programs_folder) as postgres, psycopg.connect(postgres.url(), autocommit=True) as database:
        chronik.create_outbox(database)
        with relay(cluster, postgres.url()), psycopg.connect(postgres.url()) as holder:
            holder.execute("set transaction isolation level repeatable read; select 1")
            for _ in range(rows // FILL_ROWS):
                ((last_id,),) = database.execute(f"with new as ({OURS.format(FILL_ROWS)} returning id) select max(id) from new")
                while database.execute("select 1 from chronik_outbox where id = %s", (last_id,)).fetchall():
                    time.sleep(0.002)
            yield postgres, database


def compare_behind_snapshot(cluster: Cluster, programs_folder: Path, rows: int, rounds: int) -> None:
    def cpu_s() -> list[float]:
        """With that of the processes that have ended, such as those of autovacuum."""
        return [sum(sum(one.cpu_times()[:4]) for one in postgres.processes()) for postgres, _ in sides]

    def row_ms() -> tuple[float, float]:
        before = cpu_s()
        for _ in range(TRICKLE_ROWS):
            for _, database in sides:
                database.execute(OURS.format(1))
                time.sleep(0.025)
        own, peer = (1000 * (after - earlier) / TRICKLE_ROWS for earlier, after in zip(before, cpu_s(), strict=True))
        return own, peer

    with behind_snapshot(cluster, programs_folder, rows) as used, behind_snapshot(cluster, programs_folder, FILL_ROWS) as fresh:
        sides = used, fresh
        report(f"snapshot, after {rows:,} rows", "ms a row", [row_ms() for _ in range(rounds)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", default="idle,latency,rate,snapshot")
    parser.add_argument("--deleted", type=int, default=1_000_000, help="rows behind the snapshot")
    parser.add_argument("--backlog", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    rows = arguments.rows.split(",")
    folder = find_programs() or sys.exit(MISSING)
    with Cluster(3) as cluster, Postgres(folder, "wal_level=logical") as postgres:
        url = postgres.url()
        subprocess.run([sys.executable, "-m", "chronik._topics.command", "outbox", "create", url], stdout=subprocess.DEVNULL, check=True)
        with psycopg.connect(url, autocommit=True) as database, relay(cluster, url) as own:
            if "idle" in rows:
                report_idle(own, postgres)
            if "latency" in rows:
                asyncio.run(compare_latencies(url, arguments.rounds))
            if "rate" in rows:
                compare_rates(cluster, postgres, database, own, arguments.backlog, arguments.rounds)
        if "snapshot" in rows:
            compare_behind_snapshot(cluster, folder, arguments.deleted, arguments.rounds)


if __name__ == "__main__":
    main()
