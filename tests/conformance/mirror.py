"""Moves from a real Apache Kafka under load, with kill -9 on both sides: `make conformance SUITE=mirror`. Needs `java` and `mvn`.

Every record must be equal at its offset, and a Java and a librdkafka group must continue with nothing lost or read twice.
Before that, the page about moving is run against one broker.
`tests/integration/broker/mirror/test_mirror_move.py` makes the same move between two Chronik clusters.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from chronik._kafka.client.administration import topics
from chronik._kafka.client.administration.groups import committed as committed_offsets
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.conformance.moving_page import run_page
from tests.support.processes import ROOT, ProcessCluster
from tools.harness import jars
from tools.harness.children import Children
from tools.harness.systems import kafka
from tools.harness.systems.base import RECONNECTING, wait_until

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "500", "min.cleanable.dirty.ratio": "0.01"}
TOPICS = {"plain": {"retention.ms": "-1"}, "compacted": COMPACTED, "transactional": {}, "both": COMPACTED}
GROUP_TOPICS = ["plain", "transactional"]
SETTINGS = {
    "log.cleaner.backoff.ms": "500",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "1",
    "group.initial.rebalance.delay.ms": "0",
}
SMALL_JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
PATIENCE_S = 120


def settings_for(brokers):
    """Return the settings of replication for a Kafka cluster of this size."""
    factors = ("default.replication.factor", "offsets.topic.replication.factor", "transaction.state.log.replication.factor")
    minimums = ("min.insync.replicas", "transaction.state.log.min.isr")
    return dict.fromkeys(factors, str(brokers)) | dict.fromkeys(minimums, str(brokers // 2 + 1))


class Load:
    """Idempotent producers with each codec, and a transactional one that aborts every third transaction. Values are unique."""

    def __init__(self, bootstrap):
        common = {"bootstrap.servers": bootstrap, "enable.idempotence": True, **RECONNECTING}
        self.producers = [Producer({**common, "compression.type": codec}) for codec in ("none", "gzip", "snappy", "lz4", "zstd")]
        self.transactional = Producer({**common, "transactional.id": "load"})
        self.transactional.init_transactions(PATIENCE_S)
        self.values = (f"{bootstrap}/{number}" for number in count())
        self.rounds = 0
        self.stop = threading.Event()

    def write(self, producer, plain, compacted):
        for number in range(20):
            producer.produce(plain, next(self.values), partition=number % 2, headers=[("round", str(self.rounds)), ("none", None)])
            key = f"once-{self.rounds}" if number == 7 else str(number % 9)
            producer.produce(compacted, None if number == 19 else next(self.values), key)
        assert producer.flush(PATIENCE_S) == 0

    def round(self):
        self.write(self.producers[self.rounds % len(self.producers)], "plain", "compacted")
        self.transactional.begin_transaction()
        try:
            self.write(self.transactional, "transactional", "both")
            (self.transactional.abort_transaction if self.rounds % 3 == 2 else self.transactional.commit_transaction)(PATIENCE_S)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            self.transactional.abort_transaction(PATIENCE_S)
        self.rounds += 1

    def run(self):
        while not self.stop.wait(0.01):
            self.round()


def read_all(bootstrap, isolation, places=()):
    """Every record, by (topic, partition, offset)."""
    own = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True, "isolation.level": isolation, "check.crcs": True}
    own["fetch.wait.max.ms"] = 20
    consumer = Consumer({"bootstrap.servers": bootstrap, **own, **RECONNECTING})
    left, found = set(places) or {(topic, number) for topic in TOPICS for number in range(2)}, {}
    consumer.assign([TopicPartition(*place, OFFSET_BEGINNING) for place in left])
    while left:
        one = consumer.poll(PATIENCE_S)
        if one.error():
            assert one.error().code() == KafkaError._PARTITION_EOF, one.error()
            left.discard((one.topic(), one.partition()))
        else:
            found[one.topic(), one.partition(), one.offset()] = (one.key(), one.value(), one.timestamp(), one.headers())
    consumer.close()
    return found


def librdkafka_group(bootstrap, wanted):
    """It commits by itself. With transactions, the automatic commit at `close` can pass unread records, also on Apache Kafka."""
    own = {"group.id": "librdkafka", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": bootstrap, **own, **RECONNECTING})
    consumer.subscribe(GROUP_TOPICS)
    values = [consumer.poll(PATIENCE_S).value() for _ in range(wanted)]
    consumer.commit(asynchronous=False)
    consumer.close()
    return values


def java_group(bootstrap, wanted):
    flags = ["--bootstrap-server", bootstrap, "--group", "java", "--include", "|".join(GROUP_TOPICS), "--max-messages", str(wanted)]
    flags += ["--from-beginning", "--isolation-level", "read_committed"]
    command = jars.java("org.apache.kafka.tools.consumer.ConsoleConsumer", *flags, options=SMALL_JVM)
    lines = subprocess.run(command, capture_output=True, check=True, timeout=PATIENCE_S).stdout.splitlines()
    return [line for line in lines if line.startswith(b"127.0.0.1:")]


def offsets_of(bootstrap, group):
    with Client(parse_servers(bootstrap), PATIENCE_S) as client:
        return committed_offsets(client, group.__name__.removesuffix("_group"))


def mirror(target, *arguments):
    """Run `chronik mirror`; returns its JSON, or its error."""
    admin = ",".join(f"127.0.0.1:{node.admin}" for node in target.nodes.values())
    command = [sys.executable, "-P", ROOT / "chronik" / "ctl.py", "mirror", *arguments, "--admin", admin, "--format", "json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env={**os.environ, "PYTHONPATH": str(ROOT)})
    return json.loads(done.stdout) if done.stdout else {"error": done.stderr}


def check_equal(theirs, ours, committed):
    """Each side compacts by itself, so compacted topics must agree in the offsets of both, and in the last record of each key."""
    for place in theirs.keys() | ours.keys():
        if place[0] in GROUP_TOPICS or (place in theirs and place in ours):
            assert theirs.get(place) == ours.get(place), place
    if committed:
        newest = [{(*place[:2], side[place][0]): place for place in sorted(side)} for side in (theirs, ours)]
        assert newest[0] == newest[1]


def prepare(bootstrap, replicas):
    """Topics with some history: a log start inside a batch, and gaps from compaction."""
    with Client(parse_servers(bootstrap), PATIENCE_S) as client:
        for name, config in TOPICS.items():
            topics.create(client, name, 2, replicas, config)
    load = Load(bootstrap)

    def has_gaps():
        for _ in range(10):
            load.round()
        return not {("both", 0, 0), ("both", 1, 0)} <= read_all(bootstrap, "read_uncommitted").keys()

    wait_until("the source to compact", has_gaps)
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for future in admin.delete_records([TopicPartition(topic, 0, 13) for topic in GROUP_TOPICS]).values():
        future.result()
    return load


def copy_under_load(load, target, kills):
    def status():
        return json.loads(target.nodes[1].get("/admin/mirrors/status?name=old")[1])

    def wait_for_progress():
        rounds = load.rounds + 20
        wait_until("the load", lambda: load.rounds >= rounds or (running.done() and running.result()))
        try:
            wait_until("the mirror to copy", lambda: status().get("state") == "copying", pause_seconds=0.3)
        except TimeoutError as error:
            raise AssertionError(status()) from error

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(load.run)
        try:
            for kill in kills:
                wait_for_progress()
                kill()
            wait_for_progress()
        finally:
            load.stop.set()
        running.result()


def kill_and_start(cluster, nodes):
    for node in nodes:
        cluster.nodes[node].kill()
    for node in nodes:
        cluster.nodes[node].start()
    cluster.wait_ready(PATIENCE_S)


def move(bootstrap, replicas, kill_source, target, groups):
    """Returns the number of records that were compared."""
    load = prepare(bootstrap, replicas)
    consumed = {group: group(bootstrap, 55) for group in groups}
    created = mirror(target, "create", "old", "--from", bootstrap, "--replicas", str(len(target.nodes)))
    assert {one["topic"] for one in created.get("topics", ())} == set(TOPICS) and not created["notes"], created
    kills = [lambda: kill_and_start(target, [target.wait_leader("transactional")]), kill_source]
    if len(target.nodes) > 1:
        kills.append(partial(kill_and_start, target, target.nodes))
    copy_under_load(load, target, kills)
    for group in groups:
        consumed[group] += group(bootstrap, 333)
    promoted = mirror(target, "promote", "old", "--yes", "--quiet-for", "200ms")
    assert promoted.get("promoted") and len(promoted["groups"]) == len(groups) and not promoted["warnings"], promoted
    verified = mirror(target, "verify", "old")
    assert verified.get("equal"), verified
    everything, before = read_all(bootstrap, "read_uncommitted"), read_all(bootstrap, "read_committed")
    assert len(before) < len(everything) and ("plain", 0, 13) in before and ("plain", 0, 12) not in before
    check_equal(everything, read_all(target.bootstrap, "read_uncommitted"), committed=False)
    check_equal(before, read_all(target.bootstrap, "read_committed"), committed=True)
    for group, values in consumed.items():
        offsets = offsets_of(bootstrap, group)
        assert offsets_of(target.bootstrap, group) == offsets
        below = {record[1] for place, record in before.items() if place[2] < offsets.get(place[:2], 0)}
        assert below == set(values), f"{group.__name__} has read {len(values)} records in the source, but committed {len(below)}: {offsets}"

    new = Load(target.bootstrap)  # its producers get the ids that the copied ones had
    for _ in range(5):
        new.round()

    def committed():
        return sorted(record[1] for place, record in read_all(target.bootstrap, "read_committed").items() if place[0] in GROUP_TOPICS)

    expected = sum(place[0] in GROUP_TOPICS for place in before) + 5 * 20 + 4 * 20
    wait_until("the records of the new producers", lambda: len(committed()) == expected)
    for group, values in consumed.items():
        assert sorted(values + group(target.bootstrap, expected - len(values))) == committed(), group.__name__
    assert target.surprises() == []
    return len(everything)


def chronik(directory, nodes):
    return ProcessCluster(directory, nodes, {f"CHRONIK_KAFKA__{name.upper().replace('.', '_')}": value for name, value in SETTINGS.items()})


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--brokers", type=int, default=3, choices=(1, 3), help="of Apache Kafka")
    parser.add_argument("--jars", type=Path, default=jars.JARS, help=f"folder with the jars of another Kafka than {jars.VERSION}")
    parser.add_argument("--only", choices=("page", "load"), help="the page needs Kafka 4.2 or later")
    arguments = parser.parse_args()
    jars.JARS = arguments.jars
    if jars.missing():
        print(f"SKIPPED: {jars.missing()}")
        return
    kafka.HEAP, kafka.COLLECTOR = ("-Xmx512m",), SMALL_JVM
    if arguments.only != "load":
        with apache_kafka(1) as (source, directory), chronik(directory / "chronik", 1) as target:
            run_page(source.bootstrap, target, directory)
        print("passed: the page's application moved in two stages, back, and in again, and read every record once")
    if arguments.only != "page":
        with apache_kafka(arguments.brokers) as (source, directory), chronik(directory / "chronik", 3) as target:
            records = move(source.bootstrap, source.nodes, partial(source.restart, 1), target, (librdkafka_group, java_group))
        print(f"passed: {records} records compared; both groups continued with nothing lost or read twice")


@contextmanager
def apache_kafka(brokers):
    children = Children()
    children.guard()
    source = kafka.Kafka(children)
    shares = {f"share.coordinator.state.topic.{name}": "1" for name in ("num.partitions", "replication.factor", "min.isr")}
    source.nodes, source.settings = brokers, settings_for(brokers) | SETTINGS | shares
    with TemporaryDirectory() as directory:
        try:
            source.start(Path(directory, "kafka"))
            yield source, Path(directory)
        finally:
            children.stop_all()


if __name__ == "__main__":
    main()
