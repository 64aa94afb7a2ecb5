"""Finds the tombstones and transaction markers of compacted partitions that can be removed on all replicas.

A tombstone may be removed only when *no* replica still has older values of its key: below the smallest `rewritten_offset` of all replicas. Otherwise
a new replica could get the value from one replica, and everything after it from another that has already removed the tombstone. It would keep the
value for ever.

The leader asks the other replicas for their `rewritten_offset` after it has read its own. A replica that starts again meanwhile gets its entries from
this leader, which has none of the old values. The result is valid only if leader and members are still the same. It remains true for ever, so it is
kept in memory only, and may arrive late or twice.

A replica that a reassignment has removed from the group returns with its old log if the reassignment is cancelled. It would miss the tombstones of
the time between, so nothing is agreed until the reassignment has ended.

The last marker of a producer may be removed only when no replica still has a batch of that producer. No offset shows this, because a batch may
outlast any number of passes. So each replica names its spare markers to the leader, which asks all replicas about them under the same rules
(`broker.partition.cleaning.last_markers`). A node of an older release does not answer, so these markers stay while it has a replica.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from broker.partition.cleaning.last_markers import Confirmation, LastMarkers
from broker.partition.partition import Partition
from raft.core.replica_id import NO_NODE, node_of
from raft.driver import Driver
from raft.group import RaftGroup
from wal.entry import GroupId

log = logging.getLogger("chronik_cluster")

METHOD_COMPACTED = "group.compacted"
METHOD_MARKERS = "group.markers"
INTERVAL_MS = 10_000
CALL_TIMEOUT_MS = 3_000
ROUNDS_MAX = 10
"""Partitions whose replicas are asked at the same time."""


class Question(msgspec.Struct, frozen=True, array_like=True):
    """Asks which of some last markers are spare. `for_all`: in all replicas, which only the leader can find out."""

    group: bytes
    offsets: Sequence[int]
    for_all: bool


class Round(NamedTuple):
    """Holds the state of a group at the moment when its leader begins to ask the replicas."""

    group: RaftGroup
    term: int
    members: frozenset[int]

    @property
    def others(self) -> list[int]:
        return sorted({node_of(replica) for replica in self.members} - {node_of(self.group.core.replica)})

    def is_valid(self) -> bool:
        group = self.group
        return group.term == self.term and group.lease_valid() and group.core.membership.members == self.members


class Agreement:
    """One per node. `removable`: offset of each partition below which no replica has superseded values. `_waiting`: partitions to look at
    in this round."""

    __slots__ = ("_asking", "_driver", "_holders", "_links", "_next_ms", "_waiting", "last_markers", "removable")

    def __init__(self, driver: Driver, links: Links, tasks: Tasks, holders: Callable[[GroupId], frozenset[int]]) -> None:
        """`holders`: see `MetadataImage.holders`."""
        self._holders = holders
        self._driver = driver
        self._links = links
        self._asking = OneAtATime(tasks.spawn)
        self._next_ms = 0
        self._waiting: list[GroupId] = []
        self.removable: dict[GroupId, int] = {}
        self.last_markers: dict[GroupId, LastMarkers] = {}  # filled by `Cleaning`

    def run(self, now_ms: int, partitions: Mapping[GroupId, Partition]) -> None:
        """Ask the replicas of the partitions that this node leads, if their logs were compacted since the last time. Ask the leaders
        about the spare markers of this node."""
        if not self._waiting:
            if now_ms < self._next_ms:
                return
            self._next_ms = now_ms + INTERVAL_MS
            for known in (self.removable, self.last_markers):
                for group_id in known.keys() - partitions.keys():
                    del known[group_id]
            self._waiting = [group_id for group_id, partition in partitions.items() if partition.config.compacted]
        while self._waiting and self._asking.running_count < ROUNDS_MAX:
            group_id = self._waiting.pop()
            partition, group = partitions.get(group_id), self._driver.groups.get(group_id)
            if partition is None or not partition.config.compacted or group is None:
                continue
            markers = self._markers_of(group)
            if markers is not None and markers.has_question:
                self._asking.maybe_start(partial(self._ask_leader, group, markers), key=(group_id, METHOD_MARKERS))
            if group.serving and group.log.rewritten_offset > self.removable.get(group_id, 0) and len(group.core.membership.members) > 1:
                self._asking.maybe_start(partial(self._ask, group), key=group_id)

    def _begin(self, group: RaftGroup) -> Round | None:
        """None unless this node leads, and all replicas are members."""
        members = group.core.membership.members
        is_complete = self._holders(group.group_id) <= {node_of(replica) for replica in members}
        return Round(group, group.term, members) if group.serving and is_complete else None

    # -- tombstones -------------------------------------------------------------------------------------------------

    async def _ask(self, group: RaftGroup) -> None:
        round_ = self._begin(group)
        if round_ is None:
            return
        lowest = group.log.rewritten_offset
        try:
            for node in round_.others:
                lowest = min(lowest, await self._exchange(node, group.group_id))
            if not round_.is_valid():
                return
            if lowest > self.removable.get(group.group_id, 0):
                self.removable[group.group_id] = lowest
                for node in round_.others:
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

    # -- last markers -----------------------------------------------------------------------------------------------

    def _markers_of(self, group: RaftGroup) -> LastMarkers | None:
        markers = self.last_markers.get(group.group_id)
        return markers if markers is not None and markers.belongs_to(group.log) and not group.log.quarantined else None

    async def _ask_leader(self, group: RaftGroup, markers: LastMarkers) -> None:
        asked = markers.question()
        if not asked:
            return
        if group.serving:
            markers.note_answer(asked, await self._confirm_by_all(group, asked))
        elif group.leader not in (NO_NODE, node_of(group.core.replica)):
            markers.note_answer(asked, await self._call(group.leader, group, asked, for_all=True))

    async def _confirm_by_all(self, group: RaftGroup, offsets: Sequence[int]) -> Confirmation:
        round_ = self._begin(group)
        if round_ is None:
            return Confirmation()
        found = self._confirm_here(group, offsets)
        for node in round_.others:
            if found.spare:
                answer = await self._call(node, group, found.spare, for_all=False)
                found = Confirmation(min(found.end_offset, answer.end_offset), answer.spare)
        return found if round_.is_valid() else Confirmation()

    def _confirm_here(self, group: RaftGroup, offsets: Sequence[int]) -> Confirmation:
        markers = self._markers_of(group)
        return Confirmation() if markers is None else markers.confirm(offsets)

    async def _call(self, node: int, group: RaftGroup, offsets: Sequence[int], for_all: bool) -> Confirmation:
        """A node that does not answer confirms nothing."""
        payload = msgspec.msgpack.encode(Question(group.group_id, offsets, for_all))
        try:
            return msgspec.msgpack.decode(await self._links.call(node, METHOD_MARKERS, payload, CALL_TIMEOUT_MS), type=Confirmation)
        except OSError as error:
            log.debug("%s: node %d did not say which markers are spare, asking again later: %s", group.name, node, error)
            return Confirmation()

    async def serve_markers(self, _sender: int, payload: bytes) -> bytes:
        """Serves METHOD_MARKERS."""
        question = msgspec.msgpack.decode(payload, type=Question)
        group = self._driver.groups.get(GroupId(question.group))
        if group is None:
            found = Confirmation()
        elif question.for_all:
            found = await self._confirm_by_all(group, question.offsets)
        else:
            found = self._confirm_here(group, question.offsets)
        return msgspec.msgpack.encode(found)
