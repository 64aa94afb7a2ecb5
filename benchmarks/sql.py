"""CPU time and memory of SQL over topics, beside confluent-kafka feeding DuckDB. `python -m benchmarks.sql`

Each measurement is a new process, and counts its CPU time from the connection to the result, without imports. The node's time is not counted.
Records have nine fields, in batches of 500 with LZ4, on 6 partitions. The peer streams Arrow batches into DuckDB: JSON through pyarrow's reader,
which is the fastest way that we know, and Avro through confluent-kafka's deserializer. It fails if a target is missed.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from io import BytesIO
from itertools import chain, cycle, islice
from typing import Any, NamedTuple

import duckdb
import fastavro
import pyarrow as pa
import pyarrow.json
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext

import chronik
import chronik._sql.engine
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.errors import check
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik.testing import Cluster

PARTITIONS = 6
BATCH_RECORDS = 500
DISTINCT_BATCHES = 40
LZ4 = 3
HOUR_MS = 3_600_000
TYPES = {"id": "long", "customer": "string", "city": "string", "status": "string", "total": "double", "count": "int", "paid": "boolean"}
TYPES |= {"created": "long", "note": "string"}
AVRO = {"type": "record", "name": "Order", "fields": [{"name": name, "type": kind} for name, kind in TYPES.items()]}
QUERIES = {
    "two fields": "select status, count(*), sum(total) from {} group by 1 order by 1",
    "all fields": f"select status, count(*), {', '.join(f'max({name})' for name in TYPES)} from {{}} group by 1 order by 1",
}
LAST_HOUR = "select status, count(*), sum(total) from {} where _timestamp > now() - interval 1 hour group by 1 order by 1"
SPEED_TARGETS = {"json": 1.0, "avro": 4.0}
LAST_HOUR_TARGET = 1.2
MEMORY_TARGET_MB = 500


class Result(NamedTuple):
    cpu_s: float
    peak_mb: float
    rows: list[list[Any]]


def order(number: int) -> dict[str, Any]:
    status = ("new", "paid", "sent", "failed")[number % 4]
    fields = (10**9 + number, f"customer-{number % 997}", f"city-{number % 53}", status, number % 9973 / 4, number % 7, number % 3 == 0)
    return dict(zip(TYPES, (*fields, 1_790_000_000_000 + 37 * number, f"leave it at door {number % 101}"), strict=True))


def as_json(number: int) -> bytes:
    return json.dumps(order(number)).encode()


def avro_encoder(registry: str) -> Callable[[int], bytes]:
    schema_id: int = SchemaRegistryClient({"url": registry}).register_schema("avro-value", Schema(json.dumps(AVRO), "AVRO"))
    schema = fastavro.parse_schema(AVRO)

    def encode(number: int) -> bytes:
        data = BytesIO()
        fastavro.schemaless_writer(data, schema, order(number))
        return schema_id.to_bytes(5) + data.getvalue()

    return encode


def fill(cluster: Cluster, topic: str, encode: Callable[[int], bytes], count: int, time_ms: int) -> None:
    """Sends the same batches again and again, which takes seconds instead of minutes."""
    starts = range(0, DISTINCT_BATCHES * BATCH_RECORDS, BATCH_RECORDS)
    records = [[Record(0, time_ms + one % 100, b"order-%d" % one, encode(one)) for one in range(start, start + BATCH_RECORDS)] for start in starts]
    batches = cycle([bytes(build_batch(one, LZ4)) for one in records])
    with Client(parse_servers(cluster.bootstrap_servers), 60) as client:
        for _ in range(count // BATCH_RECORDS // PARTITIONS):
            partitions = [PartitionProduceData(index=number, records=batch) for number, batch in enumerate(islice(batches, PARTITIONS))]
            request = ProduceRequest(acks=-1, timeout_ms=50_000, topic_data=[TopicProduceData(name=topic, partition_data=partitions)])
            for found in client.any().ask(request, ProduceResponse, 12).responses[0].partition_responses:
                check(found.error_code, f"produce to {topic}")


def peer_batches(servers: str, registry: str, topic: str) -> Iterator[pa.RecordBatch]:
    consumer = Consumer({"bootstrap.servers": servers, "group.id": "peer", "enable.auto.commit": False})
    left = sum(consumer.get_watermark_offsets(TopicPartition(topic, number))[1] for number in range(PARTITIONS))
    consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(PARTITIONS)])
    deserialize = AvroDeserializer(SchemaRegistryClient({"url": registry}))
    context = SerializationContext(topic, MessageField.VALUE)
    while left:
        values: list[Any] = [message.value() for message in consumer.consume(min(left, 10_000))]
        left -= len(values)
        if topic == "avro":
            yield pa.RecordBatch.from_pylist([deserialize(one, context) for one in values])
        else:
            yield from pyarrow.json.read_json(BytesIO(b"\n".join(values)), pyarrow.json.ReadOptions(use_threads=False)).to_batches()
    consumer.close()


def run_here(who: str, servers: str, registry: str, topic: str, query: str) -> None:
    """Prints a `Result`."""
    if sys.platform == "win32":
        raise SystemExit("this benchmark needs Linux or macOS")
    import resource

    pa.array([0])  # imports pandas, if that is installed
    started_s = time.process_time()
    if who == "chronik":
        rows = chronik.sql(query.format(topic), bootstrap_servers=servers, registry=registry).fetchall()
    else:
        batches = peer_batches(servers, registry, topic)
        first = next(batches)
        connection = duckdb.connect()
        connection.register("records", pa.RecordBatchReader.from_batches(first.schema, chain([first], batches)))
        rows = connection.sql(query.format("records")).fetchall()
    peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (1e6 if sys.platform == "darwin" else 1e6 / 1024)
    print(json.dumps([time.process_time() - started_s, peak_mb, rows]))


def measure(cluster: Cluster, runs: Sequence[tuple[str, str]], query: str, rounds: int) -> list[Result]:
    """The cheapest of `rounds` for each (who, topic). They take turns, and must agree on the result."""
    found: list[list[Result]] = [[] for _ in runs]
    for _ in range(rounds):
        for results, (who, topic) in zip(found, runs, strict=True):
            arguments = [who, cluster.bootstrap_servers, cluster.schema_registry_url, topic, query]
            output = subprocess.run([sys.executable, "-m", "benchmarks.sql", "--here", *arguments], stdout=subprocess.PIPE, check=True).stdout
            results.append(Result(*json.loads(output)))
    if any(one.rows != found[0][0].rows for results in found for one in results):
        raise SystemExit(f"the results of `{query}` differ: {found}")
    return [min(results) for results in found]


def count_of(result: Result) -> int:
    return sum(row[1] for row in result.rows)


def speeds(cluster: Cluster, count: int, rounds: int) -> Iterator[tuple[str, bool]]:
    """Yields a line, and whether it meets its target."""
    for topic, encode in (("json", as_json), ("avro", avro_encoder(cluster.schema_registry_url))):
        cluster.create_topic(topic, PARTITIONS)
        fill(cluster, topic, encode, count if topic == "json" else count // 5, int(time.time() * 1000))
        for name, query in QUERIES.items():
            ours, peer = measure(cluster, [("chronik", topic), ("peer", topic)], query, rounds)
            rates = f"{count_of(ours) / ours.cpu_s:,.0f} records per CPU second, peer {count_of(peer) / peer.cpu_s:,.0f}"
            ratio = peer.cpu_s / ours.cpu_s
            yield f"{topic}, {name}: {rates}; ratio {ratio:.2f}, target {SPEED_TARGETS[topic]}", ratio >= SPEED_TARGETS[topic]


def long_topic(cluster: Cluster, count: int, rounds: int) -> Iterator[tuple[str, bool]]:
    now_ms = int(time.time() * 1000)
    recent = count // 100
    for topic, old in (("short", 0), ("long", count - recent + BATCH_RECORDS * PARTITIONS * 2)):
        cluster.create_topic(topic, PARTITIONS)
        fill(cluster, topic, as_json, old, now_ms - 2 * HOUR_MS)
        fill(cluster, topic, as_json, recent, now_ms - HOUR_MS // 60)
    short, long = measure(cluster, [("chronik", "short"), ("chronik", "long")], LAST_HOUR, 2 * rounds)
    ratio = long.cpu_s / short.cpu_s
    times = f"{long.cpu_s:.2f} CPU seconds, alone in their topic {short.cpu_s:.2f}"
    yield f"the last hour, {count_of(long):,} records: {times}; ratio {ratio:.2f}, target {LAST_HOUR_TARGET}", ratio <= LAST_HOUR_TARGET
    (whole,) = measure(cluster, [("chronik", "long")], "select status, count(*) from {} group by 1", 1)
    costs = f"{whole.cpu_s:.0f} CPU seconds, {whole.peak_mb:.0f} MB"
    yield f"{count_of(whole):,} records counted by group: {costs}, target {MEMORY_TARGET_MB} MB", whole.peak_mb < MEMORY_TARGET_MB


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=600_000, help="of JSON for the speeds; a fifth of them of Avro. 0 leaves this out")
    parser.add_argument("--long", type=int, default=10_000_000, help="records of the long topic, of which 1 %% are recent. 0 leaves this out")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--here", nargs=5, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.here:
        run_here(*arguments.here)
        return 0
    missed = 0
    with Cluster() as cluster:
        parts = [part(cluster, count, arguments.rounds) for part, count in ((speeds, arguments.records), (long_topic, arguments.long)) if count]
        for line, is_met in chain(*parts):
            print(line if is_met else f"{line}: MISSED", flush=True)
            missed += not is_met
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
