"""`__meta` in the simulation: the real MetadataMachine and MetaGroup, snapshots and trims at tiny thresholds, and a client of it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.draft import OperationResult
from broker.metadata.operations.machine import MetadataMachine, PendingOperation
from broker.metadata.operations.operations import AllocateProducerIds
from broker.metadata.replication.group import MetaGroup, SnapshotLimits
from broker.metadata.replication.membership import first_membership
from chronik._kafka.errors import ErrorCode
from raft.core.membership import encode
from tests.simulation.invariants import Broken
from wal.entry import META_GROUP, META_TOPIC

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import SimNode

SNAPSHOT_ENTRIES = 30
KEPT_ENTRIES = 8
LOOK_MS = 100
RETRY_US = 60_000
TIMEOUT_US = 1_500_000


class CountingMachine(MetadataMachine):
    """Counts installed snapshots."""

    __slots__ = ("_cluster",)

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self._cluster = cluster

    def install(self, index: int, data: bytes) -> None:
        super().install(index, data)
        self._cluster.counts["snapshot_installed"] += 1


class MetaReplica:
    """`__meta` in one process."""

    def __init__(self, node: SimNode) -> None:
        self.sim = node
        self.machine = CountingMachine(node.cluster)
        limits = SnapshotLimits(SNAPSHOT_ENTRIES, KEPT_ENTRIES)
        self.meta = MetaGroup(node.driver, self.machine, LeaderTable(node.id), node.snapshots, node.disk, node.send_snapshot, limits)
        self.group: Any = None
        self._seen = 0

    def open(self) -> Any:
        """Recover or create the group, and return it."""
        node = self.sim
        if META_GROUP not in node.store.groups:
            node.store.create_group(META_GROUP, META_TOPIC, encode(first_membership(node.cluster.first_voters, node.id)))
        node.cluster.invariants.on_recovered(node, node.store.groups[META_GROUP])
        self.group = self.meta.open(node.store.groups[META_GROUP], 0)
        node.clock.call_later(LOOK_MS, self._look)
        return self.group

    def _look(self) -> None:
        self.meta.maybe_snapshot(self.group)
        self.sim.cluster.counts["snapshots"] += self.meta.snapshot_index != self._seen
        self._seen = self.meta.snapshot_index
        self.sim.clock.call_later(LOOK_MS, self._look)


class Allocator:
    """A client of `__meta`: requests blocks of producer ids, one at a time. Retries have the same request id.

    Invariant: no block is returned twice; each is higher than all that were returned before its request (linearizability of a counter).
    """

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.cluster, self.number = cluster, number
        self.asked = 0
        self.attempt = 0
        self.answered = 0
        self.paused = False
        self.idle = False
        self.floor = 0  # highest end of a block that was returned before this request

    def next_block(self) -> None:
        self.idle = self.paused
        if self.idle:
            return
        self.asked += 1
        self.floor = self.cluster.allocated_end
        self.send()

    def send(self) -> None:
        self.attempt += 1
        attempt, cluster = self.attempt, self.cluster
        cluster.scheduler.at(TIMEOUT_US, lambda: self.retry(attempt))
        node = cluster.nodes[cluster.believed_leader(META_GROUP)]
        if not node.up or node.meta is None:
            cluster.scheduler.at(RETRY_US, lambda: self.retry(attempt))
            return
        request_id, machine, clock = b"%d:%d" % (self.number, self.asked), node.meta.machine, node.clock
        operation = PendingOperation(AllocateProducerIds(10), lambda result, version: self.done(attempt, result), request_id)
        cluster.scheduler.at(cluster.random.randrange(50, 500), lambda: clock.run(lambda: machine.submit(operation)))

    def done(self, attempt: int, result: OperationResult) -> None:
        cluster = self.cluster
        if attempt != self.attempt:
            return
        if result.error:
            if result.error not in (ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT):
                raise Broken(f"UnexpectedError: __meta: {result.error}: {result.message}")
            cluster.scheduler.at(RETRY_US, lambda: self.retry(attempt))
            return
        block = result.value
        owner = cluster.allocated.setdefault(block, (self.number, self.asked))
        if owner != (self.number, self.asked):
            raise Broken(f"GivenTwice: producer ids from {block} went to {owner} and to {(self.number, self.asked)}")
        if block < self.floor:
            raise Broken(f"StaleAnswer: producer ids from {block} were given when {self.floor} had been reached before the question")
        cluster.allocated_end = max(cluster.allocated_end, block + 10)
        cluster.counts["allocated"] += 1
        cluster.scheduler.trace(f"block {block}")
        self.answered += 1
        self.attempt += 1
        cluster.scheduler.at(cluster.random.randrange(100, 2 * cluster.pace_us), self.next_block)

    def retry(self, attempt: int) -> None:
        if attempt == self.attempt:
            self.send()
