"""The workload `cleaning`: retention and compaction run all the time. Every replica is compared with what was committed."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from broker.partition.config import TopicConfig
from broker.partition.context import PartitionContext
from broker.partition.read_cache import ReadCache
from chronik._base.errors import DamageError
from chronik._kafka.errors import ErrorCode
from tests.simulation.cleaning.chores import Chores
from tests.simulation.cleaning.clients import Consumer, KeyWriter, TransactionWriter, name_of
from tests.simulation.cleaning.ledger import Ledger, batches_of, consume
from tests.simulation.invariants import Broken, Invariant, entries_of
from tests.simulation.scheduler import SECOND_US
from tests.simulation.workload import FLOOD, History, read_at
from wal.entry import EntryKind, GroupId, group_id

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import SimNode

AUDIT_US = 300_000


class Bookkeeping(Invariant):
    """Adds committed entries to the ledgers, and compares the state of each replica with them."""

    def __init__(self, cluster: Cluster, ledgers: dict[GroupId, Ledger]) -> None:
        super().__init__(cluster)
        self.ledgers = ledgers

    def look(self, node: SimNode, group: Any) -> None:
        ledger = self.ledgers[group.group_id]
        while ledger.index < group.core.commit_index:
            ledger.add(group.log.memory_slice(ledger.index + 1, 0)[0], node.wall_time_ms())
        if not group.log.quarantined:
            ledger.check_state(f"node {node.id}", node.partitions[group.group_id])


class KeyValues:
    """Two topics: `table` is compacted; `window` has a short retention, and is compacted too in half of the runs."""

    has_meta = False
    fault_rest_us = (30_000, 1_600_000)
    writer_kinds = ((KeyWriter, 4), (KeyWriter, 100), (TransactionWriter, 6), (TransactionWriter, 25))
    """The writers of each topic, with their slowness."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.names = self.topics = {group_id(bytes(15) + bytes([16 + n]), 0): name for n, name in enumerate(("table", "window"))}
        self.histories = {group: History(topic) for group, topic in self.topics.items()}
        self.ledgers = {group: Ledger(topic, self._config(topic)) for group, topic in self.topics.items()}
        self.coordinators: list[GroupId] = []
        self.groups: dict[tuple[str, int], GroupId] = {}
        self.invariants: list[Invariant] = [Bookkeeping(cluster, self.ledgers)]
        self.client_loss = 0.0
        self._chores: dict[int, Chores] = {}
        self._batches_wanted: dict[int, int] = {}

    def _config(self, topic: str) -> TopicConfig:
        choice = self.cluster.random.choice
        config = TopicConfig(
            compacted=True,
            deletes=False,
            segment_bytes=choice((4 << 10, 24 << 10, 24 << 10)),
            segment_ms=choice((200, 500)),
            segment_jitter_ms=100,
            file_delete_delay_ms=choice((0, 0, 300)),
            delete_retention_ms=choice((0, 0, 200, 1500)),
            min_cleanable_ratio=choice((0.0, 0.0, 0.3)),
            min_compaction_lag_ms=choice((0, 0, 300)),
        )
        if topic == "table":
            return config
        retention_ms, retention_bytes = choice(((10, -1), (300, -1), (2000, -1), (-1, 0), (-1, 24 << 10), (1000, 16 << 10)))
        return replace(config, compacted=choice((True, False)), deletes=True, retention_ms=retention_ms, retention_bytes=retention_bytes)

    def open(self) -> None:
        cluster = self.cluster
        cluster.configs = {group: ledger.config for group, ledger in self.ledgers.items()}
        cluster.adapt_context = self._context
        kinds = self.writer_kinds
        self.writers = [
            kind(cluster, group, 10 * index + n, slowness) for index, group in enumerate(self.topics) for n, (kind, slowness) in enumerate(kinds)
        ]
        self.consumers = [Consumer(cluster, group, ledger) for group, ledger in self.ledgers.items()]

    def _context(self, node: SimNode, context: PartitionContext) -> PartitionContext:
        check_soon = self._chores[node.id].retention.check_soon
        return context._replace(check_retention=check_soon, verify=lambda _, then: then(ErrorCode.NONE, ""), read_cache=ReadCache(8 << 10))

    def host(self, node: SimNode) -> None:
        if node.id in self._chores:
            self._count(self._chores[node.id])
        self._chores[node.id] = Chores(node, self._chores)

    def _count(self, chores: Chores) -> None:
        counts = self.cluster.counts
        counts["compactions"] += chores.cleaning.passes
        counts["agreements"] += len(chores.agreement.removable)
        counts["records_expired"] += sum(deleted.records for deleted in chores.retention.deleted.values())

    def start(self) -> None:
        scheduler = self.cluster.scheduler
        for writer in self.writers:
            scheduler.at(self.cluster.random.randrange(SECOND_US), writer.next_batch)
        for consumer in self.consumers:
            scheduler.at(SECOND_US, consumer.poll)
        scheduler.at(SECOND_US, self._audit_any)

    def finish(self) -> None:
        for writer in self.writers:
            writer.slowness = 4
        self._batches_wanted = {writer.number: writer.batches + 1 for writer in self.writers}

    def waiting(self) -> str:
        for writer in self.writers:
            writer.paused = writer.batches >= self._batches_wanted[writer.number]
        writers = [writer.number for writer in self.writers if not writer.idle]
        return f"writers {writers} wait" if writers else ""

    def _audit_any(self) -> None:
        cluster = self.cluster
        cluster.scheduler.at(AUDIT_US, self._audit_any)
        node, group = cluster.nodes[cluster.random.choice(cluster.node_ids)], cluster.random.choice(list(self.topics))
        if not node.up or node.groups[group].log.quarantined or node.files.faults.open_errors or node.files.faults.read_errors:
            return
        try:
            self._audit(node, group)
        except DamageError:  # for the node to find
            if node.id != cluster.victim:
                raise

    def _audit(self, node: SimNode, group: GroupId) -> int:
        """Check what a consumer would get from this replica. Returns the number of keys whose tombstone is gone."""
        partition = node.partitions[group]
        start, end = self.ledgers[group].start_offset, partition.last_stable_offset
        data = b"".join(entry.payload() for entry in entries_of(node.groups[group]) if entry.kind == EntryKind.DATA)
        records = consume(batches_of(data), partition.producers.transactions.aborted.overlapping(start, end))
        self.cluster.counts["audits"] += 1
        return self.ledgers[group].check_records(f"node {node.id}", records, start, end, node.wall_time_ms())

    def check_final(self) -> None:
        cluster = self.cluster
        for chores in self._chores.values():
            self._count(chores)
        for group, ledger in self.ledgers.items():
            for node in sorted(cluster.wished[group]):
                if (stable := cluster.nodes[node].partitions[group].last_stable_offset) != len(ledger.records):
                    raise Broken(f"Unreadable: {ledger.name} is stable up to {stable} of {len(ledger.records)} on node {node}")
                cluster.counts["tombstones_removed"] += self._audit(cluster.nodes[node], group)
            markers = {offset: b"%s:%d" % (FLOOD, offset) for offset in ledger.markers}  # like records that have no order
            self.histories[group].sent.update(markers.values())
            self.histories[group].check_final([markers.get(record.offset) or name_of(record) for record in ledger.records])
        table, offset = self.consumers[0], 0
        while offset < len(table.ledger.records):
            offset = table.take(offset, read_at(cluster, table.group_id, offset, True), cluster.nodes[1].wall_time_ms())
