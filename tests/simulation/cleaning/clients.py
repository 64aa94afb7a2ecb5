"""Clients of topics with keys: idempotent and transactional writers, and a consumer with read_committed."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from broker.partition.api import AppendResult, ReadResult
from broker.partition.partition import Partition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker
from chronik._kafka.records.reader import Record
from tests.simulation.cleaning.ledger import Ledger, batches_of, consume
from tests.simulation.invariants import Broken
from tests.simulation.workload import Writer
from wal.entry import GroupId

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster

CODECS = (0, 0, 0, 2, 3, 4)
KEY_LIFE_MS = 400
"""Most keys are used for a short time only, so that their last record, often a tombstone, stays the last one."""


def name_of(record: Record) -> bytes:
    """The unique value that the writer has chosen. A tombstone has it in a header."""
    return record.value or record.headers[0][1] or b""


class KeyWriter(Writer):
    """Writes values and tombstones. `slowness` stretches its pauses: the last batch of a slow writer is compacted before the next one comes."""

    paddings = (0, 0, 10, 300)
    attributes = 0
    epoch = 0

    def __init__(self, cluster: Cluster, group_id: GroupId, number: int, slowness: int) -> None:
        super().__init__(cluster, group_id, number)
        self.slowness = slowness

    def pause_us(self) -> int:
        return self.cluster.random.randrange(100, self.slowness * min(max(self.cluster.pace_us, 10_000), 30_000))

    def build(self, now_ms: int) -> bytes:
        random = self.cluster.random
        records = []
        for value in self.values:
            key = b"%d/%d" % (random.choice((0, now_ms // KEY_LIFE_MS, now_ms // KEY_LIFE_MS - random.randrange(6))), random.randrange(3))
            records.append(Record(0, now_ms, key, value) if random.random() < 0.6 else Record(0, now_ms, key, None, [("name", value)]))
        return bytes(build_batch(records, random.choice(CODECS), (self.producer_id, self.epoch, self.sequence), attributes=self.attributes))


class TransactionWriter(KeyWriter):
    """Is its own coordinator: it ends each transaction with a marker of the next epoch."""

    attributes = TRANSACTIONAL_BIT
    marker: Marker | None = None

    def next_batch(self) -> None:
        random = self.cluster.random
        self.marker = None
        if not self.sequence or (not self.paused and random.random() < 0.5):
            super().next_batch()
            return
        self.epoch += 1
        self.sequence, self.values = 0, []
        self.marker = Marker(self.producer_id, self.epoch, 0, random.random() < 0.6)
        self.cluster.counts["committed" if self.marker.commit else "aborted"] += 1
        self.send()

    def request(self) -> Callable[[Partition, Callable[[AppendResult], None]], None]:
        marker, batch = self.marker, self.batch
        if marker is not None:
            return lambda partition, done: partition.append_marker(marker, done)
        return lambda partition, done: partition.append_transactional(memoryview(bytearray(batch)), -1, "writer", True, done)


class Consumer:
    """Fetches from random offsets, from any node that claims to lead the partition."""

    def __init__(self, cluster: Cluster, group_id: GroupId, ledger: Ledger) -> None:
        self.cluster, self.group_id, self.ledger = cluster, group_id, ledger

    def poll(self) -> None:
        cluster, ledger = self.cluster, self.ledger
        cluster.scheduler.at(cluster.random.randrange(20_000, 200_000), self.poll)
        node = cluster.nodes[cluster.believed_leader(self.group_id)]
        if not node.up:
            return
        partition, offset = node.partitions[self.group_id], cluster.random.randint(ledger.start_offset, len(ledger.records))

        def done(result: ReadResult) -> None:
            if result.error == ErrorCode.NONE:
                self.take(offset, result, node.wall_time_ms())
            elif result.error == ErrorCode.OFFSET_OUT_OF_RANGE and offset >= ledger.start_offset:
                raise Broken(f"OffsetOutOfRange: {ledger.name} offset {offset}, the log begins at {ledger.start_offset}")

        node.clock.run(lambda: partition.read(offset, 2048, -1, True, True, done))

    def take(self, offset: int, result: ReadResult, wall_ms: int) -> int:
        """Check a response. Returns the offset after it."""
        batches = list(batches_of(b"".join(result.chunks)))
        end = batches[-1].end_offset if batches else offset
        if end <= offset < result.last_stable_offset:
            raise Broken(f"Unreadable: {self.ledger.name} offset {offset} gives nothing below {result.last_stable_offset}")
        records = consume(batches, result.aborted_transactions)
        self.ledger.check_records(f"a fetch at {offset}", records, offset, end, wall_ms)
        self.cluster.counts["read"] += len(records)
        return end
