"""The queues of the partitions that this node leads."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from broker.io.steps import LOOK, Steps
from broker.partition.partition import Partition
from broker.shares.context import ShareContext
from broker.shares.ledger import RUNS_PER_STEP
from broker.shares.letter_book import is_book
from broker.shares.permits import AskForCredit
from broker.shares.queue import Queue
from broker.shares.queues import PartitionQueues
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

SWEEP_MS = 2_000
STORED_BYTES_MAX = 320 << 20
"""It also keeps the compressed state of a partition small enough for one entry."""
RUN_BYTES, GROUP_BYTES = 80, 2_000
"""Memory on a leader. A follower must have room to become one."""


class QueueTable:
    """`partitions`: the replicas of this node. `stored_bytes`: the state of their share groups, as of the last sweep."""

    def __init__(self, context: ShareContext, partitions: Mapping[GroupId, Partition], has_dead: Callable[[Queue], None], ask: AskForCredit) -> None:
        self._context = context
        self._partitions = partitions
        self._has_dead = has_dead
        self._ask = ask
        self._next_ms = 0
        self.stored_bytes = 0
        self.stored_bytes_max = min(STORED_BYTES_MAX, context.budget.limit_bytes // 2)

    def led(self, partition: Partition | None, restoring: bool = False) -> PartitionQueues:
        """Raises KafkaError unless this node may respond as the leader. `restoring`: the caller is the task that restores the partition."""
        if partition is None or not partition.leadership()[1] or partition.config.restoring != restoring:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        writer = partition.shares.writer
        return writer if isinstance(writer, PartitionQueues) else PartitionQueues(partition, self._context, self._has_dead, self._ask)

    def get(self, partition_id: GroupId) -> PartitionQueues:
        return self.led(self._partitions.get(partition_id))

    def abandon(self, partition_id: GroupId, group: str, member: str) -> None:
        partition = self._partitions.get(partition_id)
        writer = partition.shares.writer if partition is not None else None
        if isinstance(writer, PartitionQueues) and group in writer.queues:
            writer.queues[group].abandon(member)

    def queues(self) -> Iterator[Queue]:
        for partition in self._partitions.values():
            if isinstance(partition.shares.writer, PartitionQueues):
                yield from (queue for queue in partition.shares.writer.queues.values() if not is_book(queue.group))

    def sweep(self, now_ms: int) -> Steps[None]:
        """A job of `Housekeeping`. Also without consumers, a new leader writes dead letters and forgets deleted records."""
        if now_ms < self._next_ms:
            return
        self._next_ms = now_ms + SWEEP_MS
        size = 0
        letter_runs = 0
        for partition in [one for one in self._partitions.values() if one.shares.groups]:
            runs = partition.shares.run_count()
            size += RUN_BYTES * runs + GROUP_BYTES * len(partition.shares.groups)
            letter_runs += sum(len(progress.runs) for group, progress in partition.shares.groups.items() if is_book(group))
            has_work = runs or (partition.shares.first_unfinished() or 0) < partition.high_watermark
            if has_work and partition.leadership()[1] and not partition.config.restoring:
                for queue in list(self.led(partition).queues.values()):
                    while queue.open and queue.trim():
                        yield LOOK * RUNS_PER_STEP
                    queue.look_ahead()
            yield LOOK * len(partition.shares.groups)
        self.stored_bytes = size
        self._context.crowded = size >= self.stored_bytes_max
        self._context.books_are_full = 2 * RUN_BYTES * letter_runs >= self.stored_bytes_max
        self._context.overfull = 4 * size >= 5 * self.stored_bytes_max
