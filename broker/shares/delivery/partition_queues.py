"""Holds all queues of one partition for one term of its leader, and turns their changes into commands."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from broker.metadata.levels import RELEASE_0_3, RELEASE_0_7, RELEASE_0_8, is_finalized
from broker.partition.api import CommandResult
from broker.partition.partition import Partition
from broker.partition.shares import Progress, ShareCommand
from broker.partition.waiters import FetchWaiters
from broker.shares.base.context import ShareContext
from broker.shares.delivery.queue import Owner, Queue
from broker.shares.state.ledger import RUNS_PER_STEP, Ledger
from chronik._kafka.errors import ErrorCode, KafkaError

GROUPS_MAX = 200
UNPAGED_RUNS_MAX = 100_000
"""A partition has this limit until the upgrade is finalized. Version 0.2.0 has room for no more."""
FREE_RUNS = 200
"""A group with fewer runs goes on while others have reached the limit."""
_NO_PLACE = "The partition or its node has reached the limit for share groups; delete some that are no longer needed."

NewQueue = Callable[[str, Progress, Owner], Queue]
"""Such a function makes the queue of a group, or a dead-letter index."""


def _answer(done: Callable[[ErrorCode], None], result: CommandResult) -> None:
    done(ErrorCode.NONE if result is CommandResult.APPLIED else ErrorCode.NOT_LEADER_OR_FOLLOWER)


class PartitionQueues:
    """Owns the queues of one partition. It implements `broker.partition.shares.Writer`, so it ends when the replica stops leading."""

    def __init__(self, partition: Partition, context: ShareContext, has_dead: Callable[[Queue], None], new_queue: NewQueue) -> None:
        self.partition = partition
        self.context = context
        self.waiters = FetchWaiters()
        """These fetches wait for something other than new records."""
        self.queues = {group: new_queue(group, stored, self) for group, stored in partition.shares.groups.items()}
        self.lacks_unused_groups = False
        """`GroupExpiry` has found no group whose place a new one could get."""
        self._new_queue = new_queue
        self._has_dead = has_dead
        """This function is called with each queue that has dying jobs."""
        self._changed: dict[str, None] = {}
        self._deleted: dict[str, None] = {}
        partition.shares.lead(self)
        for queue in self.queues.values():
            queue.open = True
            queue.inherited = True
            if queue.ledger.waiting.dead:
                has_dead(queue)

    @property
    def is_full(self) -> bool:
        """No further group can begin."""
        return self.free_places <= 0 or self.context.overfull

    @property
    def free_places(self) -> int:
        return GROUPS_MAX - len(self.queues)

    def refusal(self) -> KafkaError | None:
        """Return the error for the members of a new group, unless it has a place or will get that of an unused group."""
        can_get_place = not self.lacks_unused_groups and is_finalized(self.context.image(), RELEASE_0_7)
        is_refused = self.context.overfull or (self.free_places <= 0 and not can_get_place)
        return KafkaError(ErrorCode.POLICY_VIOLATION, _NO_PLACE) if is_refused else None

    def reset(self, group: str, offset: int, done: Callable[[ErrorCode], None]) -> None:
        """Let a group begin at `offset`. Raises KafkaError."""
        self.store(group, Progress(offset), done)

    def store(self, group: str, progress: Progress, done: Callable[[ErrorCode], None]) -> None:
        """Give a group a position. It gets no job before the commit, or the next leader could choose a later start. Raises KafkaError."""
        if group not in self.queues and self.is_full:
            self.context.shut_out.setdefault(self.partition.group_id, set()).add(group)
            raise self.refusal() or KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "The group waits for the place of an unused one; try again.")
        self._remove(group)
        queue = self.queues[group] = self._new_queue(group, progress, self)
        if progress.runs or progress.history:
            self.partition.shares.write_whole()  # a change has only the runs and events that the ledger has touched

        def committed(error: ErrorCode) -> None:
            queue.open = not error and self.queues.get(group) is queue
            self.waiters.wake()
            done(error)

        self.write(group, committed)

    def delete(self, group: str, done: Callable[[ErrorCode], None]) -> None:
        if group in self.queues:
            self.queues[group].report_dropped("cancelled", "the group is deleted or has given up the topic")
        self.context.problems.forget(group)
        self.lacks_unused_groups = False
        self._remove(group)
        self.write(group, done)
        self.waiters.wake()

    def _remove(self, group: str) -> None:
        if (queue := self.queues.pop(group, None)) is not None:
            queue.close()
            self._deleted[group] = None

    def _paged(self) -> bool:
        return self.partition.shares.paged or is_finalized(self.context.image(), RELEASE_0_3)

    def room(self, ledger: Ledger, has_members: bool) -> int:
        """Return how many runs of new records the queue with this ledger may add now."""
        full = self.context.crowded or (not self._paged() and sum(len(one.ledger.waiting) for one in self.queues.values()) >= UNPAGED_RUNS_MAX)
        yields_to_jobs = self.context.indexes_are_full and not has_members
        return FREE_RUNS - len(ledger.waiting) if full or yields_to_jobs else RUNS_PER_STEP

    def write(self, group: str, done: Callable[[ErrorCode], None] | None = None) -> None:
        """Replicate the changes of a group. `done` gets NONE when they are applied. After NOT_LEADER_OR_FOLLOWER they may still be committed."""
        self._changed[group] = None
        self._propose(done)
        if (queue := self.queues.get(group)) is not None and queue.ledger.waiting.dead:
            self._has_dead(queue)

    def _propose(self, done: Callable[[ErrorCode], None] | None) -> None:
        self.partition.propose(self.partition.shares.make_command, None if done is None else partial(_answer, done))

    def next_command(self, number: int, whole: bool) -> ShareCommand:
        groups = list(self.queues) if whole else [group for group in self._changed if group in self.queues]
        paged = self._paged()
        stores_failure_counts = is_finalized(self.context.image(), RELEASE_0_8)
        changes = {group: self.queues[group].ledger.take_change(whole, paged, stores_failure_counts) for group in groups}
        command = ShareCommand(number, whole, list(self._deleted), changes, paged)
        self._changed, self._deleted = {}, {}
        return command

    def depose(self) -> None:
        is_deleted = self.partition.topic_id in self.context.image().deleting
        for queue in self.queues.values():
            if is_deleted:
                queue.report_dropped("lost", "the topic is deleted")
            queue.close()
        self.queues = {}
        self.waiters.wake()
