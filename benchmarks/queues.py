"""Rate and memory of a share group with Java's client, on Chronik and then on Apache Kafka: `python -m benchmarks.queues`.

In each round a new group accepts the first two thirds of a full topic. Earlier rounds warm up brokers and client; the last three count.
Both have their default durability, so only Chronik waits for fsync. Memory is resident memory; Kafka has the heap of its start script, 1 GB.
"""

from __future__ import annotations

import argparse
import subprocess
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from confluent_kafka import Producer

from benchmarks import jars
from benchmarks.measure import total_memory_mb, usage
from benchmarks.processes import Children
from benchmarks.systems.base import StartError, System
from benchmarks.systems.chronik import Chronik
from benchmarks.systems.kafka import Kafka
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client, parse_servers

TOPIC = "jobs"
PROGRAM = Path(__file__).parent / "QueueConsumers.java"
QUICK_JOINS = {"group.share.heartbeat.interval.ms": "500", "group.share.min.heartbeat.interval.ms": "500"}
ONE_KAFKA = (
    "min.insync.replicas",
    "offsets.topic.replication.factor",
    "share.coordinator.state.topic.replication.factor",
    "share.coordinator.state.topic.min.isr",
)


def fill(bootstrap: str, options: argparse.Namespace) -> None:
    """In batches of 16 KiB, as Java's producer makes them."""
    producer = Producer({"bootstrap.servers": bootstrap, "batch.size": 16_384, "linger.ms": 100, "enable.idempotence": True, "log_level": 0})
    value = bytes(options.record_bytes)
    for start in range(0, options.records, 50_000):
        for number in range(start, min(start + 50_000, options.records)):
            producer.produce(TOPIC, value, partition=number % options.partitions)
        if producer.flush(120):
            raise StartError(f"{bootstrap} did not take the records")


def is_warm(rates: list[float]) -> bool:
    """Whether the rounds that count are at most 5% faster than the best before them."""
    return len(rates) > 3 and median(rates[-3:]) <= 1.05 * max(rates[:-3])


def measure(system: System, children: Children, options: argparse.Namespace) -> tuple[float, float]:
    """(records per second, MB of all brokers)."""
    pids, wanted = list(system.pids().values()), options.records * 2 // 3
    rates: list[float] = []
    with Client(parse_servers(system.bootstrap), 60) as client:
        topics.create(client, TOPIC, options.partitions, system.nodes, {})
        fill(system.bootstrap, options)
        command = jars.java(str(PROGRAM), system.bootstrap, TOPIC, str(options.consumers), str(wanted), options=("-XX:+UseParallelGC", "-Xmx512m"))
        process = children.start(command, source=subprocess.PIPE, output=subprocess.PIPE, errors=None)
        assert process.stdin is not None and process.stdout is not None
        start = time.perf_counter()
        while len(rates) < options.rounds or time.perf_counter() - start < options.seconds * (1 if is_warm(rates) else 2):
            group, before, client_before = f"round-{len(rates) + 1}", usage(pids), usage([process.pid])
            topics.change_settings(client, "group", group, {"share.auto.offset.reset": "earliest"})
            process.stdin.write(f"{group}\n".encode())
            process.stdin.flush()
            if not (line := process.stdout.readline()):
                raise StartError("the consumers have failed")
            rates.append(float(line))
            cpu = f"brokers {usage(pids).since(before).cpu_s:.1f} s, consumers {usage([process.pid]).since(client_before).cpu_s:.1f} s"
            print(f"{system.name} {group}: {rates[-1]:,.0f} records/s; CPU of {cpu}", flush=True)
    children.kill(process)
    if not is_warm(rates):
        print(f"{system.name} is not warm yet, so its rate is too low; raise --seconds")
    return median(rates[-3:]), total_memory_mb(pids)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=75, help="of rounds, for each system; up to twice as many while it gets faster")
    parser.add_argument("--rounds", type=int, default=5, help="at least, for each system")
    parser.add_argument("--records", type=int, default=3_000_000)
    parser.add_argument("--record-bytes", type=int, default=100)
    parser.add_argument("--partitions", type=int, default=3)
    parser.add_argument("--consumers", type=int, default=10)
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=3)
    parser.add_argument("--jars", type=Path, default=jars.JARS, help="folder with the jars of Kafka")
    options = parser.parse_args()
    jars.JARS = options.jars
    if jars.missing():
        parser.error(f"Apache Kafka cannot run: {jars.missing()}")
    jars.fetch()
    children = Children()
    children.guard()
    results = []
    for system in (Chronik(children), Kafka(children)):
        system.nodes = options.nodes
        system.settings = QUICK_JOINS | dict.fromkeys(ONE_KAFKA if isinstance(system, Kafka) and options.nodes == 1 else (), "1")
        with TemporaryDirectory() as directory:
            try:
                system.start(Path(directory, system.name))
                results.append(measure(system, children, options))
            finally:
                system.stop()
    for name, own, kafka in zip(("records/s", "MB of all brokers"), *results, strict=True):
        print(f"{name}: Chronik {own:,.0f}, Kafka {kafka:,.0f}, ratio {own / kafka:.2f}")
    print("The target for the ratio of the rates is 1.5.")


if __name__ == "__main__":
    main()
