"""Helpers for tests of real processes: produce and consume with librdkafka, and run other programs."""

from __future__ import annotations

import json
import subprocess
import threading
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, ElectionType, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from chronik._kafka.protocol._generated import alter_partition_reassignments as moves
from chronik._kafka.protocol._generated.elect_leaders import ElectLeadersRequest, ElectLeadersResponse
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from tests.support.reports import Reports
from tests.support.wire import Wire
from wal.checkpoints.checkpoint import load_checkpoint
from wal.filesystem import RealFileSystem

QUIET = {"log_level": 0, "socket.timeout.ms": 2000, "reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 200}
ADMIN = {**QUIET, "socket.timeout.ms": 30_000}
"""For librdkafka's AdminClient, which gives up a request after this time instead of repeating it."""


def make_topic(cluster: ProcessCluster, name: str, partitions: int = 1, replicas: int = 3, settings: dict[str, str] | None = None) -> str:
    """Create a topic, wait until every node knows it, and return its name."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    admin.create_topics([NewTopic(name, partitions, replicas, config=settings or {})], request_timeout=WAIT_S)[name].result(WAIT_S)
    wait_known(cluster, name)
    return name


def wait_known(cluster: ProcessCluster, topic: str, seconds: float = WAIT_S) -> None:
    """Wait until every running node knows the topic and a leader of each of its partitions.

    The response to CreateTopics is sent when one broker knows the topic. Another one, with a slow disk, may learn of it a moment later, as
    with Apache Kafka. Most clients retry; kcat does not.
    """

    def known(node: NodeProcess) -> bool:
        with Wire(node.kafka) as wire:
            found = wire.topic(topic)
        return not found.error_code and all(not partition.error_code for partition in found.partitions)

    for node in cluster.nodes.values():
        if node.running:
            wait_until(f"node {node.node} to know {topic} and its leaders", partial(known, node), seconds)


def wait_applied(cluster: ProcessCluster) -> None:
    """Wait until every running node has applied the changes of the metadata that any of them has. A response waits only for its own node."""

    def versions() -> list[int]:
        return [json.loads(node.get("/admin/cluster")[1])["metadata_version"] for node in cluster.nodes.values() if node.running]

    newest = max(versions())
    wait_until(f"all nodes to apply version {newest} of the metadata", lambda: min(versions()) >= newest)


def settle_leaders(cluster: ProcessCluster) -> None:
    """Return all partitions to their preferred leaders, and wait until these serve and every running node knows them.

    Use it after restarts, before requests that are not retried. The cluster would otherwise move the leaders at some moment of the next minute.
    """
    running = [node for node in cluster.nodes.values() if node.running]

    def settled(node: NodeProcess) -> bool:
        rows = [row for row in json.loads(node.get("/admin/cluster/partitions")[1]) if row["topic"] != "__meta"]
        with Wire(node.kafka, 30) as wire:
            if any(row["leader"] != row["replicas"][0] for row in rows):
                wire.send(ElectLeadersRequest(topic_partitions=None, timeout_ms=10_000), ElectLeadersResponse, 2)
                return False
            return not any(wire.earliest(row["topic"], row["partition"])[0] for row in rows if row["leader"] == node.node)

    wait_applied(cluster)
    wait_until("the preferred leaders", lambda: all(map(settled, running)))


def lead_again(cluster: ProcessCluster, topic: str, node: int, seconds: float = WAIT_S) -> None:
    """Wait until `node`, the preferred leader of partition 0, leads it. Asks for it, because the cluster would wait for half a minute."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})

    def leads() -> bool:
        if cluster.partition_leader(topic) != node:
            admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition(topic, 0)]).result(seconds)
        with Wire(cluster.nodes[node].kafka) as wire:  # the others name a new leader before it has committed its first entry and serves
            return cluster.partition_leader(topic) == node and not wire.earliest(topic)[0]

    wait_until(f"node {node} to lead {topic} again", leads, seconds)


def reassign(cluster: ProcessCluster, topic: str, replicas: dict[int, list[int]]) -> None:
    """Set the replicas of partitions, and wait until every running node names them in this order."""
    places = [moves.ReassignablePartition(partition_index=index, replicas=nodes) for index, nodes in replicas.items()]
    request = moves.AlterPartitionReassignmentsRequest(topics=[moves.ReassignableTopic(name=topic, partitions=places)])
    running = [node for node in cluster.nodes.values() if node.running]
    with Wire(running[0].kafka, 30) as wire:
        answer = wire.send(request, moves.AlterPartitionReassignmentsResponse, 0)

    def known(node: NodeProcess) -> bool:
        with Wire(node.kafka) as wire:
            found = {one.partition_index: list(one.replica_nodes) for one in wire.topic(topic).partitions}
        return all(found[index] == nodes for index, nodes in replicas.items())

    wait_until(f"the new replicas of {topic}, after {answer}", lambda: all(map(known, running)))


def run_program(cluster: ProcessCluster, *command: str, text: str = "", seconds: float = WAIT_S) -> str:
    """Run another program and return its output. If it fails or hangs, raises AssertionError with its output and the ends of the nodes' logs."""
    try:
        done = subprocess.run(command, input=text.encode(), capture_output=True, timeout=seconds, check=False)
    except subprocess.TimeoutExpired as late:
        raise AssertionError(failure_text(cluster, command, f"did not end in {seconds:.0f} s", late.stdout or b"", late.stderr or b"")) from None
    if done.returncode:
        raise AssertionError(failure_text(cluster, command, f"ended with status {done.returncode}", done.stdout, done.stderr))
    return done.stdout.decode()


def failure_text(cluster: ProcessCluster, command: tuple[str, ...], what: str, out: bytes, error: bytes) -> str:
    """What happened to a program, its output, and the ends of the nodes' logs."""
    parts = [f"{' '.join(command)}\n{what}", f"--- standard output:\n{_end(out)}", f"--- standard error:\n{_end(error)}", cluster.log_tails()]
    return "\n".join(parts)


def _end(data: bytes) -> str:
    return data[-4000:].decode(errors="replace").strip() or "(nothing)"


class BackgroundProgram:
    """Runs another program in the background, with its output in files. Use it as a context manager: it kills the program at the end, and adds the
    program's output to the AssertionError of a failed test."""

    def __init__(self, cluster: ProcessCluster, folder: Path, *command: str) -> None:
        self._cluster = cluster
        self._command = command
        self.output, self.errors = folder / "output", folder / "errors"
        with open(self.output, "wb") as out, open(self.errors, "wb") as errors:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=errors)

    def stop(self, seconds: float = WAIT_S) -> None:
        """Send SIGTERM; the program must end."""
        self.process.terminate()
        self.process.wait(seconds)

    def __enter__(self) -> BackgroundProgram:
        return self

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        status = self.process.poll()
        self.process.kill()
        self.process.wait()
        if isinstance(error, AssertionError):
            what = "was running" if status is None else f"had ended with status {status}"
            text = failure_text(self._cluster, self._command, what, self.output.read_bytes(), self.errors.read_bytes())
            raise AssertionError(f"{error}\n{text}") from None


def producer_of(cluster: ProcessCluster, **settings: Any) -> Producer:
    """Idempotent, so that a retry never writes a record twice."""
    return Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all", "enable.idempotence": True, "linger.ms": 0, **QUIET, **settings})


def produce(producer: Producer, topic: str, values: list[bytes], partition: int = 0, seconds: float = WAIT_S) -> list[int]:
    """Produce `values` and return their offsets. Raises AssertionError if one is not acknowledged."""
    offsets: list[int] = []
    errors: list[KafkaError] = []

    def delivered(error: KafkaError | None, message: Any) -> None:
        errors.append(error) if error is not None else offsets.append(message.offset())

    for value in values:
        producer.produce(topic, value, partition=partition, on_delivery=delivered)
    assert producer.flush(seconds) == 0 and not errors, f"not acknowledged: {errors[:3]}"
    return offsets


def terminate_with_checkpoint(node: NodeProcess, topic: str, end: int, stops_max: int = 5) -> None:
    """Stop `node` so that a checkpoint names segments with all records of `topic` below the offset `end`, for a test that damages them.

    A stop during a flush writes no checkpoint. The next start would write those segments again from the journal, and find no damage.
    """
    for _ in range(stops_max):
        assert node.terminate() == 0, node.log_tail()
        checkpoint = load_checkpoint(RealFileSystem(), str(node.directory / "data")).checkpoint
        assert checkpoint is not None
        if any(group.topic == topic and group.written_offset >= end for group in checkpoint.groups):
            return
        node.start()
        node.wait_ready()
    raise AssertionError(f"none of {stops_max} stops wrote a checkpoint with {topic} up to offset {end}")


def disk_bytes(node: NodeProcess, topic: str) -> int:
    """Size of a topic's files, and of deleted files that still exist."""
    data = node.directory / "data"
    files = [*(data / "wal" / topic).glob("*"), *(data / "trash").glob("*")]
    total = 0
    for path in files:
        with suppress(FileNotFoundError):  # deleted meanwhile
            total += path.stat().st_size
    return total


def seconds_to_produce(producer: Producer, topic: str, seconds: float = WAIT_S) -> float:
    """Produce one record, and return the seconds until its acknowledgement."""
    start = time.monotonic()
    produce(producer, topic, [b"x"], 0, seconds)
    return time.monotonic() - start


def consume(cluster: ProcessCluster, topic: str, count: int, partition: int = 0, seconds: float = WAIT_S) -> list[bytes]:
    """The first `count` values of a partition, or those that arrived in time."""
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "reader", "enable.auto.commit": False, **QUIET})
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
    found: list[bytes] = []
    end = time.monotonic() + seconds
    while len(found) < count and time.monotonic() < end:
        found += [message.value() for message in consumer.consume(count - len(found), 0.5) if message.error() is None]
    consumer.close()
    return found


def rewind_targets(consumer: Consumer) -> list[TopicPartition]:
    """The committed offsets, 0 for none, of the partitions that were read since their assignment or the last seek.

    The others need no seek. librdkafka may still look up their first offset, and would then go there a second time (docs/reference/client-issues.md).
    """
    read = [one for one in consumer.position(consumer.assignment()) if one.offset >= 0]
    committed = consumer.committed(read, WAIT_S) if read else []
    return [TopicPartition(one.topic, one.partition, max(0, one.offset)) for one in committed]


class BackgroundProducer:
    """A producer that writes to two partitions of a topic until it is stopped, and remembers what was acknowledged. Use as a context manager."""

    def __init__(self, cluster: ProcessCluster, topic: str) -> None:
        self.reports = Reports()
        self._topic = topic
        self._stop = threading.Event()
        self._producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all", "enable.idempotence": True, "log_level": 0})
        self._thread = threading.Thread(target=self._run)

    @property
    def acked(self) -> list[tuple[int, bytes]]:
        return [(partition, value) for partition, _, value in self.reports.delivered]

    def _run(self) -> None:
        number = 0
        while not self._stop.is_set():
            if len(self._producer) < 5_000:
                self._producer.produce(self._topic, b"%d" % number, partition=number % 2, on_delivery=self.reports)
                number += 1
            self._producer.poll(0.001)
        self._producer.flush(60)

    def wait_for_more(self, count: int) -> None:
        wanted = len(self.reports.delivered) + count
        wait_until(f"{count} more records", lambda: len(self.reports.delivered) >= wanted)

    def __enter__(self) -> BackgroundProducer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
