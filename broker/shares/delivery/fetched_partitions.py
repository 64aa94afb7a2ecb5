"""The partitions of a share session, and which of them a fetch must look at (docs/adr/0162).

A partition is *quiet* while its queue has no unfinished job, and nothing has woken it. All others are *due*. Only an empty queue can be quiet,
because some obstacles end without waking a fetch, such as a pause.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from broker.shares.delivery.partition_queues import PartitionQueues
from wal.entry import GroupId


class Watch:
    """A waiter for any change of a partition or its queues. It calls `wake` at most once."""

    __slots__ = ("_wake", "queues")

    def __init__(self, queues: PartitionQueues, wake: Callable[[], None]) -> None:
        self.queues = queues
        self._wake = wake
        queues.waiters.add(self)
        queues.partition.add_waiter(self)

    def __call__(self) -> None:
        self.cancel()
        self._wake()

    def cancel(self) -> None:
        self.queues.waiters.remove(self)
        self.queues.partition.remove_waiter(self)


class FetchedPartitions:
    """Invariant: each partition of the session is either in `due` or in `_quiet`."""

    __slots__ = ("_quiet", "_terms", "due", "listeners")

    def __init__(self) -> None:
        self.due: dict[GroupId, None] = {}
        """In the order of their turns."""
        self.listeners: dict[Callable[[GroupId], None], None] = {}
        """The open fetches. Each is called with a partition that it must look at."""
        self._quiet: dict[GroupId, Watch] = {}
        self._terms: tuple[object, ...] = ()

    @property
    def size(self) -> int:
        return len(self.due) + len(self._quiet)

    def all(self) -> list[GroupId]:
        return [*self.due, *self._quiet]

    def add(self, partition_id: GroupId) -> None:
        if partition_id not in self._quiet:
            self.due[partition_id] = None

    def remove(self, partition_id: GroupId) -> None:
        self.due.pop(partition_id, None)
        if partition_id in self._quiet:
            self._quiet.pop(partition_id).cancel()

    def end_turn(self, partition_id: GroupId) -> None:
        """Let the other partitions come first next time."""
        if partition_id in self.due:
            self.due[partition_id] = self.due.pop(partition_id)

    def maybe_rest(self, partition_id: GroupId, queues: PartitionQueues) -> bool:
        """Make a partition quiet, whose queue is empty. Return False if it does not belong to the session."""
        if partition_id in self.due:
            del self.due[partition_id]
            self._quiet[partition_id] = Watch(queues, partial(self._wake, partition_id))
        return partition_id in self._quiet

    def check_terms(self, terms: tuple[object, ...]) -> None:
        """Make all partitions due if something has changed that decides their results, and that no partition reports."""
        if terms != self._terms:
            self._terms = terms
            self.wake_all()

    def wake_all(self) -> None:
        """Make all partitions due. The open fetches look at each again, also at those whose jobs they could not have."""
        for partition_id in self.due:
            self._notify(partition_id)
        for watch in list(self._quiet.values()):
            watch()

    def _wake(self, partition_id: GroupId) -> None:
        del self._quiet[partition_id]
        self.due[partition_id] = None
        self._notify(partition_id)

    def _notify(self, partition_id: GroupId) -> None:
        for listener in list(self.listeners):
            listener(partition_id)

    def clear(self) -> None:
        for partition_id in self.all():
            self.remove(partition_id)
