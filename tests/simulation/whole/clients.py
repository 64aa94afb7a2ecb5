"""Clients of whole nodes: producers that retry until the result is known, and an administrator who creates, deletes and moves topics."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from broker.metadata.operations.operations import NewTopic
from broker.partition.api import AppendResult
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.process import WALL_MS
from tests.simulation.workload import History
from wal.entry import group_id

if TYPE_CHECKING:
    from tests.simulation.whole.cluster import WholeCluster
    from tests.simulation.whole.process import Process

RETRY_US = 60_000
TIMEOUT_US = 1_500_000
THROTTLED: dict[str, str | None] = {"leader.replication.throttled.replicas": "*", "follower.replication.throttled.replicas": "*"}
MAY_BE_REFUSED = frozenset((ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.KAFKA_STORAGE_ERROR))


class Producer:
    """One idempotent producer for one partition and one topic id, with one batch at a time. `paused`: finish the current batch, then stop sending."""

    def __init__(self, cluster: WholeCluster, name: str, topic_id: bytes, partition: int, number: int) -> None:
        self.cluster, self.name, self.topic_id, self.partition, self.number = cluster, name, topic_id, partition, number
        self.group = group_id(topic_id, partition)
        self.history = History(f"{name}-{partition} ({topic_id.hex()[:6]})")
        self.stopped = self.paused = self.idle = False
        self.attempt = self.sent = self.sequence = self.batches = 0
        self.batch = b""
        self.values: list[bytes] = []
        cluster.scheduler.at(1, self.next_batch)

    def next_batch(self) -> None:
        self.idle = self.paused
        if self.idle or self.stopped:
            return
        random = self.cluster.random
        padding = b"x" * random.choice((0, 100, 900))
        self.values = [b"%d:%d:%s" % (self.number, self.sent + n, padding) for n in range(random.choice((1, 1, 3)))]
        self.sent += len(self.values)
        self.history.sent.update(self.values)
        records = [Record(0, WALL_MS + self.cluster.scheduler.now_us // 1000, self.cluster.key_of(value), value) for value in self.values]
        self.batch = bytes(build_batch(records, producer=(1000 + self.number, 0, self.sequence)))
        self.send()

    def send(self) -> None:
        if self.stopped:
            return
        self.attempt += 1
        attempt, values, batch = self.attempt, self.values, self.batch
        scheduler = self.cluster.scheduler
        scheduler.at(TIMEOUT_US, lambda: self.retry(attempt))
        process = self.cluster.leader_for_clients(self.group)
        if process is None:
            scheduler.at(RETRY_US, lambda: self.retry(attempt))
            return

        def deliver() -> None:
            found = process.member.replicas.get(self.name, self.partition) if process.serving else None
            if found is not None and found.topic_id != self.topic_id:
                topic = process.image.topics.get(self.name)
                if topic is not None and topic.topic_id == self.topic_id:
                    raise Broken(f"ForeignReplica: node {process.id} serves {self.history.name} from a replica of {found.topic_id.hex()[:6]}")
                found = None
            if found is None:
                scheduler.at(RETRY_US, lambda: self.retry(attempt))
            elif not process.node.base.pressure.paused:
                found.append(memoryview(bytearray(batch)), -1, lambda result: self.answered(attempt, values, result))

        scheduler.at(self.cluster.random.randrange(50, 500), lambda: process.clock.run(deliver))

    def answered(self, attempt: int, values: list[bytes], result: AppendResult) -> None:
        cluster = self.cluster
        if result.error == ErrorCode.NONE:
            self.history.acknowledge(result.base_offset, values)
            cluster.scheduler.trace(f"ack {self.number} {result.base_offset}")
        elif attempt == self.attempt and result.error not in MAY_BE_REFUSED and not self.stopped:
            raise Broken(f"UnexpectedError: {self.history.name}: {result.error.name}: {result.message}")
        if attempt != self.attempt:
            return
        if result.error == ErrorCode.NONE:
            cluster.counts["acknowledged"] += len(values)
            self.attempt += 1
            self.batches += 1
            self.sequence += len(values)
            cluster.scheduler.at(cluster.random.randrange(1_000, cluster.pace_us), self.next_batch)
        else:
            cluster.scheduler.at(RETRY_US, lambda: self.retry(attempt))

    def resume(self) -> None:
        """The topic was deleted and is back: send the last batch again if it was not acknowledged."""
        self.stopped = False
        if self.sent == self.sequence:
            self.next_batch()
        else:
            self.send()

    def retry(self, attempt: int) -> None:
        if attempt == self.attempt:
            self.send()


Work = Callable[["Process"], Coroutine[Any, Any, Any]]


class Administrator:
    """Sends requests to random nodes, and retries until the result is known."""

    def __init__(self, cluster: WholeCluster) -> None:
        self.cluster = cluster

    def ask(self, work: Work, then: Callable[[Any], None]) -> None:
        """Run `work(process)` on a serving node; `then` gets the result or the KafkaError. Without a response, retry on another node."""
        cluster, answered = self.cluster, False
        serving = [process for process in cluster.nodes.values() if process.serving]
        if not serving:
            cluster.scheduler.at(RETRY_US, lambda: self.ask(work, then))
            return
        process = cluster.random.choice(serving)

        def settle(result: Any) -> None:
            nonlocal answered
            if not answered:
                answered = True
                cluster.scheduler.at(500, lambda: then(result))

        def give_up() -> None:
            nonlocal answered
            if not answered:
                answered = True
                self.ask(work, then)

        async def run() -> None:
            try:
                settle(await work(process))
            except KafkaError as error:
                settle(error)

        cluster.scheduler.at(8 * SECOND_US, give_up)
        process.clock.run(lambda: process.begin(run()))

    # Topics

    def create(self, name: str, partitions: int, then: Callable[[], None] = lambda: None) -> None:
        """Create a topic. When it exists, its producers start and `then` is called."""
        cluster = self.cluster

        async def work(process: Process) -> Any:
            configs = THROTTLED if cluster.seed % 3 == 0 else {}
            (result,) = await process.node.base.controller.create_topics([NewTopic(name, partitions, 3, configs=configs)], 5_000, False)
            return result

        def answered(result: Any) -> None:
            if result.error == ErrorCode.NONE:
                cluster.counts["created"] += 1
                cluster.produce(name, result.topic.topic_id, partitions)
                then()
            elif result.error == ErrorCode.TOPIC_ALREADY_EXISTS:
                self._adopt(name, partitions, then)
            else:  # too few brokers, or the result is unknown
                cluster.scheduler.at(5 * RETRY_US, lambda: self.create(name, partitions, then))

        self.ask(work, answered)

    def _adopt(self, name: str, partitions: int, then: Callable[[], None]) -> None:
        """An earlier request has created the topic, but its response was lost."""
        for process in self.cluster.nodes.values():
            topic = process.image.topics.get(name) if process.serving else None
            if topic is not None and topic.topic_id not in self.cluster.deleted:
                self.cluster.produce(name, topic.topic_id, partitions)
                then()
                return
        self.cluster.scheduler.at(5 * RETRY_US, lambda: self.create(name, partitions, then))

    def delete(self, name: str, topic_id: bytes, then: Callable[[], None]) -> None:
        async def work(process: Process) -> Any:
            (result,) = await process.node.base.controller.delete_topics([topic_id], 5_000)
            return result

        def answered(result: Any) -> None:
            if result.error in (ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_ID):
                self.cluster.counts["deleted"] += 1
                then()
            else:
                self.cluster.scheduler.at(5 * RETRY_US, lambda: self.delete(name, topic_id, then))

        self.cluster.deleted.add(topic_id)
        self.ask(work, answered)

    def move(self, name: str, partitions: int, replicas: list[int] | None) -> None:
        """`None`: cancel the reassignment."""

        async def work(process: Process) -> Any:
            wishes = [(name, partition, replicas) for partition in range(partitions)]
            return await process.node.base.controller.alter_reassignments(wishes, 5_000)

        def then(results: Any) -> None:
            for result in results if isinstance(results, list | tuple) else ():
                self.cluster.counts["move_accepted" if result.error == ErrorCode.NONE else f"move_{result.error.name}"] += 1

        self.ask(work, then)

    def unregister(self, node: int, then: Callable[[], None]) -> None:
        async def work(process: Process) -> Any:
            await process.node.base.controller.unregister_broker(node, 5_000)

        def answered(result: Any) -> None:
            if result is None or result.code == ErrorCode.BROKER_ID_NOT_REGISTERED:
                then()
            else:
                self.cluster.scheduler.at(5 * RETRY_US, lambda: self.unregister(node, then))

        self.ask(work, answered)
