"""The targets of tiered storage: `python -m benchmarks.tiering [TARGET ...]`. Exits with 1 if one is missed.

Nodes, clients and the bucket share one machine and one disk. A cold read misses the caches of the node, but not the page cache of the bucket.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, TypeVar
from urllib.request import urlopen

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from benchmarks import jars
from benchmarks.measure import usage
from benchmarks.ports import free_ports
from benchmarks.processes import Children
from benchmarks.systems.base import wait_until
from benchmarks.systems.chronik import Chronik
from benchmarks.systems.kafka import Kafka
from benchmarks.systems.processes import ProcessSystem
from benchmarks.tiering_objects import added_megabytes
from broker.config import RemoteConfig
from broker.remote.bucket import open_bucket
from broker.remote.limits import DEFAULT_LIMITS

RECORD = bytes(100_000)
SEGMENT_BYTES = 16 << 20
TIERED = {"remote.storage.enable": "true", "local.retention.bytes": "1", "segment.bytes": str(SEGMENT_BYTES)}
DELAY_MS = 30
PLUGIN = jars.JARS.with_name(f"kafka-tiering-{jars.VERSION}")
_System = TypeVar("_System", bound=ProcessSystem)


class TieredChronik(Chronik):
    def __init__(self, children: Children, nodes: int, remote: RemoteConfig) -> None:
        super().__init__(children)
        self.nodes, self._remote = nodes, remote

    def environment(self, node: int) -> Mapping[str, str]:
        keys = {f"CHRONIK_REMOTE_{name.upper()}": getattr(self._remote, name) for name in ("url", "endpoint", "region", "access_key", "secret_key")}
        keys |= {"AWS_EC2_METADATA_DISABLED": "true", "AWS_UNSIGNED_PAYLOAD": "true"}
        return {**super().environment(node), **{name: value for name, value in keys.items() if value}}

    def get(self, path: str, node: int = 1) -> Any:
        with urlopen(f"http://127.0.0.1:{self.ports[node][2]}{path}") as response:
            return json.load(response)

    def rows(self, topic: str) -> list[Any]:
        return [row for row in self.get("/admin/remote")["partitions"] if row["topic"] == topic]

    def wait_released(self, topic: str, tail_bytes: int = 0) -> None:
        def released() -> bool:
            return any(
                (row["high_watermark"] - row["local_start_offset"]) * len(RECORD) <= tail_bytes + 2 * SEGMENT_BYTES for row in self.rows(topic)
            )

        wait_until("the records to leave the disks", released, 600, 0.2)


class TieredKafka(Kafka):
    nodes = 1

    def prepare(self) -> None:
        jars.fetch(Path(__file__).with_name("kafka-tiering.xml"), PLUGIN)
        self.settings = {
            "remote.log.storage.system.enable": "true",
            "remote.log.storage.manager.class.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
            "remote.log.storage.manager.class.path": f"{PLUGIN}/*",
            "remote.log.metadata.manager.listener.name": "CLIENTS",
            "rsm.config.dir": str(self.node_directory(1) / "bucket"),
            "rlmm.config.remote.log.metadata.topic.num.partitions": "1",
            **dict.fromkeys(("rlmm.config.remote.log.metadata.topic.replication.factor", "rlmm.config.remote.log.metadata.topic.min.isr"), "1"),
            **dict.fromkeys(("min.insync.replicas", "offsets.topic.replication.factor", "default.replication.factor"), "1"),
            **dict.fromkeys(("remote.log.manager.task.interval.ms", "log.retention.check.interval.ms", "log.initial.task.delay.ms"), "1000"),
        }
        super().prepare()

    def wait_released(self, topic: str) -> None:
        wait_until("the records to leave the disk", lambda: len(list(self.node_directory(1).glob(f"data/{topic}-0/*.log"))) <= 2, 600, 0.2)


class Run:
    """Each public method measures one target in its own `directory`, prints the figures, and returns whether the target is met."""

    def __init__(self, arguments: argparse.Namespace, children: Children, directory: Path) -> None:
        self._arguments, self._children, self._directory = arguments, children, directory
        self._in_directory = RemoteConfig(url=f"file://{directory}/bucket")

    @contextmanager
    def _running(self, system: _System) -> Iterator[_System]:
        try:
            system.start(self._directory / system.name)
            yield system
        finally:
            system.stop()

    @contextmanager
    def _distant_bucket(self, *options: str) -> Iterator[RemoteConfig]:
        (port,) = free_ports(1)
        server = self._children.start([sys.executable, "-m", "benchmarks.tiering_bucket", str(self._directory), str(port), str(DELAY_MS), *options])
        remote = RemoteConfig(url="s3://bucket", endpoint=f"http://127.0.0.1:{port}", region="us-east-1", access_key="key", secret_key="secret")
        try:
            wait_until("the bucket", lambda: _requests(remote) >= 0)
            yield remote
        finally:
            self._children.kill(server)

    def uploads(self) -> bool:
        """The bucket is a directory on the disk of the nodes, so it takes their CPU time and their bandwidth."""
        return self._uploads("uploads", self._in_directory)

    def uploads_s3(self) -> bool:
        """The bucket receives the records and drops them, as if another machine stored them. As over TLS, they are not hashed."""
        with self._distant_bucket("hollow") as remote:
            return self._uploads("uploads_s3", remote)

    def _uploads(self, name: str, remote: RemoteConfig) -> bool:
        """A producer at full speed, and three replicas. The order alternates."""
        megabytes, rates, costs = self._arguments.megabytes, [], []
        with self._running(TieredChronik(self._children, 3, remote)) as system:
            _create(system, "warm", TIERED)  # loads the library of the bucket, and the admin API
            _write(system, "warm", 50)
            system.wait_released("warm")
            for number in range(self._arguments.rounds):
                rate, cpu_s = {}, {}
                for on in (False, True) if number % 2 else (True, False):
                    topic = f"round-{number}-{on}"
                    _create(system, topic, {**TIERED, "remote.storage.enable": str(on).lower()})
                    before = usage(system.pids().values())
                    rate[on] = _write(system, topic, megabytes)
                    if on:
                        share = system.rows(topic)[0]["uploaded_offset"] * len(RECORD) / 1e6 / megabytes
                        system.wait_released(topic)
                    cpu_s[on] = usage(system.pids().values()).since(before).cpu_s
                print(f"  plain {rate[False]:.0f} MB/s, {cpu_s[False]:.2f} CPU s; tiered {rate[True]:.0f} MB/s, {cpu_s[True]:.2f} CPU s", end="")
                print(f", {share:.0%} uploaded when the producer ended")
                rates.append(rate[True] / rate[False])
                costs.append(cpu_s[True] / cpu_s[False])
        print(f"{name}: producers keep {median(rates):.2f} of their rate (target: above 0.90); the nodes use {median(costs):.2f} x the CPU time")
        return median(rates) > 0.9

    def cold(self) -> bool:
        """A consumer against whole objects, which are downloaded one after the other with the same library."""
        megabytes, ratios = self._arguments.megabytes, []
        with self._distant_bucket() as remote, self._running(TieredChronik(self._children, 1, remote)) as system:
            self._fill(system)
            bucket = open_bucket(remote)
            names = [one.name for one in bucket.list("topics") if one.size > SEGMENT_BYTES // 2]
            for _ in range(self._arguments.rounds):
                start = time.perf_counter()
                plain = sum(len(bucket.get(name)) for name in names) / 1e6 / (time.perf_counter() - start)
                before = usage(system.pids().values())
                read = _read(system, "cold", megabytes)
                cpu_s = usage(system.pids().values()).since(before).cpu_s
                print(f"  download {plain:.0f} MB/s; consumer {read:.0f} MB/s, {cpu_s:.2f} CPU s of the node")
                ratios.append(read / plain)
        print(f"cold: with {DELAY_MS} ms per request, a consumer reaches {median(ratios):.2f} x a plain download (target: 0.8)")
        return median(ratios) >= 0.8

    def _fill(self, system: TieredChronik | TieredKafka) -> None:
        _create(system, "cold", TIERED)
        _write(system, "cold", self._arguments.megabytes)
        system.wait_released("cold")

    def kafka(self) -> bool:
        """One broker each, with a directory as the bucket. A first read warms the JVM."""
        megabytes, ratios = self._arguments.megabytes, []
        with self._running(TieredKafka(self._children)) as kafka, self._running(TieredChronik(self._children, 1, self._in_directory)) as own:
            for system in (kafka, own):
                self._fill(system)
                _read(system, "cold", megabytes)
            for _ in range(self._arguments.rounds):
                theirs, ours = (_read(system, "cold", megabytes) for system in (kafka, own))
                print(f"  Kafka {theirs:.0f} MB/s; Chronik {ours:.0f} MB/s")
                ratios.append(ours / theirs)
        print(f"kafka: a cold read has {median(ratios):.2f} x the rate of Kafka {jars.VERSION} (target: 1)")
        return median(ratios) >= 1

    def replace(self) -> bool:
        """From the start of an empty node until it has all replicas and is in sync. The disks keep the last 64 MiB."""
        small, tail_bytes, times = self._arguments.replace_megabytes, 4 * SEGMENT_BYTES, []
        with self._running(TieredChronik(self._children, 3, self._in_directory)) as system:
            _create(system, "long", {**TIERED, "local.retention.bytes": str(tail_bytes), "file.delete.delay.ms": "0"})
            for more, total in ((small, small), (9 * small, 10 * small)):
                _write(system, "long", more)
                system.wait_released("long", tail_bytes)
                seconds = [self._replace_node(system) for _ in range(min(3, self._arguments.rounds))]
                copied = sum(one.stat().st_size for one in system.node_directory(3).glob("data/wal/long/*.log")) / 1e6
                print(f"  {total} MB: {median(seconds):.1f} s; the node has {copied:.0f} MB in segments")
                times.append(median(seconds))
        print(f"replace: ten times the data takes {times[1] / times[0]:.2f} x the time (target: 1.2)")
        return times[1] <= 1.2 * times[0]

    def _replace_node(self, system: TieredChronik) -> float:
        def unregister() -> bool:
            addresses = {"CHRONIKCTL_BOOTSTRAP_SERVERS": system.bootstrap, "CHRONIKCTL_ADMIN": f"127.0.0.1:{system.ports[1][2]}"}
            return (
                self._children.start(
                    [sys.executable, "-m", "chronik.ctl", "unregister", "3", "--yes"], output=subprocess.DEVNULL, environment=addresses
                ).wait()
                == 0
            )

        def in_sync() -> bool:
            waits = {"joining", "catching_up", "under_replicated_partitions", "leaderless_partitions", "learner", "node_unreachable"}
            with suppress(OSError):
                codes = {one["code"] for node in (1, 3) for one in system.get("/health", node).get("problems", ())}
                return codes.isdisjoint(waits) and len(admin.list_topics("long", 30).topics["long"].partitions[0].isrs) == 3
            return False

        admin = AdminClient({"bootstrap.servers": system.bootstrap, "log_level": 0})
        system.kill_node(3)
        shutil.rmtree(system.node_directory(3) / "data")
        wait_until("node 3 to be removed", unregister, pause_seconds=1)
        start, before = time.perf_counter(), usage(system.pids().values())
        system.restart(3, wait=False)
        wait_until("node 3 to be in sync", in_sync)
        seconds = time.perf_counter() - start
        print(f"    {seconds:.1f} s, {usage(system.pids().values()).since(before).cpu_s:.1f} CPU s of the nodes")
        return seconds

    def objects(self) -> bool:
        added = added_megabytes(self._directory, self._arguments.objects)
        print(f"objects: they add {added:.0f} MB (target: under 50 for a million)")
        return added < 50

    def idle(self) -> bool:
        """All records of 100 partitions are in the bucket, and retention is checked every second."""
        with self._distant_bucket() as remote:
            system = TieredChronik(self._children, 1, remote)
            system.settings = {"log.retention.check.interval.ms": "1000"}
            with self._running(system):
                _create(system, "idle", {"remote.storage.enable": "true", "local.retention.ms": "1", "segment.ms": "1000"}, 100)
                producer = Producer({"bootstrap.servers": system.bootstrap, "log_level": 0})
                for partition in range(100):
                    producer.produce("idle", b"once", partition=partition)
                producer.flush(60)
                wait_until("the uploads", lambda: sum(row["local_start_offset"] for row in system.rows("idle")) == 100, pause_seconds=0.5)
                time.sleep(DEFAULT_LIMITS.lease_ms / 1000 + 3)  # the node writes one last owner record
                before, used = _requests(remote), usage(system.pids().values())
                time.sleep(10)
                count, cpu_s = _requests(remote) - before, usage(system.pids().values()).since(used).cpu_s
        print(f"idle: 100 partitions cause {count} requests in 10 s (target: 0); the node uses {cpu_s:.2f} CPU s")
        return count == 0


def _requests(remote: RemoteConfig) -> int:
    with suppress(OSError), urlopen(f"{remote.endpoint}/requests") as response:
        return int(response.read())
    return -1


def _create(system: ProcessSystem, topic: str, settings: Mapping[str, str], partitions: int = 1) -> None:
    admin = AdminClient({"bootstrap.servers": system.bootstrap, "log_level": 0})
    admin.create_topics([NewTopic(topic, partitions, system.nodes, config=dict(settings))])[topic].result(30)


def _write(system: ProcessSystem, topic: str, megabytes: int) -> float:
    """Return the MB/s."""
    producer = Producer({"bootstrap.servers": system.bootstrap, "enable.idempotence": True, "log_level": 0, "on_delivery": _check_delivery})
    producer.produce(topic, b"warm")
    producer.flush(30)
    start = time.perf_counter()
    for _ in range(megabytes * 10):
        producer.produce(topic, RECORD)
        while len(producer) > 300:
            producer.poll(0.002)
    producer.flush()
    return megabytes / (time.perf_counter() - start)


def _check_delivery(error: object, _message: object) -> None:
    if error:
        sys.exit(f"a record was not written: {error}")


def _read(system: ProcessSystem, topic: str, megabytes: int) -> float:
    """Return the MB/s of the records that have left the disks, from the first one on."""
    consumer = Consumer({"bootstrap.servers": system.bootstrap, "group.id": topic, "enable.auto.commit": False, "fetch.queue.backoff.ms": 1})
    consumer.assign([TopicPartition(topic, 0, 0)])
    count = megabytes * 10 - 2 * SEGMENT_BYTES // len(RECORD)
    for offset in range(count + 1):
        message = consumer.poll(30)
        if message is None or message.offset() != offset:
            sys.exit(f"offset {offset} of {topic} has not arrived")
        if not offset:
            start = time.perf_counter()
    seconds = time.perf_counter() - start
    consumer.close()
    return count * len(RECORD) / 1e6 / seconds


def main() -> None:
    targets = ("uploads", "uploads_s3", "cold", "kafka", "replace", "objects", "idle")
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("targets", nargs="*", default=targets, help=f"of {', '.join(targets)}; by default all")
    parser.add_argument("--megabytes", type=int, default=500, help="of each topic; more than 150, so that the cache does not help")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--replace-megabytes", type=int, default=200, help="the smaller size; the other is ten times as large")
    parser.add_argument("--objects", type=int, default=1_000_000)
    arguments = parser.parse_args()
    if not set(arguments.targets) <= set(targets):
        parser.error(f"the targets are {', '.join(targets)}")
    children, met = Children(), []
    children.guard()
    for target in arguments.targets:
        with TemporaryDirectory() as directory:
            met.append(getattr(Run(arguments, children, Path(directory)), target)())
    sys.exit(not all(met))


if __name__ == "__main__":
    main()
