"""A mirror beside MirrorMaker 2: `python -m benchmarks.mirror`. Both copy the same topic from one Apache Kafka broker into a new Chronik cluster.

The first half of the records is the warm-up. A rate counts from there to 90 %, because tasks that are done idle at the end. The rate of the second
quarter is shown too: if it is much lower, the JVM may still be compiling, so raise --megabytes. MirrorMaker 2 gets a task for each core, large
batches and five requests in flight, which its defaults lack.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import time
from collections.abc import Callable
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

import psutil
from confluent_kafka import Producer

from benchmarks import jars
from benchmarks.processes import Children
from benchmarks.systems.base import StartError, wait_until
from benchmarks.systems.chronik import Chronik
from benchmarks.systems.kafka import COLLECTOR, HEAP, Kafka
from chronik._kafka.client.administration import topics
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.errors import RefusedError
from cli.ctl.admin import Admin

TOPIC, PARTITIONS = "records", 6
BUDGET_BYTES = 512 << 20
PATIENCE_S = 600
MIRROR_MAKER = """\
clusters = old, new
old.bootstrap.servers = {old}
new.bootstrap.servers = {new}
old->new.enabled = true
old->new.topics = {topic}
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
tasks.max = {tasks}
emit.heartbeats.enabled = false
sync.topic.acls.enabled = false
replication.factor = {replicas}
checkpoints.topic.replication.factor = 1
offset-syncs.topic.replication.factor = 1
offset.storage.replication.factor = 1
status.storage.replication.factor = 1
config.storage.replication.factor = 1
old.consumer.max.poll.records = 5000
old.consumer.receive.buffer.bytes = -1
new.producer.send.buffer.bytes = -1
new.producer.batch.size = 500000
new.producer.enable.idempotence = true
new.producer.max.in.flight.requests.per.connection = 5
new.producer.max.request.size = 4000000
new.producer.linger.ms = 10
new.producer.compression.type = {codec}
"""


class Result(NamedTuple):
    """`cpu_s`: of all processes, for each record. `resident_bytes`: the most that a Chronik node had."""

    records_per_s: float
    warming_per_s: float
    cpu_s: float
    resident_bytes: int


def settings_for(brokers: int) -> dict[str, str]:
    """Replication for a cluster of this size."""
    factors = ("default.replication.factor", "offsets.topic.replication.factor", "transaction.state.log.replication.factor")
    return dict.fromkeys(factors, str(brokers)) | dict.fromkeys(("min.insync.replicas", "transaction.state.log.min.isr"), str(brokers // 2 + 1))


def fill(bootstrap: str, records: int, record_bytes: int, codec: str) -> None:
    with Client(parse_servers(bootstrap), 60) as client:
        topics.create(client, TOPIC, PARTITIONS, 1, {})
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": codec, "batch.size": 100_000, "enable.idempotence": True})
    values = [Random(number).randbytes(record_bytes // 2).ljust(record_bytes) for number in range(10_007)]
    for number in range(records):
        producer.produce(TOPIC, values[number % len(values)], partition=number % PARTITIONS)
        if (number % 50_000 == 0 or number == records - 1) and producer.flush(PATIENCE_S):
            raise StartError("Apache Kafka did not take the records")


def measure(target: Chronik, children: Children, records: int) -> Result:
    """Watch the ends of the partitions until all records have arrived."""
    nodes, everybody = [psutil.Process(pid) for pid in target.pids().values()], [psutil.Process(pid) for pid in children.pids]
    samples: list[tuple[int, float, float]] = []
    resident = [0]

    def complete() -> bool:
        for process in everybody:
            if process.status() == psutil.STATUS_ZOMBIE:
                raise StartError(f"{process.name()} has ended during the copy")
        try:
            copied = sum(list_offsets(client, {(TOPIC, number): LATEST for number in range(PARTITIONS)}).values())
        except RefusedError:
            copied = 0  # the topic does not exist yet
        samples.append((copied, time.perf_counter(), sum(sum(process.cpu_times()[:2]) for process in everybody)))
        resident.extend(node.memory_info().rss for node in nodes)
        return copied >= records

    with Client(parse_servers(target.bootstrap), 60) as client:
        wait_until("the copy", complete, PATIENCE_S, 0.1)
    rate, cpu_s = rate_between(samples, 0.5 * records, 0.9 * records)
    return Result(rate, rate_between(samples, 0.25 * records, 0.5 * records)[0], cpu_s, max(resident))


def rate_between(samples: list[tuple[int, float, float]], first: float, last: float) -> tuple[float, float]:
    """(records per second, CPU seconds per record) between the samples that first reach these numbers of records."""
    begin, end = (next(sample for sample in samples if sample[0] >= count) for count in (first, last))
    copied, seconds, cpu_s = (after - before for before, after in zip(begin, end, strict=True))
    if not copied:
        raise StartError("the copy was too short to measure; raise --megabytes")
    return copied / seconds, cpu_s / copied


def compare(arguments: argparse.Namespace, children: Children, directory: Path) -> None:
    records = arguments.megabytes * 1_000_000 // arguments.record_bytes
    source, target = Kafka(children), Chronik(children)
    source.nodes, source.settings = 1, settings_for(1)
    target.nodes, target.settings = arguments.nodes, {"queued.max.request.bytes": str(BUDGET_BYTES)}
    source.start(directory / "kafka")
    fill(source.bootstrap, records, arguments.record_bytes, arguments.codec)

    def mirror() -> None:
        Admin(f"127.0.0.1:{target.ports[1][2]}", 60).post("/admin/mirrors", {"name": "old", "servers": [source.bootstrap], "replicas": target.nodes})

    def mirror_maker() -> None:
        values = {"old": source.bootstrap, "new": target.bootstrap, "topic": TOPIC, "tasks": os.cpu_count(), "replicas": target.nodes}
        path = directory / "mirror-maker.properties"
        path.write_text(MIRROR_MAKER.format(**values, codec=arguments.codec))
        java = ["java", *HEAP, *COLLECTOR, "-cp", f"{arguments.mirror_maker_jars}/*"]
        children.start([*java, "org.apache.kafka.connect.mirror.MirrorMaker", str(path)], output=sys.stderr.fileno())

    ways: dict[str, Callable[[], None]] = {"mirror": mirror, "MirrorMaker 2": mirror_maker}  # the second one has the warmer source
    rates = []
    for name, begin in ways.items():
        os.sync()  # Kafka's unwritten pages would slow down the first copy
        target.start(directory / "chronik")
        wait_until("the admin port", lambda: any(one.laddr.port == target.ports[1][2] for one in psutil.Process(target.pids()[1]).net_connections()))
        begin()
        result = measure(target, children, records)
        target.stop()
        shutil.rmtree(directory / "chronik")
        rates.append(result.records_per_s * arguments.record_bytes / 1e6)
        memory = f"largest node {result.resident_bytes >> 20} MiB with a budget of {BUDGET_BYTES >> 20}"
        warming = f"{result.warming_per_s * arguments.record_bytes / 1e6:.1f} in the second quarter"
        print(f"{name}: {rates[-1]:.1f} MB/s ({warming}), {result.cpu_s * 1e9 / arguments.record_bytes:.1f} CPU s/GB, {memory}", flush=True)
    print(f"ratio {rates[0] / rates[1]:.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=4000, help="of values, before compression")
    parser.add_argument("--record-bytes", type=int, default=1000)
    parser.add_argument("--codec", default="none", choices=("none", "gzip", "snappy", "lz4", "zstd"))
    parser.add_argument("--nodes", type=int, default=3, help="of Chronik; each has a replica")
    parser.add_argument("--jars", type=Path, default=jars.JARS, help=f"folder with the jars of another Kafka than {jars.VERSION}")
    parser.add_argument("--mirror-maker-jars", type=Path, default=jars.JARS.with_name("mirror-maker"), help="downloaded if it is missing")
    arguments = parser.parse_args()
    jars.JARS = arguments.jars
    if jars.missing():
        parser.error(f"Apache Kafka cannot run: {jars.missing()}")
    jars.fetch(Path(__file__).with_name("mirror-maker.xml"), arguments.mirror_maker_jars)
    children = Children()
    children.guard()
    with TemporaryDirectory() as directory:
        try:
            compare(arguments, children, Path(directory))
        finally:
            children.stop_all()


if __name__ == "__main__":
    main()
