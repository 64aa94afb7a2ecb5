"""Short logs: each replica begins segments at random places, and records are deleted all the time, so that followers fall behind the start."""

from __future__ import annotations

from typing import TYPE_CHECKING

from chronik._base.errors import DamageError, TemporaryError
from chronik._kafka.errors import ErrorCode
from tests.simulation.invariants import Broken
from wal.entry import Buffer, GroupId

if TYPE_CHECKING:
    from raft.group import RaftGroup
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import SimNode
    from tests.simulation.workload import History

ROLL_MS = 120


class Same:
    """A compaction that finds nothing to remove."""

    def begin(self, state: bytes) -> None: ...

    def may_use_reserve(self) -> bool:
        return False

    def is_outdated(self, command: Buffer) -> bool:
        return False

    def payload(self, base_offset: int, payload: Buffer) -> Buffer:
        return payload


def merge_segments(node: SimNode, group: RaftGroup) -> None:
    """Write some of the sealed segments again as one, as compaction does."""
    sealed = group.log.sealed.segments()
    if len(sealed) < 2:
        return
    first = node.random.randrange(len(sealed) - 1)
    job = group.log.sealed.rewrite_job(sealed[first].first_index, sealed[-1].first_index, Same())
    if job is None:
        return

    def step() -> None:
        try:
            if job.step():
                node.cluster.counts["segments_merged"] += job.complete()
                return
        except OSError, TemporaryError, DamageError:  # damage is for the next reader to report
            job.complete(False)
            return
        node.clock.call_later(node.random.randrange(ROLL_MS), step)

    node.clock.call_later(node.random.randrange(ROLL_MS), step)


def roll_segments(node: SimNode) -> None:
    """Begin segments in some partitions of the node, and merge others, again and again."""

    def roll() -> None:
        for group_id in node.partitions:
            group = node.groups[group_id]
            if node.random.random() < 0.4 and not group.log.quarantined:
                state = group.log.capture_state()
                node.cluster.counts["segments_started"] += state is not None and group.log.start_segment(state)
                if node.random.random() < 0.2:
                    merge_segments(node, group)
        node.clock.call_later(ROLL_MS, roll)

    node.clock.call_later(ROLL_MS, roll)


class Deleter:
    """Deletes records of one partition with DeleteRecords. `History.deleted_below` says how far this may have gone."""

    def __init__(self, cluster: Cluster, group_id: GroupId, history: History) -> None:
        self.cluster, self.group_id, self.history = cluster, group_id, history
        self.paused = False

    def delete(self) -> None:
        cluster = self.cluster
        if self.paused:
            return
        cluster.scheduler.at(cluster.random.randrange(50_000, 1_000_000), self.delete)
        node = cluster.nodes[cluster.believed_leader(self.group_id)]
        if not node.up:
            return
        partition, clock = node.partitions[self.group_id], node.clock

        def ask() -> None:
            start, end = partition.log_start_offset, partition.high_watermark
            offset = start + int((end - start) * cluster.random.choice((0.5, 0.9, 1.0)))
            self.history.deleted_below = max(self.history.deleted_below, offset)
            partition.advance_log_start(offset, self.answered)

        clock.run(ask)

    def answered(self, error: ErrorCode, log_start_offset: int) -> None:
        self.cluster.counts["records_deleted"] += error == ErrorCode.NONE
        if log_start_offset > self.history.deleted_below:
            raise Broken(f"DeletedTooMuch: {self.history.name} begins at {log_start_offset}, asked was {self.history.deleted_below}")
