"""A replica with its retention."""

from __future__ import annotations

from broker.io.ages import Ages
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition
from broker.replicas.retention import Retention
from tests.unit.partition.fakes import Replica, batch
from wal.entry import GroupId

HOUR = 3_600_000
INTERVAL_MS = 300_000


class World:
    """One replica, which leads, and the periodic work of its node."""

    def __init__(self, config: TopicConfig) -> None:
        self.replica = Replica(config)
        self.replica.lead()
        self.retention = Retention(INTERVAL_MS, lambda: Ages(self.replica.wall_ms))
        self.now_ms = 0

    @property
    def partitions(self) -> dict[GroupId, Partition]:
        return {self.replica.group.group_id: self.replica.partition}

    def run(self, after_ms: int = 0) -> int:
        """One turn; returns the log start."""
        self.now_ms += after_ms
        self.replica.wall_ms += after_ms
        self.retention.run(self.now_ms, self.partitions)
        self.replica.collect()
        self.replica.flush()
        self.replica.commit()
        return self.replica.partition.log_start_offset

    def fill(self, count: int) -> None:
        """Produce batches of ten records, of 1,200 bytes each."""
        for _ in range(count):
            self.replica.produce(batch(10, self.replica.wall_ms, size=100))
