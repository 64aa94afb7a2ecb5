"""Finds the queues of the partitions that this node leads, and limits their memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from broker.io.steps import LOOK, Steps
from broker.partition.partition import Partition
from broker.shares.base.context import ShareContext
from broker.shares.base.topics import is_index
from broker.shares.delivery.partition_queues import NewQueue, PartitionQueues
from broker.shares.delivery.queue import Queue
from broker.shares.delivery.wrong_delays import end_wrong_delays
from broker.shares.state.ledger import RUNS_PER_STEP
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

SWEEP_MS = 2_000
STORED_BYTES_MAX = 320 << 20
"""This limits the state of all queues on a node. It also keeps the compressed state of a partition small enough for one entry."""
RUN_BYTES, GROUP_BYTES = 80, 2_000
"""A run and a group take this much memory on a leader. A follower must have room to become one."""


class QueueTable:
    """Makes the queues of a partition when its leader first needs them, from the committed state."""

    def __init__(self, context: ShareContext, partitions: Mapping[GroupId, Partition], has_dead: Callable[[Queue], None], new: NewQueue) -> None:
        self._context = context
        self._partitions = partitions
        self._has_dead = has_dead
        self._new_queue = new
        self._next_ms = 0
        self.stored_bytes = 0
        """The queues of all replicas on this node took this much at the last sweep."""
        self.stored_bytes_max = min(STORED_BYTES_MAX, context.budget.limit_bytes // 2)

    def led(self, partition: Partition | None, restoring: bool = False) -> PartitionQueues:
        """Return the queues of a partition, or raise KafkaError unless this node leads it. Only the task that restores it passes `restoring`."""
        if partition is None or not partition.leadership()[1] or partition.config.restoring != restoring:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        writer = partition.shares.writer
        return writer if isinstance(writer, PartitionQueues) else PartitionQueues(partition, self._context, self._has_dead, self._new_queue)

    def get(self, partition_id: GroupId) -> PartitionQueues:
        return self.led(self._partitions.get(partition_id))

    def abandon(self, partition_id: GroupId, group: str, member: str) -> None:
        """End the locks of a member whose session has ended."""
        partition = self._partitions.get(partition_id)
        writer = partition.shares.writer if partition is not None else None
        queue = writer.queues.get(group) if isinstance(writer, PartitionQueues) else None
        if queue is not None and queue.ledger.abandon(member, queue.settings(), self._context.clock.now_ms(), self._context.wall_time_ms()):
            queue.publish()

    def queues(self) -> Iterator[Queue]:
        for partition in self._partitions.values():
            if isinstance(partition.shares.writer, PartitionQueues):
                yield from (queue for queue in partition.shares.writer.queues.values() if queue.has_members)

    def sweep(self, now_ms: int) -> Steps[None]:
        """Run as a job of `Housekeeping`. So a new leader writes dead letters and forgets deleted records also without any member."""
        if now_ms < self._next_ms:
            return
        self._next_ms = now_ms + SWEEP_MS
        self._context.forget_deleted_queues(self._partitions)
        ages = self._context.ages()
        size = 0
        letter_runs = 0
        for partition in [one for one in self._partitions.values() if one.shares.groups]:
            runs = partition.shares.run_count()
            size += RUN_BYTES * runs + GROUP_BYTES * len(partition.shares.groups)
            letter_runs += sum(len(progress.runs) for group, progress in partition.shares.groups.items() if is_index(group))
            has_work = runs or (partition.shares.first_unfinished() or 0) < partition.high_watermark
            if has_work and partition.leadership()[1] and not partition.config.restoring:
                for queue in list(self.led(partition).queues.values()):
                    while queue.open and queue.trim():
                        yield LOOK * RUNS_PER_STEP
                    yield from end_wrong_delays(queue, ages)
                    queue.look_ahead()
            yield LOOK * len(partition.shares.groups)
        self.stored_bytes = size
        self._context.crowded = size >= self.stored_bytes_max
        self._context.indexes_are_full = 2 * RUN_BYTES * letter_runs >= self.stored_bytes_max
        self._context.overfull = 4 * size >= 5 * self.stored_bytes_max
