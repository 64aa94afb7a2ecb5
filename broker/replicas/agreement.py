"""Finds the tombstones and transaction markers of compacted partitions that can be removed on all replicas.

A tombstone may be removed only when *no* replica still has older values of its key: below the smallest `rewritten_offset` of all replicas. Otherwise
a new replica could get the value from one replica, and everything after it from another that has already removed the tombstone. It would keep the
value for ever.

The leader asks the other replicas for their `rewritten_offset` after it has read its own. A replica that starts again meanwhile gets its entries from
this leader, which has none of the old values. The result is valid only if leader and members are still the same. It remains true for ever, so it is
kept in memory only, and may arrive late or twice.

A replica that a reassignment has removed from the group returns with its old log if the reassignment is cancelled. It would miss the tombstones of
the time between, so nothing is agreed until the reassignment has ended.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial

from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from broker.partition.partition import Partition
from raft.core.replica_id import node_of
from raft.driver import Driver
from raft.group import RaftGroup
from wal.entry import GroupId

log = logging.getLogger("chronik_cluster")

METHOD_COMPACTED = "group.compacted"
INTERVAL_MS = 10_000
CALL_TIMEOUT_MS = 3_000
ROUNDS_MAX = 10
"""Partitions whose replicas are asked at the same time."""


class Agreement:
    """One per node. `removable`: offset of each partition below which no replica has superseded values. `_waiting`: partitions to look at
    in this round."""

    __slots__ = ("_asking", "_driver", "_holders", "_links", "_next_ms", "_waiting", "removable")

    def __init__(self, driver: Driver, links: Links, tasks: Tasks, holders: Callable[[GroupId], frozenset[int]]) -> None:
        """`holders`: see `MetadataImage.holders`."""
        self._holders = holders
        self._driver = driver
        self._links = links
        self._asking = OneAtATime(tasks.spawn)
        self._next_ms = 0
        self._waiting: list[GroupId] = []
        self.removable: dict[GroupId, int] = {}

    def run(self, now_ms: int, partitions: Mapping[GroupId, Partition]) -> None:
        """Ask the replicas of the partitions that this node leads, if their logs were compacted since the last time."""
        if not self._waiting:
            if now_ms < self._next_ms:
                return
            self._next_ms = now_ms + INTERVAL_MS
            for group_id in [group_id for group_id in self.removable if group_id not in partitions]:
                del self.removable[group_id]
            self._waiting = [group_id for group_id, partition in partitions.items() if partition.config.compacted]
        while self._waiting and self._asking.running_count < ROUNDS_MAX:
            group_id = self._waiting.pop()
            partition, group = partitions.get(group_id), self._driver.groups.get(group_id)
            if partition is None or not partition.config.compacted or group is None or not group.serving:
                continue
            if group.log.rewritten_offset > self.removable.get(group_id, 0) and len(group.core.membership.members) > 1:
                self._asking.maybe_start(partial(self._ask, group), key=group_id)

    async def _ask(self, group: RaftGroup) -> None:
        term, members, lowest = group.term, group.core.membership.members, group.log.rewritten_offset
        nodes = {node_of(replica) for replica in members}
        others = sorted(nodes - {node_of(group.core.replica)})
        try:
            if not self._holders(group.group_id) <= nodes:
                return
            for node in others:
                lowest = min(lowest, await self._exchange(node, group.group_id))
            if group.term != term or not group.lease_valid() or group.core.membership.members != members:
                return
            if lowest > self.removable.get(group.group_id, 0):
                self.removable[group.group_id] = lowest
                for node in others:
                    await self._exchange(node, group.group_id)
        except OSError as error:
            log.debug("%s: a replica did not say how far its log is compacted, asking again later: %s", group.name, error)

    async def _exchange(self, node: int, group_id: GroupId) -> int:
        """Send the offset that is known here to `node`. Returns its `rewritten_offset`."""
        known = self.removable.get(group_id, 0)
        return int.from_bytes(await self._links.call(node, METHOD_COMPACTED, group_id + known.to_bytes(8, "big"), CALL_TIMEOUT_MS), "big")

    async def serve(self, _sender: int, payload: bytes) -> bytes:
        """Serves METHOD_COMPACTED: a group (20 bytes) and an offset (8 bytes)."""
        group_id, offset = GroupId(bytes(payload[:20])), int.from_bytes(payload[20:28], "big")
        group = self._driver.groups.get(group_id)
        if group is None or group.log.quarantined:
            return bytes(8)
        if offset > self.removable.get(group_id, 0):
            self.removable[group_id] = offset
        return group.log.rewritten_offset.to_bytes(8, "big")
