"""The workload `markers`: as `cleaning`, but transactional producers come and go, so that their last markers leave the logs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from broker.partition.api import AppendResult
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition
from broker.partition.state import ExpireProducers
from chronik._base.errors import DamageError
from tests.simulation.cleaning.clients import KeyWriter, TransactionWriter
from tests.simulation.cleaning.ledger import Batch, batches_of
from tests.simulation.cleaning.workload import KeyValues
from tests.simulation.invariants import Broken, entries_of
from wal.entry import EntryKind, GroupId

if TYPE_CHECKING:
    from tests.simulation.node import SimNode

EXPIRY_US = 150_000
STALL_US = (1_000_000, 2_500_000)
ID_STEP = 100
"""More than there are writers, so that no two of them get the same id."""


class PassingWriter(TransactionWriter):
    """Takes a new producer id after most transactions, as Flink does at each checkpoint. `left`: its former ids."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.left: set[int] = set()

    def next_batch(self) -> None:
        if self.marker is not None and self.cluster.random.random() < 0.7:
            self.left.add(self.producer_id)
            self.producer_id += ID_STEP
            self.epoch = 0
        super().next_batch()

    def request(self) -> Callable[[Partition, Callable[[AppendResult], None]], None]:
        """A coordinator would not confirm a late batch of a former id."""
        producer_id, request = self.producer_id, super().request()
        return lambda partition, done: None if producer_id in self.left else request(partition, done)


class PassingProducers(KeyValues):
    """A replica may lack a producer's last marker only if no other has a batch of that producer: a third could get its log from both."""

    writer_kinds = ((KeyWriter, 6), (KeyWriter, 100), (PassingWriter, 4), (PassingWriter, 12))

    def _config(self, topic: str) -> TopicConfig:
        """Short runs need frequent passes."""
        return replace(super()._config(topic), min_cleanable_ratio=0.0, min_compaction_lag_ms=0, segment_ms=200, delete_retention_ms=0)

    def start(self) -> None:
        super().start()
        self._expire()
        self.cluster.scheduler.at(self.cluster.random.randrange(*STALL_US), self._stall)

    def _stall(self) -> None:
        """One node stops compacting for a while, as if it were busy with another log. Then all compact for a while."""
        cluster = self.cluster
        settings = self._chores[cluster.random.choice(cluster.node_ids)].settings
        settings["log.cleaner.enable"] = False
        stall_us = cluster.random.randrange(*STALL_US)
        cluster.scheduler.at(stall_us, lambda: settings.pop("log.cleaner.enable"))
        cluster.scheduler.at(stall_us + cluster.random.randrange(*STALL_US), self._stall)

    def _expire(self) -> None:
        """Stands in for the leader's timer, which would also expire the producers that only wait for the end of a fault."""
        cluster = self.cluster
        cluster.scheduler.at(EXPIRY_US, self._expire)
        for writer in self.writers:
            node = cluster.nodes[cluster.believed_leader(writer.group_id)]
            if isinstance(writer, PassingWriter) and node.up:
                partition = node.partitions[writer.group_id]
                if known := sorted(writer.left & partition.producers.applied.keys()):
                    node.clock.run(lambda partition=partition, known=known: partition.propose(ExpireProducers(tuple(known))))

    def _audit(self, node: SimNode, group: GroupId) -> int:
        gone = self._gone_markers(node, group)
        self.cluster.counts["markers_removed"] = max(self.cluster.counts["markers_removed"], len(gone))
        for other in sorted(self.cluster.holders[group]) if gone else ():
            for batch in self._batches(self.cluster.nodes[other], group):
                if batch.commit is None and batch.base_offset < gone.get(batch.producer, -1):
                    text = f"node {node.id} lacks the marker at {gone[batch.producer]}, and node {other} has its batch at {batch.base_offset}"
                    raise Broken(f"MarkerGoneEarly: {self.ledgers[group].name}: {text}")
        return super()._audit(node, group)

    def _gone_markers(self, node: SimNode, group: GroupId) -> dict[int, int]:
        """The offsets of the last markers that compaction has removed from this replica, by producer."""
        ledger, batches = self.ledgers[group], self._batches(node, group)
        if not batches:
            return {}
        stored = {batch.base_offset for batch in batches}
        covered = range(ledger.start_offset, node.partitions[group].high_watermark)
        return {producer: offset for producer, offset in ledger.ended.items() if offset in covered and offset not in stored}

    def _batches(self, node: SimNode, group: GroupId) -> list[Batch]:
        """Those above the log start; none if the replica cannot be read now."""
        faults = node.files.faults
        if not node.up or node.groups[group].log.quarantined or faults.open_errors or faults.read_errors:
            return []
        try:
            data = b"".join(entry.payload() for entry in entries_of(node.groups[group]) if entry.kind == EntryKind.DATA)
        except DamageError:
            if node.id != self.cluster.victim:
                raise
            return []
        return [batch for batch in batches_of(data) if batch.end_offset > self.ledgers[group].start_offset]
