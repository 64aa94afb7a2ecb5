"""Rate limits of the running task (`metadata.tasks`): what its moves may copy from this node, and this node's share of what each target may receive.

Without a task, the default rate of tasks holds for the replicas that the cluster adds when it has grown (`planning.default_replicas`).
They follow from the metadata. So they act on every node, and nothing remains when the task ends, whoever has crashed meanwhile. Loop thread only.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from broker.metadata.image import MetadataImage
from broker.metadata.leaders import LeaderTable
from broker.metadata.tasks import limited_copies, running_task
from raft.throttling import RateLimit
from wal.entry import GroupId


def _growing(image: MetadataImage) -> dict[GroupId, tuple[int, ...]]:
    partitions = (one for topic in image.topics.values() for one in topic.partitions)
    return {one.group_id: one.adding for one in partitions if one.follows_default and one.original}


class MoveLimits:
    """One per node. `copies`: partitions that are moved at a limited rate, with the nodes that get new replicas.

    `default_rate` returns bytes per second, 0 = no limit.
    """

    __slots__ = ("_default_rate", "_image", "_leaders", "_limits", "_seen", "copies")

    def __init__(self, image: Callable[[], MetadataImage], leaders: LeaderTable, default_rate: Callable[[], int] = lambda: 0) -> None:
        self._default_rate = default_rate
        self._image = image
        self._leaders = leaders
        self._seen: tuple[object, object, int] = (None, None, 0)
        self._limits: dict[int, RateLimit] = {}
        self.copies: Mapping[GroupId, Sequence[int]] = {}

    def update(self, own: int, now_ms: int) -> None:
        """Called regularly and after each change of the metadata. `own`: id of this node."""
        image = self._image()
        task = running_task(image)
        bytes_per_second = self._default_rate() if task is None else task.bytes_per_second
        tasks, topics, seen_rate = self._seen
        if tasks is not image.tasks or topics is not image.topics or seen_rate != bytes_per_second:
            self._seen = (image.tasks, image.topics, bytes_per_second)
            self.copies = _growing(image) if task is None and bytes_per_second else limited_copies(image)
        if not self.copies:
            self._limits.clear()
            return
        senders: dict[int, set[int]] = {own: {own}}
        for group, targets in self.copies.items():
            leader = self._leaders.leader_of(group)[0]
            for node in set(targets) - {own}:  # others limit what they send to this node
                senders.setdefault(node, set()).add(leader)
        for node in self._limits.keys() - senders.keys():
            del self._limits[node]
        for node, sharing in senders.items():
            rate = max(1, bytes_per_second // len(sharing))
            if node in self._limits:
                self._limits[node].set_rate(rate, now_ms)
            else:
                self._limits[node] = RateLimit(rate, now_ms)

    def of(self, own: int, group: GroupId, node: int) -> list[RateLimit]:
        """Limits for entries that this node sends to `node`."""
        if node not in self.copies.get(group, ()) or node not in self._limits:
            return []
        return [self._limits[own], self._limits[node]]
