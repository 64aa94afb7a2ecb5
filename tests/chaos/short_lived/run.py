"""Short-lived producers of librdkafka and Java, with five requests in flight, on three real nodes. `tests.chaos.deliveries` checks the history.

In each cycle the nodes refuse or delay writes for a while, new producers begin, and their connections stall behind the first request. The stall
outlasts the refusal. The transaction coordinator moves all the time, and some producers die in their transactions.
"""

from __future__ import annotations

import contextlib
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from chronik._kafka.client.administration import quotas
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.security.quotas import entity_of
from tests.chaos.deliveries import Deliveries, Partition, check
from tests.chaos.full import is_full
from tests.chaos.short_lived.observers import SETTINGS, StableOffsets, follow, read_logs
from tests.chaos.short_lived.programs import CLIENT_ID, LONG_TIMEOUT_S, Program
from tests.chaos.short_lived.stalls import Stalls
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

COORDINATOR = ("__transaction_state", 0)
FILLER = "filler"
STRICT = ("strict", 0)
BROKERS = {"CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "1", "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1"}
FAULTS = ("few_replicas", "other_leaders", "quota", "full_disks", "new_topic", "killed_leader")
STALLS_S = (7, 0.5, 7, 2, 12, 7, 35)
"""The longest exceeds the request timeout of Java's client."""
REFUSAL_S = 2
MOVE_EVERY_S = 2
MARGIN_S = 15
"""The time that a healthy cluster on a busy machine gets to end a transaction after its timeout."""
PRODUCERS_WAIT_S = 300


def why_no_java() -> str:
    missing = [program for program in ("java", "mvn") if shutil.which(program) is None]
    return f"Java's client needs `{missing[0]}` on the PATH" if missing else ""


class Run:
    """The clients and the faults of one run. Each fault is a context in which writes are refused or delayed."""

    def __init__(self, cluster: ProcessCluster, stalls: Stalls, seed: int) -> None:
        self.cluster = cluster
        self.stalls = stalls
        self.random = Random(seed)
        self.history = Deliveries(MARGIN_S)
        self.partitions: list[Partition] = []
        self.programs: list[Program] = []
        self.moves: Counter[Partition] = Counter()
        self._admin = AdminClient({"bootstrap.servers": stalls.bootstrap, **SETTINGS})
        self._stable_offsets = StableOffsets(stalls.bootstrap, self.history)
        self._stopping = threading.Event()
        self._threads: list[threading.Thread] = []

    def start(self, clients: tuple[str, ...], directory: Path) -> None:
        self._create("plain", 2, in_sync=2)
        self._create(STRICT[0], 1, in_sync=3)
        self._admin.create_topics([NewTopic(FILLER, 1, 3)])[FILLER].result(WAIT_S)
        for client in clients:
            random = Random(self.random.random())
            self.programs.append(Program(client, self.stalls.bootstrap, self.history, random, directory / f"{client}.log"))
        self._start_producers(self.partitions, "commit")
        self._wait_for_producers()
        self._in_background(lambda: follow(self.stalls.bootstrap, self.partitions, self.history, self._stopping))
        self._in_background(self._move_coordinator)
        self._in_background(self._watch_transactions)

    def cycle(self, fault: str, stall_s: float) -> None:
        self._start_producers(self.partitions, "flush", "commit", "abort", "die")
        began_s = time.time()
        with getattr(self, fault)() as partitions:
            self.stalls.begin()
            self._start_producers(partitions, "flush", "flush", "flush", "commit", "commit", "abort")
            time.sleep(REFUSAL_S)
        self.history.outages.append((began_s, time.time()))
        time.sleep(stall_s)
        self.stalls.end()
        self._wait_for_producers()

    def finish(self) -> list[str]:
        """Wait until all transactions have ended, or one has had the time to prove that it hangs. Return the anomalies."""
        self._start_producers(self.partitions, "die")
        self._wait_for_producers()
        end_s = time.time() + LONG_TIMEOUT_S + MARGIN_S + 5
        while not self._stable_offsets.look(self.partitions) and time.time() < end_s:
            time.sleep(0.5)
        self._stop_threads()
        self.history.visible.update(read_logs(self.stalls.bootstrap, self.partitions, "read_committed"))
        self.history.stored.update(read_logs(self.stalls.bootstrap, self.partitions, "read_uncommitted"))
        for program in self.programs:
            program.check_timeouts()
        return check(self.history) + self.cluster.surprises()

    def stop(self) -> None:
        for program in self.programs:
            program.close()
        self._stop_threads()

    def _stop_threads(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    # Faults

    @contextlib.contextmanager
    def few_replicas(self) -> Iterator[list[Partition]]:
        leader = self.cluster.wait_leader(*STRICT)
        with self._killed(self.random.choice([node for node in self.cluster.nodes if node != leader])):
            yield [STRICT]

    @contextlib.contextmanager
    def killed_leader(self) -> Iterator[list[Partition]]:
        with self._killed(self.cluster.wait_leader(*self.random.choice([*self.partitions, COORDINATOR]))):
            yield self.partitions

    @contextlib.contextmanager
    def other_leaders(self) -> Iterator[list[Partition]]:
        """The leaders leave while the producers begin, and return during the stall."""
        leaders = {partition: self.cluster.wait_leader(*partition) for partition in self.partitions[:3]}
        leaving = threading.Thread(target=lambda: [self._move(partition) for partition in leaders])
        leaving.start()
        yield list(leaders)
        leaving.join()
        for partition, leader in leaders.items():
            self._move(partition, leader)

    @contextlib.contextmanager
    def quota(self) -> Iterator[list[Partition]]:
        self._set_quota(500)
        yield self.partitions
        self.stalls.end()
        time.sleep(3 * REFUSAL_S)  # the nodes now stall the connections
        self._set_quota(None)

    @contextlib.contextmanager
    def full_disks(self) -> Iterator[list[Partition]]:
        nodes = self.cluster.nodes.values()
        for node in nodes:
            node.faults(free_bytes=0)
        filler = Producer({"bootstrap.servers": self.stalls.bootstrap, **SETTINGS})

        def most_are_full() -> bool:
            filler.produce(FILLER, bytes(500_000))  # a node measures its disk when it writes segments
            filler.flush(0.1)
            return sum(map(is_full, nodes)) > len(nodes) // 2

        wait_until("the nodes to notice their full disks", most_are_full)
        filler.purge()
        yield self.partitions
        for node in nodes:
            node.faults()
        wait_until("the nodes to notice the free space", lambda: not any(map(is_full, nodes)))

    @contextlib.contextmanager
    def new_topic(self) -> Iterator[list[Partition]]:
        """The producers create the topic, and write before all nodes know it."""
        partition = (f"new-{len(self.partitions)}", 0)
        yield [partition]
        self.cluster.wait_leader(*partition)
        self.partitions.append(partition)

    @contextlib.contextmanager
    def _killed(self, node: int) -> Iterator[None]:
        self.cluster.nodes[node].kill()
        self.cluster.wait_taken_over(node)
        yield
        self.cluster.nodes[node].start()
        self.cluster.wait_ready()

    # Clients and administration

    def _start_producers(self, partitions: list[Partition], *last_endings: str) -> None:
        for program in self.programs:
            for ending in last_endings:
                program.start_producer(partitions, ending)

    def _wait_for_producers(self) -> None:
        for program in self.programs:
            wait_until(f"the producers of {program.client} to end", program.has_finished, PRODUCERS_WAIT_S)

    def _in_background(self, work: Callable[[], None]) -> None:
        def report_errors() -> None:
            try:
                work()
            except Exception as error:  # noqa: BLE001 - it fails the run
                self.history.errors.append(f"a thread of the test has failed: {error!r}")

        self._threads.append(threading.Thread(target=report_errors, daemon=True))
        self._threads[-1].start()

    def _watch_transactions(self) -> None:
        while not self._stopping.wait(0.5):
            self._stable_offsets.look(list(self.partitions))

    def _move_coordinator(self) -> None:
        while not self._stopping.wait(MOVE_EVERY_S):
            self._move(COORDINATOR)

    def _move(self, partition: Partition, target: int = 0) -> None:
        """Try to transfer a leadership, which a fault may prevent."""
        leader = self.cluster.partition_leader(*partition)
        if not leader:
            return
        target = target or leader % len(self.cluster.nodes) + 1
        if self.cluster.nodes[target].running:
            with contextlib.suppress(OSError):
                place = {"topic": partition[0], "partition": partition[1]}
                _, answer = self.cluster.nodes[target].post("/admin/cluster/transfer-leader", **place, target_node_id=target)
                self.moves[partition] += len(answer.get("moved", ()))

    def _create(self, name: str, partitions: int, in_sync: int) -> None:
        self._admin.create_topics([NewTopic(name, partitions, 3, config={"min.insync.replicas": str(in_sync)})])[name].result(WAIT_S)
        self.partitions.extend((name, index) for index in range(partitions))

    def _set_quota(self, bytes_per_second: int | None) -> None:
        with Client(parse_servers(self.stalls.bootstrap), WAIT_S) as client:
            quotas.change(client, entity_of([("client-id", CLIENT_ID)]), {"producer_byte_rate": bytes_per_second})


def run(cycles: int, seed: int, directory: Path, clients: tuple[str, ...], faults: tuple[str, ...] = FAULTS) -> list[str]:
    """Run all cycles, print the counts, and return the anomalies."""
    cluster = ProcessCluster(directory, environment=BROKERS, faulty_disks=True)
    with contextlib.closing(Stalls(cluster)) as stalls, cluster:
        one = Run(cluster, stalls, seed)
        try:
            one.start(clients, directory)
            for cycle in range(cycles):
                fault = faults[cycle % len(faults)]
                stall_s = STALLS_S[cycle % len(STALLS_S)]
                one.cycle(fault, stall_s)
                print(f"cycle {cycle + 1}/{cycles} {fault}, then a stall of {stall_s} s: {len(one.history.sent)} records sent", flush=True)
            anomalies = one.finish()
        finally:
            one.stop()
    for program in one.programs:
        counts = program.counts
        print(
            f"{program.client}: {counts['producers']} producers, {counts['sent']} records sent, {counts['delivered']} delivered; "
            f"{counts['begin']} transactions, {counts['committed']} committed, {counts['aborted']} aborted by their producers"
        )
    facts = {
        "requests stalled behind another": stalls.held,
        "moves of the coordinator": one.moves[COORDINATOR],
        "sightings of open transactions": len(one.history.holds),
        "records read during the run": sum(map(len, one.history.reads.values())),
    }
    anomalies += [f"untested: there were no {name}" for name, count in facts.items() if not count]
    print(*(f"{count} {name}" for name, count in facts.items()), f"{len(anomalies)} anomalies", sep=", ")
    return anomalies
