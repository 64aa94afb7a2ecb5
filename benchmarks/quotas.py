"""Rates of a throttled producer and consumer, on one node of Chronik and one of Apache Kafka at the same time: `python -m benchmarks.quotas`.

A rate is the slope of a line through the bytes so far, which leaves out the first burst. Kafka's rate swings every 11 s, so a run needs minutes.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import linear_regression
from tempfile import TemporaryDirectory

from confluent_kafka import Consumer, Producer, TopicPartition

from benchmarks import jars
from benchmarks.processes import Children
from benchmarks.systems.base import StartError
from benchmarks.systems.chronik import Chronik
from benchmarks.systems.kafka import Kafka
from chronik._kafka.client.administration import quotas
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.security.quotas import CLIENT_ID, FETCH, PRODUCE

QUOTA_BYTES = 500_000
RECORD = bytes(10_000)
BATCH_BYTES = 100_000
ONE_NODE = {"default.replication.factor": "1", "min.insync.replicas": "1", "offsets.topic.replication.factor": "1"}


def prepare(bootstrap: str, seconds: int) -> None:
    with Client(parse_servers(bootstrap)) as client:
        quotas.change(client, ((CLIENT_ID, "limited"),), {PRODUCE: QUOTA_BYTES})
        quotas.change(client, ((CLIENT_ID, None),), {FETCH: QUOTA_BYTES})
    producer = Producer({"bootstrap.servers": bootstrap, "batch.size": BATCH_BYTES})
    for _ in range(2 * (seconds + 10) * QUOTA_BYTES // len(RECORD)):
        producer.produce("records", RECORD)
    if producer.flush(120):
        raise StartError(f"{bootstrap} did not take the records for the consumer")


def rate(seconds: int, step: Callable[[], int]) -> float:
    """Bytes per second. `step` returns the number of records since its last call."""
    start, total = time.perf_counter(), 0
    points = {}
    while (elapsed := time.perf_counter() - start) < seconds:
        total += step() * len(RECORD)
        points[int(elapsed)] = total
    return linear_regression(list(points), list(points.values())).slope


def produce(bootstrap: str, seconds: int) -> float:
    producer = Producer({"bootstrap.servers": bootstrap, "client.id": "limited", "batch.size": BATCH_BYTES})
    errors: list[object] = []

    def step() -> int:
        errors.clear()
        while len(producer) < 100:
            producer.produce("records", RECORD, on_delivery=lambda error, _: errors.append(error))
        producer.poll(0.1)
        return errors.count(None)

    found = rate(seconds, step)
    producer.flush(30)
    return found


def consume(fetch_bytes: int, bootstrap: str, seconds: int) -> float:
    own = {"client.id": f"fetches-{fetch_bytes}", "max.partition.fetch.bytes": fetch_bytes}
    consumer = Consumer({"bootstrap.servers": bootstrap, **own, "group.id": "g", "enable.auto.commit": False})
    consumer.assign([TopicPartition("records", 0, 0)])
    try:
        return rate(seconds, lambda: sum(not message.error() for message in consumer.consume(1000, 0.1)))
    finally:
        consumer.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=120)
    parser.add_argument("--jars", type=Path, default=jars.JARS, help=f"folder with the jars of another Kafka than {jars.VERSION}")
    arguments = parser.parse_args()
    jars.JARS = arguments.jars
    if jars.missing():
        parser.error(f"Apache Kafka cannot run: {jars.missing()}")
    cases: dict[str, Callable[[str, int], float]] = {"producer": produce}
    cases |= {f"consumer, fetches of {size:,} B": partial(consume, size) for size in (BATCH_BYTES, 1 << 20)}
    children = Children()
    children.guard()
    systems = (Chronik(children), Kafka(children))
    with TemporaryDirectory() as directory, ThreadPoolExecutor(6) as pool:
        try:
            for system in systems:
                system.nodes, system.settings = 1, ONE_NODE
                system.start(Path(directory, system.name))
                prepare(system.bootstrap, arguments.seconds)
            runs = {name: [pool.submit(work, system.bootstrap, arguments.seconds) for system in systems] for name, work in cases.items()}
            for name, futures in runs.items():
                own, kafka = (future.result() for future in futures)
                print(f"{name}, quota {QUOTA_BYTES:,} B/s: Chronik {own:,.0f}, Kafka {kafka:,.0f}, ratio {own / kafka:.3f}")
        finally:
            children.stop_all()


if __name__ == "__main__":
    main()
