"""`python -m tests.chaos.moves --rounds 200`: restarts and moves on a real cluster of four or five nodes under load, then a check of every record.

Each round has a random event: a topic is deleted and recreated under the same name, partitions move to other nodes and back, nodes are killed,
paused, or all killed at once and restarted, a disk is lost and replaced, a broker is added or removed. Meanwhile the clients of
`tests.chaos.small_logs` never pause, and their partitions move, too. Every acknowledged record must exist at its offset; every move must end;
no node may have a replica, or in the end its files, that the metadata does not assign to it; every partition needs a leader;
all nodes must have the same metadata. The seed determines all events, but not the timing.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import TopicPartition
from kafka.admin import KafkaAdminClient

from broker.metadata.operations.operations import UnregisterBroker
from chronik._kafka.protocol._generated.list_partition_reassignments import ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from tests.chaos import small_logs
from tests.chaos.small_logs import PARTITIONS, Load, read_partition
from tests.integration.support.clients import ADMIN, QUIET
from tests.integration.support.nodes import leader_of_metadata, submit
from tests.support.processes import NodeProcess, ProcessCluster, free_ports, wait_until
from tests.support.reports import Reports
from tests.support.wire import Wire
from wal.entry import META_TOPIC
from wal.filesystem import RealFileSystem
from wal.segments.segment import read_segment_header

NODES = 4
TOPICS = ("moved", "remade", "both")
SCRATCH = "scratch"
MOVED = ("moved", "both", *small_logs.TOPICS)
RECORDS = 20
LOAD_RATE = 25
SCRATCH_RECORDS, SCRATCH_BYTES = 400, 100 << 10
"""Bytes written every few rounds: more than one journal file, so that nodes restart from checkpoints of different ages."""
SCRATCH_KEPT_BYTES = 20 << 20
SETTLE_S = 90.0


def replicas_of(node: int, partitions: list[dict[str, Any]]) -> int:
    """Return how many replicas a node must hold: its partitions, and one of `__meta`. Every node has that one, but only voters are listed for it."""
    return 1 + sum(node in one["replicas"] for one in partitions if one["topic"] != META_TOPIC)


def identities_of(node: NodeProcess) -> tuple[set[tuple[int, int]], dict[str | None, bytes]]:
    """The brokers with their ports, and the id of each topic, as this node knows them."""
    with Wire(node.kafka) as wire:
        found = wire.send(MetadataRequest(topics=None), MetadataResponse, 12)
    return {(broker.node_id, broker.port) for broker in found.brokers}, {topic.name: topic.topic_id for topic in found.topics}


def is_moving(node: NodeProcess) -> bool:
    with Wire(node.kafka) as wire:
        found = wire.send(ListPartitionReassignmentsRequest(topics=None), ListPartitionReassignmentsResponse, 0)
    return bool(found.error_code or found.topics)


def left_over(node: NodeProcess, partitions: list[dict[str, Any]]) -> list[Path]:
    """Files of partitions that the metadata does not assign to this node, and segments of an earlier topic of the same name."""
    assigned = {(one["topic"], one["partition"]) for one in partitions if node.node in one["replicas"] or one["topic"] == META_TOPIC}
    ids = identities_of(node)[1]

    def is_left_over(path: Path) -> bool:
        topic, partition = path.parent.name, int(path.stem.split("_")[1])
        if (topic, partition) not in assigned:
            return True
        with contextlib.suppress(FileNotFoundError):  # deleted by retention meanwhile
            header = read_segment_header(RealFileSystem(), str(path))
            return header is not None and topic != META_TOPIC and header.topic_id != ids[topic]
        return False

    return list(filter(is_left_over, (node.directory / "data" / "wal").glob("*/*")))


class Ledger:
    """Acknowledged records by topic and partition, as (offset, value). A recreated topic starts empty."""

    def __init__(self, bootstrap: str) -> None:
        self.acknowledged: dict[str, Reports] = {}
        self._number = 0
        self._bootstrap = bootstrap
        self._producer = self._connect()

    def _connect(self) -> Producer:
        return Producer({"bootstrap.servers": self._bootstrap, "acks": "all", "message.timeout.ms": 60_000, "linger.ms": 0, **QUIET})

    def forget(self, topic: str) -> None:
        """Forget a deleted topic, and use a new client: librdkafka would ignore the lower leader epochs of a new topic with the same name."""
        self.acknowledged.pop(topic, None)
        self._producer = self._connect()

    def produce(self, topic: str) -> None:
        """Write some records to each partition. All must be acknowledged, because a majority of its replicas runs again soon."""
        reports = self.acknowledged.setdefault(topic, Reports())
        for _ in range(RECORDS):
            self._number += 1
            for partition in range(PARTITIONS):
                self._producer.produce(topic, b"%s:%d" % (topic.encode(), self._number), partition=partition, on_delivery=reports)
        self._producer.flush(60)

    def fill_journals(self) -> None:
        """Fill the journals: write records to a topic with a replica on each node."""
        for number in range(SCRATCH_RECORDS):
            self._producer.produce(SCRATCH, bytes(SCRATCH_BYTES), partition=number % NODES)
            self._producer.poll(0)
        self._producer.flush(60)

    def count(self) -> int:
        return sum(len(reports.delivered) for reports in self.acknowledged.values())


class Rounds:
    def __init__(self, cluster: ProcessCluster, seed: int) -> None:
        self.cluster = cluster
        self.random = Random(seed)
        self.ledger = Ledger(cluster.bootstrap)
        self.load = Load(cluster.bootstrap, LOAD_RATE)
        self.newest = NODES
        self.targets: dict[str, list[int]] = {}  # replicas by topic, of moves that have not been seen complete
        self.renew_admin()
        self.kinds: dict[str, Callable[[], None]] = {
            "remake": self.remake,
            "move": self.move,
            "kill": self.kill,
            "kill while moving": self.kill_while_moving,
            "kill all": self.kill_all,
            "freeze": self.freeze,
            "replace disk": self.replace_disk,
            "add or remove a broker": lambda: self.add_broker() if len(cluster.nodes) == NODES else self.remove_broker(),
        }

    def renew_admin(self) -> None:
        """An idle librdkafka client keeps waiting for the broker that it knows as the controller, also if that was removed."""
        self.admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap, **ADMIN})

    def create(self, topic: str) -> None:
        self.admin.create_topics([NewTopic(topic, PARTITIONS, 3)])[topic].result(30)

    # Faults and changes

    def remake(self) -> None:
        """Delete and recreate a topic, and kill a node that may have neither step in its checkpoint."""
        topic = self.random.choice(TOPICS[1:])
        self.admin.delete_topics([topic])[topic].result(30)
        self.ledger.forget(topic)

        def created() -> bool:
            try:
                self.create(topic)
            except KafkaException as error:
                if error.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS:
                    return True
                raise
            return True

        wait_until(f"{topic} to be made again", created, 30)
        self.ledger.produce(topic)
        self.kill()

    def move(self) -> None:
        topics = self.random.sample(MOVED, 2)
        target = self.random.sample(sorted(self.cluster.nodes), 3)
        client = KafkaAdminClient(bootstrap_servers=self.cluster.bootstrap.split(","))
        try:
            wanted = {TopicPartition(topic, partition): target for topic in topics for partition in range(PARTITIONS)}
            errors = client.alter_partition_reassignments(wanted)
        finally:
            client.close()
        assert errors == dict.fromkeys(wanted), f"the move to {target} was refused: {errors}"
        self.targets = dict.fromkeys(topics, sorted(target))

    def kill(self) -> None:
        for node in self.random.sample(sorted(self.cluster.nodes), self.random.choice((1, 1, 2))):
            self.cluster.nodes[node].kill()
        self.start_again()

    def kill_while_moving(self) -> None:
        self.move()
        time.sleep(self.random.random() * 2)
        self.kill()

    def kill_all(self) -> None:
        for node in self.cluster.nodes.values():
            node.kill()
        self.start_again()

    def freeze(self) -> None:
        node = self.cluster.nodes[self.random.choice(sorted(self.cluster.nodes))]
        node.send(signal.SIGSTOP)
        self.ledger.produce(self.random.choice(TOPICS))
        node.send(signal.SIGCONT)

    def replace_disk(self) -> None:
        """Replace a disk as documented: remove the broker, start it with an empty directory."""
        controller = leader_of_metadata(next(node for node in self.cluster.nodes.values() if node.running))
        number = self.random.choice([node for node in self.cluster.nodes if node != controller])
        self.wait_settled()  # every record must have a second copy before a disk is lost
        lost = self.cluster.nodes[number]
        lost.kill()

        def removed() -> bool:
            here = next(node for node in self.cluster.nodes.values() if node.running)
            return submit(self.cluster.nodes[leader_of_metadata(here)], UnregisterBroker(number)).result.error == 0

        wait_until(f"broker {number} to be removed", removed, 30)
        shutil.rmtree(lost.directory / "data")
        self.start_again()

    def add_broker(self) -> None:
        """Start a node with a new id, and move partitions."""
        self.newest += 1
        first = self.cluster.nodes[1]
        kafka, raft, admin = free_ports(3)
        directory = first.directory.with_name(f"node-{self.newest}")
        self.cluster.nodes[self.newest] = NodeProcess(self.newest, directory, (kafka, raft, admin), first.seeds, first.environment)
        self.start_again()
        self.move()

    def remove_broker(self) -> None:
        """Decommission the broker that was added. It ends by itself."""
        leaving = self.cluster.nodes[self.newest]
        wait_until("the decommission to begin", lambda: self.cluster.nodes[1].post("/admin/cluster/decommission", node_id=leaving.node)[0] == 202)
        wait_until(f"node {leaving.node} to end", lambda: not leaving.running, SETTLE_S)
        assert "was removed from the cluster" in leaving.log_tail() and not self.cluster.surprises(), self.cluster.log_tails()
        del self.cluster.nodes[leaving.node]
        shutil.rmtree(leaving.directory)
        self.renew_admin()

    def start_again(self) -> None:
        for node in self.cluster.nodes.values():
            if not node.running:
                node.start()
        self.cluster.wait_ready(90)

    # Checks

    def partitions(self, node: int) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = json.loads(self.cluster.nodes[node].get("/admin/cluster/partitions")[1])
        return found

    def wait_settled(self) -> None:
        """Wait until all partitions are moved, led and in sync, all nodes return the same metadata, and each has exactly its assigned replicas."""

        def settled() -> bool:
            views = [self.partitions(node) for node in self.cluster.nodes]
            shown = [[(p["topic"], p["partition"], p["leader"], sorted(p["replicas"])) for p in view] for view in views]
            self.state = str([(p["topic"], p["partition"], p["leader"], p["replicas"], p["isr"]) for p in views[0]])
            if any(replicas != self.targets.get(topic, replicas) for topic, _, _, replicas in shown[0]) or is_moving(self.cluster.nodes[1]):
                self.state = f"moves to {self.targets} have not ended: {self.state}"
                return False
            self.targets = {}
            same = all(view == shown[0] for view in shown) and all(leader > 0 for _, _, leader, _ in shown[0])
            if not same or any(sorted(p["isr"]) != sorted(p["replicas"]) for p in views[0] if p["topic"] != META_TOPIC):
                return False
            for number, node in self.cluster.nodes.items():
                held = json.loads(node.get("/admin/node/info")[1])["groups"]["total"]
                wanted = replicas_of(number, views[0])
                if held != wanted:
                    self.state = f"node {number} holds {held} replicas, the metadata gives it {wanted}: {self.state}"
                    return False
            identities = [identities_of(node) for node in self.cluster.nodes.values()]
            self.state = f"brokers and topic ids, by node: {identities}"
            return all(one == identities[0] for one in identities)

        self.state = ""
        try:
            wait_until("the cluster to settle", settled, SETTLE_S)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.state}\n{self.cluster.log_tails(60)}") from None

    def check_records(self) -> list[str]:
        found = []
        for topic, reports in self.ledger.acknowledged.items():
            read = {partition: read_partition(self.cluster.bootstrap, topic, partition) for partition in range(PARTITIONS)}
            found += reports.problems((partition, offset, value) for partition, records in read.items() for offset, _, value in records)
        return found

    def check_files(self) -> list[str]:
        def found() -> list[str]:
            return [f"left over: {path}" for node in self.cluster.nodes.values() for path in left_over(node, self.partitions(node.node))]

        with contextlib.suppress(AssertionError):
            wait_until("the files of former replicas to be removed", lambda: not found(), SETTLE_S)
        return found()

    def run(self, rounds: int, kinds: tuple[str, ...]) -> int:
        for topic in TOPICS:
            self.create(topic)
        self.admin.create_topics(
            [NewTopic(SCRATCH, NODES, 3, config={"retention.bytes": str(SCRATCH_KEPT_BYTES), "segment.bytes": str(SCRATCH_KEPT_BYTES)})]
        )[SCRATCH].result(30)
        self.load.start()
        try:
            problems = next(filter(None, (self.one_round(number, kinds) for number in range(rounds))), [])
        finally:
            self.load.end()
        problems = problems or self.load.check(cleaned=False) + self.check_files()
        print(*problems[:20], *([self.cluster.log_tails(80)] if problems else []), sep="\n")
        print(f"{self.load.acknowledged} records of the load acknowledged, {len(problems)} anomalies")
        return int(bool(problems))

    def one_round(self, number: int, kinds: tuple[str, ...]) -> list[str]:
        """Returns all problems. The first rounds have each kind once."""
        kind = self.random.choice(kinds) if number >= len(kinds) else kinds[number]
        started = time.monotonic()
        for topic in TOPICS:
            self.ledger.produce(topic)
        if number % 3 == 0:
            self.ledger.fill_journals()
        self.kinds[kind]()
        self.wait_settled()
        self.load.wait_written(time.monotonic())
        problems = self.check_records() + self.load.problems + self.cluster.surprises()
        print(f"round {number}: {kind}, {self.ledger.count()} records kept, {time.monotonic() - started:.1f} s", flush=True)
        return problems


KINDS = ("remake", "move", "kill", "kill while moving", "kill all", "freeze", "replace disk", "add or remove a broker")


def run(rounds: int, seed: int, directory: Path, kinds: tuple[str, ...] = KINDS) -> int:
    with ProcessCluster(directory, NODES, small_logs.SETTINGS) as cluster:
        return Rounds(cluster, seed).run(rounds, kinds)


def main() -> int:
    parser = argparse.ArgumentParser(description="Restarts and moves on a real cluster of four or five nodes.")
    parser.add_argument("--rounds", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--kind", action="append", choices=KINDS, help="only this kind of round; may be repeated")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="chronik-moves-") as directory:
        return run(arguments.rounds, arguments.seed, Path(directory), tuple(arguments.kind or KINDS))


if __name__ == "__main__":
    sys.exit(main())
