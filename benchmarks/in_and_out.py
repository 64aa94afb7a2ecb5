"""CPU time and memory of loading rows into a topic, and of exporting a topic to a Delta table. `python -m benchmarks.in_and_out`

Each measurement is a new process, and counts its CPU time without imports. The node's time is not counted. Rows have nine fields and a key, and
topics have 6 partitions. The peer of a load is idempotent confluent-kafka with msgspec's structs, which is the fastest way that we know; it gets
the same Arrow table, or reads the same CSV file with pyarrow. The scan is `read_topic` with all columns. It fails if a target is missed.
"""

from __future__ import annotations

import argparse
import json
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import msgspec
import psutil
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet
from confluent_kafka import Producer
from deltalake import DeltaTable

import chronik
import chronik._sql.loading.inputs
import chronik._sql.loading.load
import chronik._sql.topic_reader
from benchmarks.sql import PARTITIONS, TYPES, as_json, fill, order
from chronik._sql.connecting import connect
from chronik._sql.export.delta import Lake
from chronik._sql.export.rounds import Export
from chronik._sql.link import Link
from chronik.testing import Cluster

LOAD_TARGET = 1.0
EXPORT_TARGET = 1.5
LEVEL_TARGET = 1.25
"""What counts as level: the late or large case, divided by the early or small one."""
ROUND_RECORDS = 600
RECENT_KEYS = 20_000
UPSERT_ROUNDS = 5
Order: Any = msgspec.defstruct("Order", list(TYPES), gc=False)

Lines = Iterator[tuple[str, bool]]
"""Each with whether it meets its target."""


def peer_load(servers: str, topic: str, data: Any) -> None:
    table = pyarrow.csv.read_csv(data, pyarrow.csv.ReadOptions(use_threads=False)) if isinstance(data, str) else data
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "linger.ms": 50, "partitioner": "murmur2_random"})
    encode = msgspec.json.Encoder().encode
    for batch in table.to_batches(16_384):
        keys = batch["id"].cast(pa.string()).to_pylist()
        for key, row in zip(keys, map(Order, *(column.to_pylist() for column in batch.columns)), strict=True):
            producer.produce(topic, encode(row), key)
        while len(producer) > 50_000:
            producer.poll(0.005)
    producer.flush()


def exporter(servers: str, topic: str, folder: str, is_upsert: bool = False) -> Export:
    return Export(Link(connect({"bootstrap_servers": servers}, None, 30)), topic, Lake(folder, {}, topic, is_upsert), print)


def many_rounds(servers: str, folder: str, count: int) -> list[list[float]]:
    """CPU seconds of a round and MB, in the first fifth of the rounds and in the last.

    The speed of a machine drifts. So the time of the first fifth is that of a second table, which takes turns with the last fifth.
    """
    exports = {topic: exporter(servers, topic, f"{folder}/{topic}") for topic in ("young", "old")}
    cpu_s = dict.fromkeys(exports, 0.0)
    memory_mb = []
    fifth = count // 5
    for number in range(5 * fifth):
        is_timed = number >= 4 * fifth
        rows = pa.Table.from_pylist([order(number * ROUND_RECORDS + one) for one in range(ROUND_RECORDS)])
        for topic in exports if is_timed else ["old"]:
            chronik.write_topic(topic, rows, key="id", bootstrap_servers=servers)
            started_s = time.process_time()
            exports[topic].catch_up()
            cpu_s[topic] += (time.process_time() - started_s) * is_timed
        memory_mb.append(psutil.Process().memory_info().rss / 1e6)
    if exports["old"].tally.rows != 5 * fifth * ROUND_RECORDS:
        raise SystemExit(f"the export has written {exports['old'].tally.rows} rows")
    return [[cpu_s["young"] / fifth, max(memory_mb[:fifth])], [cpu_s["old"] / fifth, max(memory_mb[-fifth:])]]


def upsert_rounds(servers: str, folder: str, count: int) -> dict[str, list[list[float]]]:
    """By the keys that a round changes, and for the small and the large table: the medians of its CPU seconds and of the MB that it writes."""
    sizes = {"keys_small": count, "keys_large": 10 * count}
    exports = {topic: exporter(servers, topic, f"{folder}/{topic}", is_upsert=True) for topic in sizes}
    for export in exports.values():
        export.catch_up()
    chance = random.Random(0)
    found = {}
    for name, among in (("recent", RECENT_KEYS), ("any", None)):
        costs: dict[str, list[tuple[float, float]]] = {topic: [] for topic in sizes}
        for topic in [*sizes] * UPSERT_ROUNDS:
            numbers = chance.sample(range(sizes[topic])[-among if among else 0 :], ROUND_RECORDS)
            chronik.write_topic(topic, pa.Table.from_pylist(list(map(order, numbers))), key="id", bootstrap_servers=servers)
            before_mb = _size_mb(Path(folder, topic))
            started_s = time.process_time()
            exports[topic].catch_up()
            costs[topic].append((time.process_time() - started_s, _size_mb(Path(folder, topic)) - before_mb))
        found[name] = [list(map(statistics.median, zip(*one, strict=True))) for one in costs.values()]
    for topic, size in sizes.items():
        if DeltaTable(f"{folder}/{topic}").count() != size:
            raise SystemExit(f"the table of {topic} does not have one row for each key")
    return found


def _size_mb(folder: Path) -> float:
    return sum(file.stat().st_size for file in folder.glob("*.parquet")) / 1e6


def run_here(what: str, servers: str, topic: str, argument: str) -> None:
    """Prints CPU seconds, peak MB, and the result."""
    if sys.platform == "win32":
        raise SystemExit("this benchmark needs Linux or macOS")
    import resource

    pa.array([0])  # imports pandas, if that is installed
    data = pa.ipc.open_file(argument).read_all() if argument.endswith(".arrow") else argument
    with tempfile.TemporaryDirectory() as folder:

        def export() -> int:
            running = exporter(servers, topic, folder)
            running.catch_up()
            return running.tally.rows

        work: dict[str, Callable[[], object]] = {
            "load": lambda: chronik.write_topic(topic, data, key="id", bootstrap_servers=servers),
            "peer": lambda: peer_load(servers, topic, data),
            "scan": lambda: sum(map(len, chronik.read_topic(topic, bootstrap_servers=servers))),
            "export": export,
            "upserts": lambda: upsert_rounds(servers, folder, int(argument)),
            "rounds": lambda: many_rounds(servers, folder, int(argument)),
        }
        started_s = time.process_time()
        result = work[what]()
        cpu_s = time.process_time() - started_s
    peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (1e6 if sys.platform == "darwin" else 1e6 / 1024)
    print(json.dumps([cpu_s, peak_mb, result]))


def measure(cluster: Cluster, what: str, topic: str, argument: object = "", sources: Path | None = None) -> list[Any]:
    """`sources`: another copy of the repository, whose code is measured."""
    command = [sys.executable, "-m", "benchmarks.in_and_out", "--here", what, cluster.bootstrap_servers, topic, str(argument)]
    return list(json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True, cwd=sources).stdout))


def loads(cluster: Cluster, count: int, turns: int) -> Lines:
    table = pa.concat_tables(pa.Table.from_pylist(list(map(order, range(start, count)[:50_000]))) for start in range(0, count, 50_000))
    with tempfile.TemporaryDirectory() as folder:
        pyarrow.csv.write_csv(table, Path(folder, "rows.csv"))
        with pa.ipc.new_file(Path(folder, "rows.arrow"), table.schema) as writer:
            writer.write_table(table)
        for kind, name in (("arrow", "an Arrow table"), ("csv", "a CSV file")):
            times: dict[str, list[float]] = {"load": [], "peer": []}
            for turn, (who, found) in ((turn, one) for turn in range(turns) for one in times.items()):
                topic = f"{who}_{kind}_{turn}"
                cluster.create_topic(topic, PARTITIONS)
                found.append(measure(cluster, who, topic, Path(folder, f"rows.{kind}"))[0])
                if chronik.sql(f"select count(*) from {topic}", bootstrap_servers=cluster.bootstrap_servers).fetchall() != [(count,)]:
                    raise SystemExit(f"{topic} lacks records")
                cluster.delete_topic(topic)
            ours, peer = min(times["load"]), min(times["peer"])
            rates = f"{count / ours:,.0f} rows per CPU second, peer {count / peer:,.0f}"
            yield f"load of {name}: {rates}; ratio {peer / ours:.2f}, target {LOAD_TARGET}", peer / ours >= LOAD_TARGET


def loads_beside(sources: Path, cluster: Cluster, count: int, turns: int) -> Lines:
    """Compares with another version of Chronik. The cheapest turn of each counts."""
    rows = list(map(order, range(count)))
    with tempfile.TemporaryDirectory() as folder:
        pyarrow.csv.write_csv(pa.Table.from_pylist(rows), Path(folder, "rows.csv"))
        pyarrow.parquet.write_table(pa.Table.from_pylist(rows), Path(folder, "rows.parquet"))
        Path(folder, "rows.jsonl").write_bytes(msgspec.json.Encoder().encode_lines(rows))
        for file in sorted(Path(folder).iterdir()):
            times: dict[Path | None, list[float]] = {None: [], sources: []}
            for number, (own, found) in enumerate([*times.items()] * turns):
                topic = f"beside{file.suffix}.{number}"
                cluster.create_topic(topic, PARTITIONS)
                found.append(measure(cluster, "load", topic, file, own)[0])
                cluster.delete_topic(topic)
            ours, other = map(min, times.values())
            yield (
                f"load of {file.name}: {ours:.2f} s of CPU time, other version {other:.2f} s; ratio {ours / other:.2f}",
                ours / other <= LEVEL_TARGET,
            )


def exports(cluster: Cluster, count: int, turns: int) -> Lines:
    costs = []
    for topic, size in (("small", count), ("large", 10 * count)):
        cluster.create_topic(topic, PARTITIONS)
        fill(cluster, topic, as_json, size, int(time.time() * 1000))
        pairs = [(measure(cluster, "export", topic), measure(cluster, "scan", topic)) for _ in range(turns)]
        (export_s, peak_mb, rows), (scan_s, _, scanned) = map(min, zip(*pairs, strict=True))
        if rows != scanned:
            raise SystemExit(f"the export has {rows} rows, and the scan {scanned}")
        costs.append((export_s / rows, peak_mb))
        rates = f"{rows / export_s:,.0f} per CPU second and {peak_mb:.0f} MB, scan {rows / scan_s:,.0f}"
        yield f"export of {rows:,} records: {rates}; ratio {export_s / scan_s:.2f}, target {EXPORT_TARGET}", export_s / scan_s <= EXPORT_TARGET
    yield _level("at ten times the size: CPU time of a record", *costs)


def rounds(cluster: Cluster, count: int, _: int) -> Lines:
    for topic in ("young", "old"):
        cluster.create_topic(topic, PARTITIONS)
    parts = measure(cluster, "rounds", "", count)[2]
    costs = ", then ".join(f"{1000 * cpu_s:.0f} ms and {mb:.0f} MB" for cpu_s, mb in parts)
    yield _level(f"the first and the last fifth of {count} rounds: {costs}; CPU time", *parts)


def upserts(cluster: Cluster, count: int, _: int) -> Lines:
    """Only the costs for each MB have a target. How many files a round touches depends on its keys."""
    for topic, size in (("keys_small", count), ("keys_large", 10 * count)):
        cluster.create_topic(topic, PARTITIONS)
        for start in range(0, size, 100_000):
            rows = pa.Table.from_pylist(list(map(order, range(start, size)[:100_000])))
            chronik.write_topic(topic, rows, key="id", bootstrap_servers=cluster.bootstrap_servers)
    for keys, ((small_s, small_mb), (large_s, large_mb)) in measure(cluster, "upserts", "", count)[2].items():
        costs = f"{small_s:.2f} s for {small_mb:.1f} MB; at ten times the size {large_s:.2f} s for {large_mb:.1f} MB"
        ratio = (large_s / large_mb) / (small_s / small_mb)
        yield (
            f"upsert of {ROUND_RECORDS} {keys} keys among {count:,}: {costs}; CPU time of a MB {ratio:.2f}, target {LEVEL_TARGET}",
            ratio <= LEVEL_TARGET,
        )


def _level(name: str, first: Any, last: Any) -> tuple[str, bool]:
    cpu, memory = last[0] / first[0], last[1] / first[1]
    return f"{name} {cpu:.2f}, memory {memory:.2f}; target {LEVEL_TARGET}", max(cpu, memory) <= LEVEL_TARGET


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--load", type=int, default=300_000, help="rows of a load. 0 leaves this out")
    parser.add_argument("--export", type=int, default=300_000, help="records of the smaller export. 0 leaves this out")
    parser.add_argument("--rounds", type=int, default=1000, help=f"of an export that follows, with {ROUND_RECORDS} records each. 0 leaves this out")
    parser.add_argument("--upsert", type=int, default=200_000, help="keys of the smaller table with one row for each. 0 leaves this out")
    parser.add_argument("--turns", type=int, default=2, help="the cheapest counts")
    parser.add_argument("--beside", type=Path, help="another copy of the repository; loads are compared with its own, and not with the peer")
    parser.add_argument("--here", nargs=4, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.here:
        run_here(*arguments.here)
        return 0
    missed = 0
    with Cluster() as cluster:
        loading = loads if arguments.beside is None else partial(loads_beside, arguments.beside)
        parts = ((loading, arguments.load), (exports, arguments.export), (rounds, arguments.rounds), (upserts, arguments.upsert))
        for line, is_met in chain.from_iterable(part(cluster, count, arguments.turns) for part, count in parts if count):
            print(line if is_met else f"{line}: MISSED", flush=True)
            missed += not is_met
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
